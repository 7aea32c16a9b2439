"""The limits of a query's process, with a small program in place of DuckDB."""

import os
import sys
from contextlib import closing
from unittest.mock import Mock

import pytest

from moldau.serialization.masks.resolver import ServerMasks
from moldau.serialization.masks.rules import MaskingRules
from moldau.sql import QueryCancelled, QueryError
from moldau.sql.service import process, queries
from moldau.sql.service.frames import Kind
from moldau.sql.service.limits import SqlLimits
from moldau.sql.service.logins import ProcessLogin
from moldau.sql.service.sandbox import Access

pytestmark = pytest.mark.slow

CHILD = f"""
import os, pickle, signal, sys

def receive(kind):
    while True:
        header = sys.stdin.buffer.read(5)
        payload = sys.stdin.buffer.read(int.from_bytes(header[1:]))
        if header[0] == kind:
            return payload

def send(payload, kind={Kind.OUTPUT}):
    os.write(0, bytes([kind]) + len(payload).to_bytes(4) + payload)

while True:
    exec(pickle.loads(receive({Kind.JOB})))
    send(b"", {Kind.DONE})
"""
PID = "send(b'%d' % os.getpid())"
BOUND = ProcessLogin(user="ann", bootstrap="", settings={}, timeout_s=1, registry="", tenant="", access=Access({}, []))
LOGIN = Mock(latest=BOUND, checked=lambda: BOUND)


@pytest.fixture(autouse=True)
def small_child(monkeypatch):
    monkeypatch.setattr(queries, "COMMAND", (sys.executable, "-Sc", CHILD))
    monkeypatch.setattr(process, "INTERRUPT_S", 0)


def service_with(**limits):
    return closing(queries.QueryService("", SqlLimits(queries_max=1, **limits), ServerMasks(MaskingRules())))


@pytest.mark.parametrize(
    ("code", "limits", "message"),
    [
        ("signal.pause()", {"timeout_s": 0.01}, "--sql-timeout"),
        ("data = b'x' * (40 << 20); signal.pause()", {"memory_bytes": 30 << 20}, "30 MiB .--sql-memory"),
        ("while True: send(bytes(1 << 20))", {"memory_bytes": 30 << 20}, "30 MiB .--sql-memory"),
        ("os._exit(3)", {}, "process failed"),
        ("send(bytes(2 << 20))", {}, "process failed"),
    ],
)
def test_a_limit_or_a_crash_becomes_a_message(code, limits, message):
    with service_with(**limits) as service, pytest.raises(QueryError, match=message):
        service.run(LOGIN, code)


@pytest.mark.parametrize(("code", "grace_s"), [(f"receive({Kind.CANCEL})", 60), ("signal.pause()", 0)])
def test_cancelling_kills_only_a_process_that_ignores_the_interrupt(monkeypatch, code, grace_s):
    monkeypatch.setattr(process, "INTERRUPT_S", grace_s)
    with service_with() as service:
        first = service.run(LOGIN, PID)
        with pytest.raises(QueryCancelled):
            service.run(LOGIN, code, lambda: True)
        assert (service.run(LOGIN, PID) == first) == bool(grace_s)


def test_mapped_libraries_do_not_count_towards_the_memory_limit(monkeypatch):
    status = b"Name:\tpython\nVmRSS:\t 1100000 kB\nRssAnon:\t  700000 kB\nRssFile:\t  400000 kB\n"
    monkeypatch.setattr(process.Path, "read_bytes", lambda _: status)
    with service_with() as service:
        assert service.run(LOGIN, PID) == service.run(LOGIN, PID)


def test_logging_out_ends_the_process():
    with service_with() as service:
        pid = int(service.run(LOGIN, PID))
        service.log_out(LOGIN)
        with pytest.raises(ProcessLookupError):
            os.getpgid(pid)


def test_a_process_inherits_no_secret(monkeypatch):
    monkeypatch.setenv("MOLDAU_PASSWORD", "secret")
    with service_with() as service:
        assert service.run(LOGIN, "send(os.getenvb(b'MOLDAU_PASSWORD', b'unset'))") == b"unset"


def test_a_large_output_arrives_whole():
    with service_with() as service:
        assert bytes(service.run(LOGIN, "send(bytes(1 << 20)); send(b'end')")) == bytes(1 << 20) + b"end"


def test_a_long_job_that_compiles_a_kernel_starts_the_compiler(monkeypatch, tmp_path):
    monkeypatch.setenv("NUMBA_CACHE_DIR", str(tmp_path))
    monkeypatch.setattr(queries, "landlock_version", lambda: 1)
    monkeypatch.setattr("moldau.sql.service.kernel_cache.Thread", thread := Mock())
    code = f"""
os.mkdir(cache := os.environ["NUMBA_CACHE_DIR"])
open(cache + "/kernel", "w").close()
os.utime(cache + "/kernel", (0, 1 << 32))
receive({Kind.PROGRESS}); send(b"[0, 0]", {Kind.PROGRESS}); receive({Kind.PROGRESS})
"""
    with service_with() as service:
        service.run(LOGIN, code)
    assert thread.called
