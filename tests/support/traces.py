"""Numbered requests, and a tracer that keeps its spans in memory. Request N has the trace id N."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from opentelemetry import baggage, propagate, trace
from opentelemetry.context import attach, detach
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from moldau.worker.tracing import Tracer


def request_headers(number: int, *, sampled: bool = True) -> dict[str, str]:
    return {
        "traceparent": f"00-{number:032x}-{number:016x}-{sampled:02x}",
        "tracestate": f"vendor={number}",
        "baggage": f"request={number}",
    }


@contextmanager
def in_request(number: int) -> Iterator[None]:
    token = attach(propagate.extract(request_headers(number)))
    try:
        yield
    finally:
        detach(token)


def current_request() -> int:
    """Return the request whose span is current, after checking that its state and baggage are current too."""
    context = trace.get_current_span().get_span_context()
    assert context.trace_state.get("vendor") == baggage.get_baggage("request") == str(context.trace_id)
    return context.trace_id


class Recording:
    def __init__(self) -> None:
        self._exporter = InMemorySpanExporter()
        provider = TracerProvider(shutdown_on_exit=False)
        provider.add_span_processor(SimpleSpanProcessor(self._exporter))
        self.tracer = Tracer(provider)

    def spans(self, prefix: str = "") -> list:
        return [span for span in self._exporter.get_finished_spans() if span.name.startswith(prefix)]

    def origin(self, headers) -> int | set[int]:
        """Return the request in whose trace a record is, or the requests to which its span links."""
        _, trace_id, span_id, _ = dict(headers)["traceparent"].decode().split("-")
        spans = {span.context.span_id: span for span in self.spans()}
        span = spans[int(span_id, 16)]
        while span.parent and span.parent.span_id in spans:
            span = spans[span.parent.span_id]
        return int(trace_id, 16) if span.parent else linked(span)


def linked(span) -> set[int]:
    return {link.context.trace_id for link in span.links}
