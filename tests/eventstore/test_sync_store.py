"""`SyncStore` in one process: with threads, iterators, transactions and background jobs."""

from __future__ import annotations

import asyncio
import gc
import inspect
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from moldau.eventstore import (
    Decider,
    MemoryLog,
    Store,
    SyncStore,
    SyncTransaction,
    Transaction,
    UnknownEvent,
    Unreachable,
    event_context,
)
from moldau.worker.tracing import Tracer
from tests.support.apps.account_views import BALANCES
from tests.support.apps.accounts import ACCOUNTS, EVENTS, Account, Deposit, Deposited, Opened, Refused
from tests.support.brokers.in_process import InProcessBroker
from tests.support.waiting import async_wait_until


def methods(kind: type) -> dict[str, Any]:
    return {
        name: [(each.name, each.kind, each.default) for each in inspect.signature(member).parameters.values()]
        if inspect.isfunction(member)
        else "property"
        for name, member in vars(kind).items()
        if not name.startswith("_") or (name == "__init__" and kind in (Store, SyncStore))
    }


def test_it_has_the_methods_and_arguments_of_the_store() -> None:
    own = ("close", "run", "start")
    assert {name: each for name, each in methods(SyncStore).items() if name not in own} == methods(Store)
    assert methods(SyncTransaction) == methods(Transaction)


def test_threads_share_a_store_without_with(store_broker: InProcessBroker) -> None:
    def deposit_and_transfer(number: int) -> None:
        store.append(f"own-{number}", [Opened("Ann")], expected=0)
        store.handle(ACCOUNTS, f"own-{number}", Deposit(1))
        store.atomically(lambda tx: [tx.append("all", [Deposited(1)]), tx.load(ACCOUNTS, f"own-{number}")])

    with closing(store := SyncStore("threads", EVENTS, bootstrap_servers=f"127.0.0.1:{store_broker.port}")):
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(deposit_and_transfer, range(16)))
        assert store.load(ACCOUNTS, "all") == (Account("", 16), 16)
        assert store.load(ACCOUNTS, "all", as_of=3) == (Account("", 3), 3)
        assert [each.version for each in store.read("all", after=2, before=9, backwards=True, limit=2)] == [8, 7]
        assert len(list(store.read_all())) == 48
        assert list(store.read_all(after=store.end())) == []
    with pytest.raises(RuntimeError, match="closed"):
        store.end()
    with store:
        assert store.load(ACCOUNTS, "all")[1] == 16


def test_a_transaction_runs_in_the_callers_thread_and_again_after_a_conflict() -> None:
    log = MemoryLog()
    threads = []

    def function(tx: SyncTransaction) -> int:
        threads.append(threading.current_thread())
        version = tx.handle(ACCOUNTS, "a", Deposit(1))
        if len(threads) == 1:
            other.handle(ACCOUNTS, "a", Deposit(10))
        with pytest.raises(RuntimeError, match="inside `atomically`"):
            store.append("a", [Deposited(1)])
        return version

    def interrupted(tx: SyncTransaction) -> None:
        tx.handle(ACCOUNTS, "a", Deposit(1))
        raise KeyboardInterrupt

    with SyncStore("t", EVENTS, log=log) as store, SyncStore("t", EVENTS, log=log) as other:
        with pytest.raises(Refused):
            store.atomically(function)
        threads.clear()
        store.append("a", [Opened("Ann")])
        assert store.atomically(function).value == 3
        assert threads == [threading.current_thread()] * 2
        with pytest.raises(KeyboardInterrupt):
            store.atomically(interrupted)
        with pytest.raises(TypeError, match="async def"):
            store.atomically(asyncio.sleep)  # type: ignore[arg-type]
        assert store.load(ACCOUNTS, "a") == (Account("Ann", 11), 3)


