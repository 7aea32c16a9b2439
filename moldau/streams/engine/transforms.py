"""What the stateless steps do to a batch. Each reports the records that fail, and calls a function once per record."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from types import CoroutineType
from typing import Any, TypeVar

import numpy as np
import polars as pl

from moldau.streams.columnar.batch import (
    CHANGE,
    HEADERS,
    KEY,
    ORIGIN,
    ROW,
    ROW_HEADERS,
    ROW_TIME,
    SAME_VALUE,
    TIME,
    ChangeKind,
    ColumnBatch,
    internal_columns,
    row_metadata,
    row_numbers,
    with_keys,
)
from moldau.streams.columnar.frames import drop_columns, select_columns
from moldau.streams.columnar.headers import pack_headers, unpack_headers
from moldau.streams.columnar.integer_arithmetic import integer_column
from moldau.streams.columnar.keys import group_keys
from moldau.streams.columnar.polars_expressions import to_polars
from moldau.streams.columnar.serde import key_of
from moldau.streams.dsl.stateless import RecordMapNode, SelectNode, Selector, StreamRecord
from moldau.streams.dsl.topology import MapNode
from moldau.streams.dsl.values.expressions import Expr, fields_of
from moldau.streams.dsl.values.field_types import RECORD_MARK
from moldau.streams.dsl.values.schema import ValueType
from moldau.streams.dsl.values.timestamps import to_milliseconds
from moldau.streams.engine.error_handling import RECORD_ERRORS, DroppedRecords

FAILED = object()
RESULT = "\0result"

_TIME_MAX = 1 << 61

T = TypeVar("T")


class Evaluator:
    """Evaluates expressions and functions of the value, and keeps the compiled expressions."""

    def __init__(self) -> None:
        self._compiled: dict[tuple[int, int], tuple[pl.Expr, list[str]]] = {}  # by the ids of expression and type

    def filtered(self, predicate: Selector, batch: ColumnBatch, rejections: DroppedRecords) -> Iterator[ColumnBatch]:
        if not isinstance(predicate, Expr):
            return (kept for kept, _ in self.split(predicate, batch, rejections))
        condition, fields = self._compile(predicate, batch.value)
        return attempted(batch, rejections, lambda some: some.having(some.with_fields(fields).filter(condition)))

    def split(
        self, predicate: Selector, batch: ColumnBatch, rejections: DroppedRecords
    ) -> Iterator[tuple[ColumnBatch, ColumnBatch]]:
        """The records for which `predicate` is true, and the others."""
        for some, results in self.evaluated(predicate, batch, rejections, _truth, pl.Boolean):
            is_true = results.fill_null(False)
            yield some.having(some.frame.filter(is_true)), some.having(some.frame.filter(~is_true))

    def keyed(self, key: Selector, batch: ColumnBatch, rejections: DroppedRecords) -> Iterator[ColumnBatch]:
        for some, results in self.evaluated(key, batch, rejections, _key, pl.Binary):
            frame = some.frame.drop(name for name in some.frame.columns if name.startswith(RECORD_MARK))
            yield some.having(with_keys(frame, group_keys(results.alias("key").to_frame())))

    def evaluated(
        self,
        selector: Selector,
        batch: ColumnBatch,
        rejections: DroppedRecords,
        convert: Callable[[Any], Any],
        dtype: Any,
    ) -> Iterator[tuple[ColumnBatch, pl.Series]]:
        """The records that do not fail, with their results. `convert` turns a function's result into a `dtype`."""
        if not len(batch):
            return
        if isinstance(selector, Expr):
            expr, fields = self._compile(selector, batch.value)
            named = expr.alias(RESULT)
            yield from attempted(
                batch, rejections, lambda some: (some, some.with_fields(fields).with_columns(named)[RESULT])
            )
            return
        batch = batch.materialized()
        own, results = _succeeded(batch, called(lambda value: convert(selector(value)), batch, rejections))
        yield batch.having(own), pl.Series(results, dtype=dtype)

    def selected(self, what: SelectNode, value: ValueType, batch: ColumnBatch) -> ColumnBatch:
        """Fields that pass through are taken from a column only if that restores them exactly."""
        compiled = {name: self._compile(expr, batch.value) for name, expr in what.computed.items()}
        given = batch.with_fields(dict.fromkeys(field for _, fields in compiled.values() for field in fields))
        # Built from columns, because a query costs ten times as much where fields only pass through.
        columns = given.to_dict() | {ROW: row_numbers(ROW, len(batch))}
        known = {name: field for name, field in what.passed.items() if field in columns}
        first, *own = (column for name, column in columns.items() if name.startswith("\0"))
        own += [columns[field].alias(name) for name, field in known.items()]
        integers = [integer_column(name, expr, given) for name, expr in what.computed.items()]
        if all(column is not None for column in integers):
            own += [column for column in integers if column is not None]
        else:
            results = given.with_columns(expr.alias(name) for name, (expr, _) in compiled.items())
            own += map(results.get_column, compiled)
        frame = first.to_frame().hstack(own)
        source = batch.having(given)

        def rows() -> list[Any]:
            exact = [*compiled, *(name for name, field in known.items() if source.value.schema[field].is_exact)]
            fields: dict[str, Sequence[Any]] = {
                name: value.schema[name].from_cells(frame[name].to_list()) for name in exact
            }
            others = {name: field for name, field in what.passed.items() if name not in fields}
            values = source.selected() if others or what.extends else []
            fields |= {name: source.value.field_values(field, values) for name, field in others.items()}
            if not what.extends:
                return value.from_fields([fields[name] for name in value.schema])
            added = zip(*fields.values(), strict=True)
            return [{**each, **dict(zip(fields, row, strict=True))} for each, row in zip(values, added, strict=True)]

        # Reading a field of a function's result, or a nested one, may fail; the caller finds the record.
        is_safe = all(
            name in known or (not batch.has_rows and field in batch.value.schema) for name, field in what.passed.items()
        )
        return ColumnBatch(frame, value, rows if is_safe and not what.extends else rows())

    def _compile(self, expr: Expr, value: ValueType) -> tuple[pl.Expr, list[str]]:
        key = id(expr), id(value)
        if key not in self._compiled:
            self._compiled[key] = to_polars(expr, value.schema), list(dict.fromkeys(fields_of(expr)))
        return self._compiled[key]


