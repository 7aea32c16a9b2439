"""Which query gets which process. The processes are mocks."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from threading import Event
from unittest.mock import Mock

import pytest

from moldau.sql.service import pool as pool_module
from moldau.sql.service.logins import ProcessLogin
from moldau.sql.service.pool import WARM_WAIT_S, ProcessPool
from moldau.sql.service.sandbox import Access
from tests.support.waiting import wait_until


@pytest.fixture
def clock():
    return Mock(return_value=0)


@pytest.fixture
def pool(monkeypatch, clock):
    def start(_command, access):
        return Mock(login=None, access=access, idle_bytes=300 << 20, child=Mock(poll=lambda: None))

    monkeypatch.setattr(pool_module, "QueryProcess", start)
    with closing(ProcessPool(command=(), size=3, idle_bytes_max=1000 << 20, is_confined=True, now_s=clock)) as pool:
        yield pool


def give_up():
    raise TimeoutError


@contextmanager
def running(pool, user, check=give_up, password="secret"):
    login = ProcessLogin(
        user,
        bootstrap="",
        settings={"sasl.password": password},
        timeout_s=1,
        registry="",
        tenant=user.rpartition("/")[0],
        access=Access({}, []),
    )
    with pool.take(login, check) as process:
        process.login = login
        yield process


def process_of(pool, user, **options):
    with running(pool, user, **options) as process:
        return process


def test_a_process_serves_one_login_until_it_is_evicted(pool):
    ann = process_of(pool, "ann")
    bob = process_of(pool, "bob")
    assert process_of(pool, "ann") is ann
    assert process_of(pool, "ann", password="new") not in (ann, bob)
    assert not bob.close.called
    process_of(pool, "eve")
    assert (ann.close.called, bob.close.called) == (False, True)


def test_more_logins_than_slots_keep_their_processes_while_the_memory_suffices(pool):
    processes = []
    for user in "abcdefgh":
        with running(pool, user) as process:
            process.idle_bytes = 100 << 20
            processes.append(process)
    assert [process_of(pool, user) for user in "abcdefgh"] == processes


def test_an_idle_process_expires(pool, clock, monkeypatch):
    monkeypatch.setattr(pool_module, "IDLE_S", 0.05)
    process = process_of(pool, "ann")
    clock.return_value = 1
    wait_until(lambda: process.close.called, "the process has ended")


def test_a_query_waits_briefly_for_the_warm_process(pool, clock):
    with running(pool, "ann") as warm:
        with pytest.raises(TimeoutError):
            process_of(pool, "ann")
        assert process_of(pool, "ann", check=lambda: clock.configure_mock(return_value=WARM_WAIT_S)) is not warm


def test_one_tenant_cannot_take_all_slots(pool):
    with running(pool, "red/ann"), running(pool, "red/bob"):
        with pytest.raises(TimeoutError):
            process_of(pool, "red/eve")
        with running(pool, "blue/ann"), pytest.raises(TimeoutError):
            process_of(pool, "root")


def test_waiting_queries_start_by_their_owners_share_and_then_in_order(pool):
    started = []

    def query(user, waiting):
        with running(pool, user, waiting.set):
            started.append(user)

    with running(pool, "red/ann"), running(pool, "root"), ThreadPoolExecutor(3) as threads, running(pool, "last"):
        for user in ("red/bob", "eve", "joe"):
            threads.submit(query, user, waiting := Event())
            wait_until(waiting.is_set, "the query waits")
    assert started == ["eve", "joe", "red/bob"]
