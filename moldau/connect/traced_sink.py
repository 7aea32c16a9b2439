"""Lets a built-in sink trace the requests that it sends after `put` has returned."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from moldau.client.trace_headers import trace_of
from moldau.connect.records import SinkRecord
from moldau.worker.tracing import Tracer


class TracedSink:
    """A mixin for a sink that buffers records. The worker sets `tracer`."""

    tracer: Tracer | None = None

    @contextmanager
    def request_span(self, name: str, records: Iterable[SinkRecord]) -> Iterator[None]:
        """Run the block in a span for sending these records, if tracing is on."""
        if self.tracer is None:
            yield
            return
        span = self.tracer.start(f"request {name}", (trace_of(record.headers) for record in records))
        span.is_private = True  # The error may quote a URL with a secret.
        with span, span.current():
            yield
