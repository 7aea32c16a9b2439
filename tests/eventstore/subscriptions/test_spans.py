"""Handlers continue the trace of their event."""

from __future__ import annotations

from pathlib import Path

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from moldau.eventstore import Projection, Recorded, Store, Subscription
from moldau.worker.tracing import Tracer
from tests.support.apps.event_store_connections import Logs, Run
from tests.support.apps.subscription_shop import EVENTS, Changed, Noted


def traced(store: Store) -> InMemorySpanExporter:
    provider, exporter = TracerProvider(), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    store.tracer = Tracer(provider)
    return exporter


@pytest.mark.parametrize("backend", ["memory", pytest.param("native", marks=pytest.mark.slow)])
def test_a_handler_is_a_child_of_its_append_and_the_parent_of_its_own(run: Run) -> None:
    async def case(logs: Logs) -> None:
        log = logs()
        store, it = Store(getattr(getattr(log, "_topic", None), "name", "shop"), EVENTS, log=log), Subscription("n")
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
    it, view = Subscription("n", retries=0), Projection("v", [])
    it.on(Noted)(lambda recorded: int(recorded.event.text))
    view.on(Noted)(lambda _, recorded: int(recorded.event.text))

    async def case(logs: Logs) -> None:
        store = Store("shop", EVENTS, keys="sqlite://", log=logs())
        exporter = traced(store)
        async with store:
            await store.append("a", [Noted("PLANTED")])
            await it.run(store, once=True)
            with pytest.raises(ValueError, match="PLANTED"):
                await view.run(store, f"sqlite:///{tmp_path}/view.db", once=True)
        spans = exporter.get_finished_spans()
        assert [each.status.description for each in spans] == [None, "ValueError", "ValueError"]
        assert "PLANTED" not in "".join(each.to_json() for each in spans)

    run(case)
