"""OpenTelemetry tracing: one span per batch, propagated in the record header `traceparent`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

HEADER = "traceparent"

# The most links per span. A limit is needed because each record of a batch may belong to a different trace.
LINKS_MAX = 128


class Span:
    """A tracing span for one batch. `traceparent` is the header value for the batch's output records."""

    def __init__(self, span: Any) -> None:
        self._span = span
        context = span.get_span_context()
        self.traceparent = f"00-{context.trace_id:032x}-{context.span_id:016x}-{int(context.trace_flags):02x}"

    def __enter__(self) -> Span:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        self.end(error)

    def add(self, **attributes: str | int) -> None:
        self._span.set_attributes(_dotted_names(attributes))

    def end(self, error: BaseException | None = None) -> None:
        if error is not None:
            from opentelemetry.trace import Status, StatusCode

            self._span.record_exception(error)
            self._span.set_status(Status(StatusCode.ERROR, str(error)))
        self._span.end()


class Tracer:
    """Starts spans with an OpenTelemetry tracer provider."""

    def __init__(self, provider: Any) -> None:
        self._provider = provider
        self.opentelemetry_tracer = provider.get_tracer("moldau")  # public, for libraries that create their own spans

    def start(self, name: str, parents: Iterable[str | bytes | None], **attributes: str | int) -> Span:
        """Start a span for a batch whose records have the `traceparent` headers `parents`.

        If all valid headers name the same span, it becomes the parent. Otherwise the new span links to their spans.
        """
        from opentelemetry import trace

        by_id = {context.span_id: context for parent in parents if (context := _context(parent)) is not None}
        contexts = list(by_id.values())[:LINKS_MAX]
        parent = trace.set_span_in_context(trace.NonRecordingSpan(contexts[0])) if len(contexts) == 1 else None
        links = [trace.Link(context) for context in contexts] if len(contexts) > 1 else []
        named = _dotted_names({"messaging.system": "kafka", **attributes})
        return Span(self.opentelemetry_tracer.start_span(name, context=parent, links=links, attributes=named))

    def close(self) -> None:
        """Export the remaining spans. The provider stays open, because the whole process shares it."""
        if flush := getattr(self._provider, "force_flush", None):  # only the SDK's providers have this method
            flush()


def _context(header: str | bytes | None) -> Any:
    """Return the span context in a `traceparent` header, or None if the header is invalid."""
    from opentelemetry.trace import SpanContext, TraceFlags

    text = header.decode("ascii", "replace") if isinstance(header, bytes) else header or ""
    parts = text.split("-")
    try:
        trace, span, flags = int(parts[1], 16), int(parts[2], 16), int(parts[3], 16)
    except (IndexError, ValueError):
        return None
    context = SpanContext(trace, span, is_remote=True, trace_flags=TraceFlags(flags & 1))
    return context if len(parts[1]) == 32 and len(parts[2]) == 16 and context.is_valid else None


def _dotted_names(attributes: Mapping[str, str | int]) -> dict[str, str | int]:
    return {name.replace("__", "."): value for name, value in attributes.items()}
