"""Holds the spans of a stream program's open transaction.

Records pass through the engine with their headers unchanged, also through state and repartition topics. Each trace that
a transaction works on gets one span, which is current in the user's functions. Only the written results name that span.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Collection, Sequence
from typing import Any

import polars as pl

from moldau.client.trace_headers import TRACEPARENT, is_sampled, trace_of, with_trace
from moldau.streams.columnar.owners import Owners, owner_at
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.tracing.columns import traces_in, traces_of
from moldau.worker.tracing import Span, Tracer

# If more spans are open, the oldest ends early. The exporter's queue would overflow if all ended at the commit.
_OPEN_MAX = 512


class ProgramSpans:
    """The spans of the program `app`. At most `limit` are remembered. Only the engine's thread may use it."""

    def __init__(self, tracer: Tracer, app: str, limit: int) -> None:
        self.tracer = tracer
        self._app = app
        self._limit = limit
        self._spans: OrderedDict[str, Span] = OrderedDict()  # by the trace in the records' headers
        self._open: OrderedDict[Span, None] = OrderedDict()
        self._commit: Span | None = None

    def of(self, trace: str, **attributes: str | int) -> Span:
        """Return the span for the records with this trace. All records without a trace share a new one."""
        if (span := self._spans.get(trace)) is None:
            span = self.tracer.child(f"process {self._app}", trace, messaging__operation__type="process", **attributes)
            self._keep(trace, span)
        return span

    def adopt(self, span: Span) -> str:
        """Take the span of a result that has several causes, and return the trace for the result's headers."""
        self._keep(span.trace, span)
        return span.trace

    def _keep(self, trace: str, span: Span) -> None:
        self._spans[trace] = span
        self._open[span] = None
        if len(self._spans) > self._limit:
            self._spans.popitem(last=False)
        if len(self._open) > _OPEN_MAX:
            self._open.popitem(last=False)[0].end()

    def received(self, topic: str, owners: Owners, records: RecordColumns) -> None:
        """Start the spans of input records, so that a trace also shows the records that give no result."""
        if not records.may_have_header(TRACEPARENT) or records.headers is None:
            return
        for index, trace in enumerate(traces_in(records.headers.to_list())):
            if trace and trace not in self._spans and is_sampled(trace):
                self.of(
                    trace,
                    messaging__destination__name=topic,
                    messaging__destination__partition__id=str(owner_at(owners, index)),
                    messaging__kafka__offset=int(records.offsets[index]),
                )

    def for_rows(self, function: Callable[..., Any], frame: pl.DataFrame) -> Callable[..., Any]:
        """Wrap a function that is called once for each row, in order, so that it runs in the row's span."""
        traces = iter(traces_of(frame))

        def call(*arguments: Any) -> Any:
            with self.of(next(traces)).current():
                return function(*arguments)

        return call

    def failed(self, headers: bytes | None, error: Exception) -> None:
        """Record the failure of a record in its trace."""
        (trace,) = traces_in([headers])
        if self._spans.get(trace) not in self._open:
            self._spans.pop(trace, None)
        self.of(trace).fail(error)

    def writer(self, write: Callable[..., None], internal_topics: Collection[str]) -> Callable[..., None]:
        """Wrap a `RecordWriter`, so that results and dead letters name the span of their trace."""

        def traced(
            topic: str,
            key: bytes | None,
            value: bytes | None,
            timestamp: int | None = None,
            partition: int = -1,
            headers: Sequence[tuple[str, Any]] | None = None,
            written: Callable[[int], None] | None = None,
        ) -> None:
            if topic not in internal_topics:
                headers = with_trace(headers or (), self.of(trace_of(headers or ())).trace)
            write(topic, key, value, timestamp, partition, headers, written)

        return traced

    def begin_commit(self) -> None:
        """Start the span of the transaction's commit, which links to the spans of its records."""
        if self._spans and self._commit is None:
            self._commit = self.tracer.child(f"commit {self._app}", "", [span.trace for span in self._spans.values()])

    def end(self, error: BaseException | None = None) -> None:
        """End all spans, because the transaction was committed, or was aborted after `error`."""
        if error is not None:
            self.begin_commit()
        for span in self._open:
            span.is_private = True  # The error may quote another request's data.
            span.end(error)
        if self._commit is not None:
            self._commit.end(error)
        self._commit = None
        self._open.clear()
        self._spans.clear()
