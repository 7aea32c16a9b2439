"""Traces each call of a subscription's or process manager's event handler with an OpenTelemetry span.

The span's parent is the append that wrote the event, except in a replay. If the store encrypts personal data, a failed
span records only the error's type, because the message may quote that data.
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
    """Run the block in a span for handling an event. `parent` is the `traceparent` of the event's append."""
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
