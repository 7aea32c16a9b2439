"""Traces each call of a subscription's or process manager's event handler with an OpenTelemetry span.

The span's parent is the append that wrote the event. If the store encrypts personal data, a failed span records only
the error's type, because the message may quote that data.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager

from moldau.client.trace_headers import validated
from moldau.eventstore.logs.log import StoredEvent
from moldau.eventstore.subscriptions.context import RunContext


@contextmanager
def handler_span(run: RunContext, stored: StoredEvent, parent: str) -> Iterator[None]:
    """Run the block in a span for handling an event. `parent` is the trace of the event's append."""
    if run.parts.tracer is None:
        yield
        return
    span = run.parts.tracer.child(
        f"process {run.name}",
        validated(parent),
        messaging__operation__type="process",
        messaging__destination__name=run.parts.topic,
        messaging__destination__partition__id=str(stored.partition),
        messaging__kafka__offset=stored.offset,
    )
    span.is_private = run.is_private
    with span, span.current():
        yield


async def in_timeout_span(run: RunContext, timeout: str, handle: Callable[[], Awaitable[None]]) -> None:
    """Handle a process's timeout in a new trace."""
    if run.parts.tracer is None:
        await handle()
        return
    span = run.parts.tracer.child(f"timeout {run.name}", "", moldau__timeout=timeout)
    span.is_private = run.is_private
    with span, span.current():
        await handle()


class ReplayedTraces:
    """Looks up the traces of a partition's replayed events, which a query of their stream does not return."""

    def __init__(self, run: RunContext) -> None:
        self._parts = run.parts
        self._offsets = range(0)  # the offsets that `_traces` covers
        self._traces: Mapping[int, str] = {}

    async def of(self, stored: StoredEvent) -> str:
        if self._parts.tracer is not None and stored.offset not in self._offsets:
            page = await self._parts.log.fetch(stored.partition, stored.offset)
            self._offsets = range(stored.offset, page.next_offset)
            self._traces = page.traces
        return self._traces.get(stored.offset, "")
