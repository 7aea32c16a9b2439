"""Traces a projection's transactions, and runs each handler in the trace of its event."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from typing import Any

from moldau.client.trace_headers import validated
from moldau.eventstore.projections.chunks import Record
from moldau.eventstore.records import Recorded
from moldau.worker.tracing import Span, Tracer

# The spans of the open transaction's events, by the identity of each `Recorded`, which may not be hashable.
_event_spans: ContextVar[Mapping[int, Span] | None] = ContextVar("event_spans", default=None)


@contextmanager
def transaction_spans(
    tracer: Tracer | None, view: str, pages: Iterable[tuple[Sequence[Record], Mapping[int, str]]], *, is_private: bool
) -> Iterator[None]:
    """Run the block in the spans of a transaction. Each page has records of one partition, and traces by offset."""
    traces = {
        id(recorded): validated(by_offset.get(stored.offset, ""))
        for records, by_offset in (() if tracer is None else pages)
        for stored, events in records
        for recorded in events or ()
    }
    if tracer is None or not traces:
        yield
        return
    name = f"project {view}"
    with tracer.batch(
        name, list(traces.values()), is_private=is_private, messaging__operation__type="process"
    ) as spans:
        token = _event_spans.set({event: spans[trace] for event, trace in traces.items()})
        try:
            yield
        finally:
            _event_spans.reset(token)


def in_event_spans(handler: Callable[[Any, Any], Any], *, is_async: bool) -> Callable[[Any, Any], Any]:
    """Return a handler of single events that runs in the span of its event, if the transaction is traced."""
    if (spans := _event_spans.get()) is None:
        return handler

    def current(recorded: Recorded) -> AbstractContextManager[None]:
        # A handler may itself apply other events to another projection.
        return spans[id(recorded)].current() if id(recorded) in spans else nullcontext()

    def call(database: Any, recorded: Recorded) -> Any:
        with current(recorded):
            return handler(database, recorded)

    async def call_async(database: Any, recorded: Recorded) -> Any:
        with current(recorded):
            return await handler(database, recorded)

    return call_async if is_async else call