def keyed_by_fields(fields: Sequence[str], batch: ColumnBatch) -> ColumnBatch:
    frame = batch.with_fields(fields)
    frame = drop_columns(frame, *(name for name in frame.columns if name.startswith(RECORD_MARK)))
    if fields:
        return batch.having(with_keys(frame, group_keys(select_columns(frame, fields), nulls=True)))
    if CHANGE in frame.columns:  # without a key, a new value cannot replace the old one
        frame = frame.with_columns(frame[CHANGE].set(frame[CHANGE] < 0, int(ChangeKind.RETRACT)))
    return batch.having(frame.with_columns(pl.lit(None, pl.Binary).alias(KEY)))


def attempted(batch: ColumnBatch, rejections: DroppedRecords, compute: Callable[[ColumnBatch], T]) -> Iterator[T]:
    """Like `DroppedRecords.attempt`, but a failure does not separate the old and new values of other rows."""
    if CHANGE not in batch.frame.columns:
        return rejections.attempt(batch, compute)
    columns = batch.frame.columns
    pieces = list(rejections.attempt(batch, lambda some: (some.frame, compute(some))))
    if len(pieces) < 2:
        return (result for _, result in pieces)
    return rejections.attempt(batch.having(pl.concat(frame.select(columns) for frame, _ in pieces)), compute)


def called(function: Callable[[Any], Any], batch: ColumnBatch, rejections: DroppedRecords) -> list[Any]:
    """The function's result for each value, or FAILED."""
    return _results(function, batch.selected(), batch, rejections)


