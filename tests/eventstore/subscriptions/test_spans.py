"""Handlers continue the trace of their event."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from pathlib import Path

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from sqlalchemy import create_engine, event, text

from moldau.eventstore import ProcessManager, Projection, Recorded, Store, Subscription
from moldau.worker.tracing import Tracer
from tests.support.apps.event_store_connections import Logs, Run
from tests.support.apps.subscription_shop import EVENTS, Changed, Deposit, Noted, accounts
from tests.support.traces import current_request, in_request


def traced(store: Store) -> InMemorySpanExporter:
    provider = TracerProvider()
    exporter = InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    store.tracer = Tracer(provider)
    return exporter


@pytest.mark.parametrize("backend", ["memory", pytest.param("native", marks=pytest.mark.slow)])
def test_a_handler_is_a_child_of_its_append_and_the_parent_of_its_own(run: Run) -> None:
    async def case(logs: Logs) -> None:
        log = logs()
        store = Store(getattr(getattr(log, "_topic", None), "name", "shop"), EVENTS, log=log)
        it = Subscription("n")
        exporter = traced(store)

        @it.on(Noted)
        async def handle(recorded: Recorded) -> None:
            await store.append(recorded.stream, [Changed(1)])

        async with store:
            await store.append("a", [Noted()])
            await store.append("a", [Noted()])
            await it.run(store, once=True)
        spans = exporter.get_finished_spans()
        ids = [each.context.span_id for each in spans]
        assert [ids.index(each.parent.span_id) if each.parent else None for each in spans] == [None, None, 3, 0, 5, 1]
        assert spans[3].name == "process n"

    run(case, 1)


@pytest.mark.parametrize("backend", ["memory"])
def test_with_keys_spans_omit_the_messages_of_errors(run: Run, tmp_path: Path) -> None:
    it = Subscription("n", retries=0)
    view = Projection("v", [])
    it.on(Noted)(lambda recorded: int(recorded.event.text))
    view.on(Noted)(lambda _, recorded: int(recorded.event.text))

    async def case(logs: Logs) -> None:
        store = Store("shop", EVENTS, keys="sqlite://", log=logs())
        exporter = traced(store)
        async with store:
            with in_request(1):
                await store.append("a", [Noted("PLANTED")])
            page = await store.parts.log.fetch(store.parts.log.partition_of("a"), 0)
            assert page.traces[0].endswith("vendor=1")  # and no baggage
            await it.run(store, once=True)
            with pytest.raises(ValueError, match="PLANTED"):
                await view.run(store, f"sqlite:///{tmp_path}/view.db", once=True)
        spans = exporter.get_finished_spans()
        assert [each.status.description for each in spans] == [None, "ValueError", "ValueError"]
        assert "PLANTED" not in "".join(each.to_json() for each in spans)

    run(case)


async def request(store: Store, number: int) -> None:
    with in_request(number):
        await store.append(str(number), [Noted()])


@pytest.mark.parametrize("backend", ["memory"])
def test_parked_events_are_replayed_in_their_traces(run: Run, tmp_path: Path) -> None:
    subscription = Subscription("n", retries=0)
    view = Projection("v", [], max_parked=9)
    database = f"sqlite:///{tmp_path}/view.db"
    seen = None

    @subscription.on(Noted)
    @view.on(Noted)
    def handle(*arguments) -> None:
        seen.append((arguments[-1].stream, current_request()))  # fails until the list exists

    async def case(logs: Logs) -> None:
        nonlocal seen
        store = Store("shop", EVENTS, log=logs())
        traced(store)
        async with store:
            await asyncio.gather(request(store, 1), request(store, 2))
            await subscription.run(store, once=True)
            await view.run(store, database, once=True)
            seen = []
            assert await subscription.replay(store) == await view.replay(database) == 2
            await subscription.run(store, once=True)
            await view.run(store, database, once=True)

    run(case, 1)
    assert sorted(seen) == [("1", 1), ("1", 1), ("2", 2), ("2", 2)]


@pytest.mark.parametrize("backend", ["memory"])
def test_a_command_and_an_async_handlers_statement_are_in_their_trace(run: Run, tmp_path: Path) -> None:
    manager = ProcessManager("m")
    view = Projection("v", [])
    engine = create_engine(f"sqlite:///{tmp_path}/view.db")
    seen = {}

    @manager.on(Noted)
    def deposit(process, recorded: Recorded) -> None:
        process.send(accounts, "account", Deposit(int(recorded.stream)))
        process.set_timeout("later", timedelta(0))

    manager.on_timeout("later")(lambda process: process.finish())

    @view.on(Changed)
    async def select(database, recorded: Recorded) -> None:
        await database.execute(text(f"VALUES ({recorded.event.amount})"))

    @event.listens_for(engine, "before_execute")
    def instrument(_connection, statement, *_) -> None:
        if str(statement).startswith("VALUES"):
            seen[str(statement)] = current_request()

    async def case(logs: Logs) -> None:
        store = Store("shop", EVENTS, log=logs())
        exporter = traced(store)
        async with store:
            await asyncio.gather(request(store, 1), request(store, 2))
            for _ in range(2):
                await manager.run(store, once=True)
            await view.run(store, engine, once=True)
        assert [span.parent for span in exporter.get_finished_spans() if span.name == "timeout m"] == [None, None]

    run(case, 1)
    engine.dispose()
    assert seen == {"VALUES (1)": 1, "VALUES (2)": 2}