def test_the_callers_context_reaches_the_events() -> None:
    provider = TracerProvider()
    exporter = InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    with SyncStore("t", EVENTS, log=MemoryLog()) as store:
        store.tracer = Tracer(provider)
        with event_context(user="ann"), provider.get_tracer("test").start_as_current_span("request") as request:
            store.append("a", [Opened("Ann")])
            store.atomically(lambda tx: tx.handle(ACCOUNTS, "a", Deposit(1)))
        store.handle(ACCOUNTS, "a", Deposit(1))
        assert [each.metadata.get("user") for each in store.read("a")] == ["ann", "ann", None]
    parents = [span.parent and span.parent.span_id for span in exporter.get_finished_spans()]
    assert parents == [request.get_span_context().span_id] * 2 + [None, None]


def test_iterators_can_be_abandoned() -> None:
    async def other_tasks(_: Store) -> None:
        await async_wait_until(lambda: len(asyncio.all_tasks()) <= 2)  # this one, and the thread's own

    with SyncStore("t", EVENTS, log=MemoryLog(2)) as store:
        store.append("a", [Deposited(1)] * 1200)
        for source in (lambda: store.read("a"), store.read_all, store.subscribe, store.batches):
            next(source())
        store.run(other_tasks)
        assert [each.version for each in store.read("a")] == list(range(1, 1201))
        cut_short = store.read("a")
        next(cut_short)
    with pytest.raises(RuntimeError, match="closed during this call"):
        list(cut_short)


def test_the_events_before_an_error_are_delivered() -> None:
    with SyncStore("t", EVENTS, log=(log := MemoryLog())) as store, SyncStore("t", [Opened], log=log) as older:
        store.append("a", [Opened("Ann"), Deposited(1)])
        events = older.read("a")
        assert next(events).event == Opened("Ann")
        with pytest.raises(UnknownEvent):
            next(events)


def test_a_subscriber_gets_new_events_until_the_store_closes() -> None:
    log = MemoryLog()
    received = threading.Event()

    def follow() -> None:
        for _ in store.subscribe():
            received.set()

    with ThreadPoolExecutor(1) as pool:
        with SyncStore("t", EVENTS, log=log) as store, SyncStore("t", EVENTS, log=log) as other:
            following = pool.submit(follow)
            other.append("a", [Opened("Ann")])
            assert received.wait(30)
        following.result(30)


def test_a_projection_runs_in_the_foreground_or_the_background(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/view.db"
    applied = threading.Event()
    with SyncStore("t", EVENTS, log=MemoryLog()) as store:
        store.append("a", [Opened("Ann"), Deposited(1)])
        store.run(BALANCES.run, url, once=True)
        store.append("a", [Deposited(2)])
        with store.start(BALANCES.run, url, progress=lambda _: applied.set()) as job:
            assert applied.wait(30)
            with pytest.raises(TimeoutError):
                job.wait(0)
        assert not job.running
    with closing(sqlite3.connect(tmp_path / "view.db")) as database:
        assert database.execute("SELECT * FROM balances").fetchall() == [("a", 3)]


def test_errors_leave_the_store_usable(caplog: pytest.LogCaptureFixture) -> None:
    class DownOnce(MemoryLog):
        down = True

        async def open(self) -> None:
            if self.down:
                self.down = False
                raise Unreachable("down")

    def leave(*_: Any) -> Any:
        raise SystemExit

    with closing(store := SyncStore("t", EVENTS, log=DownOnce())):
        with pytest.raises(Unreachable):
            store.end()
        with pytest.raises(SystemExit):
            store.handle(Decider(int, leave, leave), "a", None)
        with pytest.raises(RuntimeError, match="its own event loop"):
            store.load(Decider(store.end, leave, leave), "a")
        with pytest.raises(Refused):
            store.start(lambda inner: inner.handle(ACCOUNTS, "a", Deposit(1))).wait()
        assert "has stopped" in caplog.text
        assert store.append("a", [Opened("Ann")]).version == 1


def test_a_store_that_is_dropped_ends_its_thread() -> None:
    async def current(_: Store) -> threading.Thread:
        return threading.current_thread()

    thread = SyncStore("t", EVENTS, log=MemoryLog()).run(current)
    gc.collect()
    thread.join(30)
    assert not thread.is_alive()