def _called_for_new_values(function: Callable[[Any], Any], batch: ColumnBatch, rejections: DroppedRecords) -> list[Any]:
    """Like `called`, but the result for a retracted value is None."""
    if CHANGE not in batch.frame.columns:
        return called(function, batch, rejections)
    pairs = zip(batch.selected(), batch.frame[CHANGE].to_list(), strict=True)
    return _results(lambda pair: function(pair[0]) if pair[1] > 0 else None, pairs, batch, rejections)


def mapped(
    what: MapNode, value: ValueType, batch: ColumnBatch, rejections: DroppedRecords, *, skips_old_values: bool = False
) -> ColumnBatch:
    if what.many:
        own, results = _flattened(batch, called(lambda each: list(what.function(each)), batch, rejections))
    elif skips_old_values:
        own, results = _succeeded(batch, _called_for_new_values(what.function, batch, rejections))
    else:
        own, results = _succeeded(batch, called(what.function, batch, rejections))
    return ColumnBatch(own.with_columns(row_numbers(ROW, len(results))), value, results)


def peeked(
    function: Callable[[Any], object], batch: ColumnBatch, rejections: DroppedRecords, *, keeps_failed: bool = False
) -> ColumnBatch:
    """The function does not see retractions."""
    batch = batch.materialized()
    results = _called_for_new_values(lambda value: _not_coroutine(function(value)), batch, rejections)
    return batch.having(_succeeded(batch, [None] * len(batch) if keeps_failed else results)[0])


def mapped_records(
    what: RecordMapNode, value: ValueType, batch: ColumnBatch, rejections: DroppedRecords, *, is_timed: bool
) -> ColumnBatch:
    """A tombstone is a DELETE whose value is None. `is_timed`: a later step relies on the timestamps' watermark."""
    frame = batch.frame
    deletes = {} if is_timed else _deletes_with_other_headers(batch)

    def apply(record: StreamRecord[Any]) -> list[tuple[Any, ...]]:
        time = record.timestamp if is_timed else None
        found = _not_coroutine(what.function(record))
        return [_record_row(each, time) for each in (found if isinstance(found, list | tuple | Iterator) else [found])]

    results = _results(apply, _stream_records(batch), batch, rejections)
    for at, delete in deletes.items():
        # The old row decides which keys get tombstones. Their headers come from the delete, if the function takes it.
        with suppress(*RECORD_ERRORS):
            results[at] = [(*row[:-1], other[-1]) for row, other in zip(results[at], apply(delete), strict=True)]
    if SAME_VALUE in frame.columns:
        _clear_same_results(frame, results)
    own, rows = _flattened(batch, results)
    keys, values, times, row_headers, headers = zip(*rows, strict=True) if rows else ((), (), (), (), ())
    own = with_keys(own, pl.Series(keys, dtype=pl.Binary)).drop(HEADERS, SAME_VALUE, strict=False)
    added = [pl.Series(TIME, times, pl.Int64), row_numbers(ROW, len(rows))]
    if ROW_TIME in own.columns:  # unless the function sets another time, a change keeps its own
        added[0] = own[TIME].zip_with(added[0].eq_missing(own[ROW_TIME]), added[0])
        added += [pl.Series(ROW_TIME, times, pl.Int64), pl.Series(ROW_HEADERS, row_headers, pl.Binary)]
    if any(headers):
        added.append(pl.Series(HEADERS, headers, pl.Binary))
    if any(each is None for each in values):
        changes = own[CHANGE].to_list() if CHANGE in own.columns else [ChangeKind.INSERT] * len(rows)
        deleted = [
            ChangeKind.DELETE if each is None and kind != ChangeKind.UPDATE_BEFORE else kind
            for each, kind in zip(values, changes, strict=True)
        ]
        added.append(pl.Series(CHANGE, list(map(int, deleted)), own.schema.get(CHANGE, pl.Int8)))
    return ColumnBatch(own.with_columns(added), value, values)


