"""Each call of a subscription's or process manager's event handler runs in a child span of the event's append.

Set up OpenTelemetry before you open the store. Each append is then a child of the current span, and stores its
`traceparent` in the record headers. The transactions of projections link to that span. A replay has no such parent. If
the store has `keys`, the span of a failed handler has only the error's type.

`moldau eventstore project` and `subscribe` export traces with the extra `otel` and `OTEL_EXPORTER_OTLP_ENDPOINT`.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from moldau.eventstore.errors import StoreError
from moldau.eventstore.logs.log import StoredEvent
from moldau.eventstore.subscriptions.context import RunContext
from moldau.worker.tracing import HEADER


@contextmanager
def handler_span(run: RunContext, stored: StoredEvent, parent: str) -> Iterator[None]:
    """A child of `parent`, the `traceparent` of the event's append. It is the current span inside the block."""
    if run.parts.tracer is None:
        yield
        return
    from opentelemetry import context
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    span = run.parts.tracer.start(
        f"process {run.name}",
        [parent],
        messaging__destination__name=run.parts.topic,
        messaging__destination__partition__id=str(stored.partition),
        messaging__kafka__offset=stored.offset,
    )
    token = context.attach(TraceContextTextMapPropagator().extract({HEADER: span.traceparent}, context.get_current()))
    try:
        yield
    except BaseException as error:
        span.end(StoreError(type(error).__name__) if run.is_private else error)
        raise
    else:
        span.end()
    finally:
        context.detach(token)
