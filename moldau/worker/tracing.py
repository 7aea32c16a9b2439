"""Starts OpenTelemetry spans that continue the traces of records. `client/trace_headers.py` defines a record's trace.

Work for one trace is a child in that trace. Work for several traces starts a new one, and links to them.
OpenTelemetry is imported only when a tracer exists.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import cached_property
from typing import Any

from moldau.client.trace_headers import BAGGAGE, TRACE_HEADERS, is_sampled, trace_id_of
from moldau.worker.span_flush import BoundedFlush

LINKS_SETTING = "OTEL_SPAN_LINK_COUNT_LIMIT"
LINKS_MAX = 128  # OpenTelemetry's default


class Span:
    """A span, with the baggage of its trace. As a context manager, it ends with the block, but is not current in it.

    If `is_private` is set, it records only the type of an error, because the message may quote personal data.
    """

    def __init__(self, span: Any, baggage: str = "") -> None:
        self._span = span
        self._baggage = baggage
        self.is_private = False

    @cached_property
    def trace(self) -> str:
        """The trace of the records that this span writes. It is empty if the provider is disabled."""
        context = self._span.get_span_context()
        if not context.is_valid:
            return ""
        traceparent = f"00-{context.trace_id:032x}-{context.span_id:016x}-{int(context.trace_flags):02x}"
        return f"{traceparent}\n{context.trace_state.to_header()}\n{self._baggage}".rstrip("\n")

    @cached_property
    def _context(self) -> Any:
        return _context_of(self._span, self._baggage)

    @contextmanager
    def current(self) -> Iterator[None]:
        """Make this span and its baggage current, so that the spans of the user's code become its children."""
        from opentelemetry import context

        token = context.attach(self._context)
        try:
            yield
        finally:
            context.detach(token)

    def __enter__(self) -> Span:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        self.end(error)

    def add(self, **attributes: str | int) -> None:
        self._span.set_attributes(_dotted_names(attributes))

    def fail(self, error: BaseException) -> None:
        """Record an error, without ending the span."""
        from opentelemetry.trace import Status, StatusCode

        kind = type(error).__name__
        self.add(error__type=kind)
        if not self.is_private:
            self._span.record_exception(error)
        self._span.set_status(Status(StatusCode.ERROR, kind if self.is_private else str(error)))

    def end(self, error: BaseException | None = None) -> None:
        if error is not None:
            self.fail(error)
        self._span.end()


class Tracer:
    """Starts spans with an OpenTelemetry tracer provider. In an attribute's name, "__" stands for a dot."""

    def __init__(self, provider: Any) -> None:
        self._provider = provider
        self.opentelemetry_tracer = provider.get_tracer("moldau")  # public, for libraries that create their own spans
        limit = os.environ.get(LINKS_SETTING, "").strip()
        self.links_max = int(limit) if limit.isdecimal() else LINKS_MAX  # The SDK reports an invalid value.

    def start(self, name: str, traces: Iterable[str], **attributes: str | int) -> Span:
        """Start a span for work on records that have these traces. The caller's current span is ignored."""
        distinct = list(dict.fromkeys(filter(None, traces)))
        if len(set(map(trace_id_of, distinct))) == 1:
            return self.child(name, distinct[0], distinct[1:], **attributes)
        return self.child(name, "", distinct, **attributes)

    def child(self, name: str, parent: str, links: Sequence[str] = (), /, **attributes: str | int) -> Span:
        """Start a span in the trace `parent`, or in a new trace if that is empty. It links to the sampled `links`.

        A new trace is not sampled if it has `links` and none of them is sampled.
        """
        from opentelemetry import trace

        sampled = list(filter(is_sampled, filter(None, links)))
        if links and not sampled and not parent:
            unsampled = trace.SpanContext(secrets.randbits(128), secrets.randbits(64), is_remote=False)
            return Span(trace.NonRecordingSpan(unsampled))
        baggage = _carrier(parent).get(BAGGAGE, "")
        context = _context_of(_remote_span(parent), baggage)
        linked = [trace.Link(_remote_span(link).get_span_context()) for link in sampled[: self.links_max]]
        return Span(self._start(name, context, linked, attributes), baggage)

    def child_of_current(self, name: str, **attributes: str | int) -> Span:
        """Start a span in the caller's current trace. It has the current baggage, unless the propagators omit that."""
        from opentelemetry import propagate

        carrier: dict[str, str] = {}
        propagate.inject(carrier)
        return Span(self._start(name, None, [], attributes), carrier.get(BAGGAGE, ""))

    @contextmanager
    def batch(
        self, name: str, traces: Sequence[str], *, is_private: bool = False, **attributes: str | int
    ) -> Iterator[Mapping[str, Span]]:
        """Run the block in the span of a batch, whose records have these traces. Yield the span of each trace.

        If the records have different traces, each gets a span of its own, which links to the batch's span. A request
        can therefore be followed even if the batch has more records than links.
        """
        distinct = list(dict.fromkeys(traces))
        known = list(filter(None, distinct))
        is_shared = len(distinct) > 1
        whole = self.child(name, "", known, **attributes) if is_shared else self.start(name, known, **attributes)
        whole.is_private = is_private
        whole.add(messaging__batch__message_count=len(traces))
        spans = dict.fromkeys(distinct, whole)
        with whole, whole.current(), ExitStack() as stack:
            for trace in known if is_shared else ():
                spans[trace] = stack.enter_context(self.child(name, trace, [whole.trace], **attributes))
                spans[trace].is_private = True  # The batch's error may quote another request's data.
            yield spans

    def _start(self, name: str, context: Any, links: Sequence[Any], attributes: Mapping[str, str | int]) -> Any:
        from opentelemetry.trace import SpanKind

        named = _dotted_names({"messaging.system": "kafka", **attributes})
        kinds = {"send": SpanKind.PRODUCER, "process": SpanKind.CONSUMER}
        kind = kinds.get(str(named.get("messaging.operation.type")), SpanKind.INTERNAL)
        return self.opentelemetry_tracer.start_span(name, context, kind, named, links)

    def close(self) -> None:
        """Export the remaining spans within a time limit. The provider stays open, because the process shares it."""
        if flush := getattr(self._provider, "force_flush", None):  # only the SDK's providers have this method
            BoundedFlush(flush).run()


def _carrier(trace: str) -> dict[str, str]:
    return {name: line for name, line in zip(TRACE_HEADERS, trace.split("\n"), strict=False) if line}


def _remote_span(trace: str) -> Any:
    """Return a stand-in for the span that a trace names. It is invalid if the trace is empty."""
    from opentelemetry.trace import get_current_span
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    return get_current_span(TraceContextTextMapPropagator().extract(_carrier(trace)))


def _context_of(span: Any, baggage: str) -> Any:
    """Return an OpenTelemetry context that has nothing but a span and the entries of a `baggage` header."""
    from opentelemetry.baggage.propagation import W3CBaggagePropagator
    from opentelemetry.context import Context
    from opentelemetry.trace import set_span_in_context

    context = set_span_in_context(span, Context())
    return W3CBaggagePropagator().extract({BAGGAGE: baggage}, context) if baggage else context


def _dotted_names(attributes: Mapping[str, str | int]) -> dict[str, str | int]:
    return {name.replace("__", "."): value for name, value in attributes.items()}