def _stream_records(batch: ColumnBatch) -> Iterator[StreamRecord[Any]]:
    times, cells = (column.to_list() for column in row_metadata(batch.frame))
    return map(StreamRecord, batch.keys(), batch.selected(), times, map(unpack_headers, cells))


def _deletes_with_other_headers(batch: ColumnBatch) -> dict[int, StreamRecord[Any]]:
    """Copies of the deleted rows with the metadata of their deletes, by their places."""
    if ROW_TIME not in batch.frame.columns or CHANGE not in batch.frame.columns:
        return {}
    changes = batch.frame.drop(ROW_TIME)
    is_deleted = changes[CHANGE] < ChangeKind.UPDATE_BEFORE
    differs = is_deleted & row_metadata(changes)[1].ne_missing(row_metadata(batch.frame)[1])
    with suppress(*RECORD_ERRORS):  # a function's result may not be copyable
        return dict(
            zip(differs.arg_true(), _stream_records(batch.having(changes.filter(differs)).copied()), strict=True)
        )
    return {}


def _clear_same_results(frame: pl.DataFrame, results: list[Any]) -> None:
    """Leave out the updates of metadata that change no key and no value."""
    is_pair = (frame[CHANGE] < 0) & (frame[CHANGE].shift(-1) > 0) & (frame[KEY] == frame[KEY].shift(-1))
    for at in (frame[SAME_VALUE] & is_pair).arg_true():
        old, new = results[at : at + 2]
        if old is not FAILED and new is not FAILED and [row[:2] for row in old] == [row[:2] for row in new]:
            results[at : at + 2] = [], []


def _record_row(record: object, fixed_time: int | None) -> tuple[Any, ...]:
    if not isinstance(record, StreamRecord):
        raise TypeError(f"the function of map_record must return a StreamRecord or a list of them, not {record!r:.60}")
    time = to_milliseconds(record.timestamp)
    if time is None or not 0 <= time <= _TIME_MAX:
        raise ValueError(f"the timestamp is {time}, not a time in milliseconds since 1970")
    if fixed_time is not None and time != fixed_time:
        raise ValueError("map_record cannot change the timestamp before a stateful step: use app.stream(timestamp=...)")
    headers = record.headers.items() if isinstance(record.headers, dict) else record.headers
    cell = pack_headers(headers)
    return _key(record.key), record.value, time, cell, cell  # the headers to read, and to write


def _results(
    function: Callable[[Any], Any], arguments: Iterable[Any], batch: ColumnBatch, rejections: DroppedRecords
) -> list[Any]:
    results: list[Any] = []
    for each in arguments:
        try:
            results.append(function(each))
        except RECORD_ERRORS as error:
            rejections.fail(batch.frame[ORIGIN][len(results)], error)
            results.append(FAILED)
    return results


def _succeeded(batch: ColumnBatch, found: list[Any]) -> tuple[pl.DataFrame, list[Any]]:
    """Without the columns of fields, because the function may have changed the values."""
    own = batch.frame.select(internal_columns(batch.frame))
    results = [each for each in found if each is not FAILED]
    if len(results) < len(found):
        own = own.filter(pl.Series([each is not FAILED for each in found]))
    return own, results


def _flattened(batch: ColumnBatch, lists: list[Any]) -> tuple[pl.DataFrame, list[Any]]:
    own = batch.frame.select(internal_columns(batch.frame))
    results = [each for found in lists if found is not FAILED for each in found]
    return own[np.repeat(np.arange(len(lists)), [0 if found is FAILED else len(found) for found in lists])], results


def _not_coroutine(result: Any) -> Any:
    if type(result) is CoroutineType:  # of a lambda around an `async def`; it would never run, and always be true
        result.close()
        raise TypeError("the function must be a plain function, but it returned a coroutine")
    return result


def _truth(result: object) -> bool:
    return bool(_not_coroutine(result))


def _key(result: object) -> bytes | None:
    return None if result is None else key_of([_not_coroutine(result)])
