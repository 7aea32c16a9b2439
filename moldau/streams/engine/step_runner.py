"""Runs the stateless steps (filters, maps, sinks) on batches, and passes aggregations and joins to their task.

A record that fails is reported and the others continue. A user's function runs once per record.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from types import CoroutineType
from typing import Any

import numpy as np
import polars as pl

from moldau.streams.columnar.batch import (
    CHANGE,
    HEADERS,
    KEY,
    ORIGIN,
    ROW,
    STREAM_TIME,
    TIME,
    ChangeKind,
    ColumnBatch,
    internal_columns,
    row_numbers,
)
from moldau.streams.columnar.headers import unpack_headers
from moldau.streams.columnar.polars_expressions import to_polars
from moldau.streams.columnar.serde import ValueSerde, key_of
from moldau.streams.dsl.expressions import Expr, fields_of
from moldau.streams.dsl.schema import ValueType
from moldau.streams.dsl.topology import (
    REDUCED,
    WINDOW_END,
    AggregationNode,
    FilterNode,
    InputNode,
    JoinNode,
    LateNode,
    MapNode,
    SinkNode,
    Step,
    calls_functions,
    needs_retractions,
)
from moldau.streams.engine.error_handling import DroppedRecords, Headers, RecordWriter
from moldau.streams.engine.topic_formats import TopicFormats
from moldau.streams.engine.window_assignment import late_records
from moldau.streams.errors import WriteFailed

RETRACTION = "moldau.retraction"


class StepRunner:
    """`hand_over` takes the batches that reach an aggregation, a join or the input of an operator."""

    def __init__(
        self, write: RecordWriter, hand_over: Callable[[Step, ColumnBatch, DroppedRecords], None], formats: TopicFormats
    ) -> None:
        self._write = write
        self._forward = hand_over
        self._formats = formats
        self._conditions: dict[int, pl.Expr] = {}  # cached by the id of their source object

    def run(self, step: Step, batch: ColumnBatch, rejections: DroppedRecords) -> None:
        """Run the steps after `step` on its output `batch`."""
        if not len(batch):
            return
        for following in step.next:
            what = following.what
            # Branches run one after the other, so the last one may change the values.
            own = batch.copied() if following is not step.next[-1] and calls_functions(following) else batch
            if CHANGE in own.frame.columns and not needs_retractions(following):
                own = own.having(own.frame.filter(pl.col(CHANGE) != ChangeKind.UPDATE_BEFORE))
            if isinstance(what, FilterNode):
                for kept in self._filtered(what.predicate, own, rejections):
                    self.run(following, kept, rejections)
            elif isinstance(what, LateNode):
                times = (own.frame[name].to_numpy() for name in (TIME, STREAM_TIME))
                late = own.frame.filter(pl.Series(late_records(what.window, what.delay_ms, *times)))
                self.run(following, own.having(late), rejections)
            elif isinstance(what, MapNode):
                self.run(following, _mapped(what, following.value, own, rejections), rejections)
            elif isinstance(what, AggregationNode | JoinNode | InputNode):
                self._forward(following, own, rejections)
            elif isinstance(what, SinkNode):
                self._send(what, own, rejections)

    def _send(self, sink: SinkNode, batch: ColumnBatch, rejections: DroppedRecords) -> None:
        topic, encode = sink.topic, self._formats.encoder(sink)
        keys, times = batch.frame[KEY].to_list(), batch.frame[TIME].to_list()
        changes = batch.frame[CHANGE].to_list() if CHANGE in batch.frame.columns else None
        cells = batch.frame[HEADERS].to_list() if HEADERS in batch.frame.columns else None
        for place, (key, value, time) in enumerate(zip(keys, batch.selected(), times, strict=True)):
            headers: Headers | None = None if cells is None else [*unpack_headers(cells[place])]
            try:
                if changes is None or changes[place] == ChangeKind.INSERT:
                    self._write(topic, key, encode(value), time, -1, headers)
                elif changes[place] == ChangeKind.DELETE:
                    self._write(topic, key, None, time, -1, headers)
                else:
                    self._write(topic, key, encode(value), time, -1, [*(headers or ()), (RETRACTION, b"true")])
            except WriteFailed:
                raise
            except Exception as error:  # noqa: BLE001 - the value cannot be encoded, or the broker will never accept it
                rejections.fail(batch.frame[ORIGIN][place], error)

    def _filtered(self, predicate: Any, batch: ColumnBatch, rejections: DroppedRecords) -> Iterator[ColumnBatch]:
        if not isinstance(predicate, Expr):
            kept = _called(lambda value: _truth(predicate(value)), batch, rejections)
            return iter([batch.having(batch.frame.filter(pl.Series([each is True for each in kept])))])
        condition = self._conditions.get(id(predicate))
        if condition is None:
            condition = self._conditions[id(predicate)] = to_polars(predicate, batch.value.schema)
        fields = dict.fromkeys(fields_of(predicate))
        return rejections.attempt(batch, lambda some: some.having(some.with_fields(fields).filter(condition)))


_FAILED = object()


def _truth(result: object) -> bool:
    if type(result) is CoroutineType:  # of a lambda around an `async def`; it would always be true
        result.close()
        raise TypeError("the function of filter must be a plain function, but it returned a coroutine")
    return bool(result)


def _called(function: Callable[[Any], Any], batch: ColumnBatch, rejections: DroppedRecords) -> list[Any]:
    """The function's result for each value, or _FAILED."""
    results: list[Any] = []
    for value in batch.selected():
        try:
            results.append(function(value))
        except Exception as error:  # noqa: BLE001 - a user's function may raise anything
            rejections.fail(batch.frame[ORIGIN][len(results)], error)
            results.append(_FAILED)
    return results


def _mapped(what: MapNode, value: ValueType, batch: ColumnBatch, rejections: DroppedRecords) -> ColumnBatch:
    own = batch.frame.select(internal_columns(batch.frame))
    if what.many:
        lists = _called(lambda each: list(what.function(each)), batch, rejections)
        results = [each for found in lists if found is not _FAILED for each in found]
        own = own[np.repeat(np.arange(len(lists)), [0 if found is _FAILED else len(found) for found in lists])]
    else:
        found = _called(what.function, batch, rejections)
        results = [each for each in found if each is not _FAILED]
        if len(results) < len(found):
            own = own.filter(pl.Series([each is not _FAILED for each in found]))
    return ColumnBatch(own.with_columns(row_numbers(ROW, len(results))), value, results)


def result_batch(results: pl.DataFrame, table: Step, now: int) -> ColumnBatch:
    """A table's results as records: the key is the group, the timestamp the window's last millisecond."""
    what = table.what
    assert isinstance(what, AggregationNode)
    keys = [key_of(row) for row in results.select(list(what.group.kinds)).iter_rows()]
    times = pl.Series(results[WINDOW_END] - 1 if what.group.window is not None else [now] * len(keys), dtype=pl.Int64)
    own = [
        pl.Series(KEY, keys, dtype=pl.Binary),
        times.alias(TIME),
        times.alias(STREAM_TIME),  # a result is never late
        row_numbers(ROW, len(keys)),
        row_numbers(ORIGIN, len(keys)),
    ]
    if what.reduces:
        values = ValueSerde(table.value).decode(results[REDUCED].to_list())
        return ColumnBatch(
            pl.DataFrame([*own, *(results[name] for name in (CHANGE, HEADERS) if name in results)]), table.value, values
        )
    return ColumnBatch(results.with_columns(own), table.value, lambda: table.value.from_columns(results))
