"""Turns input records into the stored rows of an `over` step.

    a row's key     the encoded sort columns, the encoded tiebreak, and a hash of the value (16 bytes)
    its value       a `Row` in msgpack

The tiebreak consists of timestamp, partition and offset. A retraction must get the same key as the row that it
retracts. So the key leaves out any of these three values that could differ between a row and its retraction.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from hashlib import blake2b
from itertools import repeat
from typing import Any, NamedTuple

import msgspec
import numpy as np
import numpy.typing as npt
import polars as pl

from moldau.streams.aggregation.elements import (
    canonical_json,
    has_canonical_json,
    joined,
    sort_keys,
    sort_words,
    tiebreak_columns,
)
from moldau.streams.columnar.batch import TIME, LazyValues, numbered_batch
from moldau.streams.columnar.binary import as_spans, column_of, fixed_size, spans_of, spans_of_list, zipped
from moldau.streams.columnar.column_reader import read_column
from moldau.streams.columnar.json_encoder import json_column
from moldau.streams.columnar.kernel_loading import load_kernels
from moldau.streams.columnar.polars_expressions import to_polars
from moldau.streams.columnar.records import Numbers, ValueSpans
from moldau.streams.columnar.serde import ValueSerde
from moldau.streams.dsl.aggregate_kinds import Algorithm, Takes
from moldau.streams.dsl.aggregates import Aggregate
from moldau.streams.dsl.over.functions import WindowFunction
from moldau.streams.dsl.over.step import OverNode
from moldau.streams.dsl.values.expressions import Expr
from moldau.streams.dsl.values.field_annotations import is_stored_field
from moldau.streams.dsl.values.schema import type_of
from moldau.streams.operators.over.folds import term_builder


class Row(msgspec.Struct, array_like=True, gc=False):
    """A stored input row of the window functions, with its ranks and results.

    `terms` and `totals` have one aggregate state per function. `terms` covers this row alone, and `totals` all rows up
    to this one.
    """

    value: bytes
    time: int
    order: bytes  # the sort key, without the tiebreak
    stored_position: int | float | str | None  # `position`, stored as text if it needs more than 64 bits
    terms: Sequence[Any]
    totals: Sequence[Any] = ()
    # The row number, rank and dense rank. They are valid only if the step has a cumulative function.
    ranks: tuple[int, int, int] = (0, 0, 0)
    results: bytes | None = None  # a JSON array; None unless the row was emitted
    revision: int = 0

    @property
    def position(self) -> float | None:
        """The number by which a RANGE frame measures distance. It ascends in sort order. Null and NaN give None."""
        return int(self.stored_position) if isinstance(self.stored_position, str) else self.stored_position


encode_row = msgspec.msgpack.Encoder().encode
decode_row = msgspec.msgpack.Decoder(Row).decode

_BIN8, _BIN32, _INT64 = 0xC4, 0xC6, 0xD3  # type tags of msgpack
_EMPTY_HEAD = b"\x99\xc4\0\0\xc4\0"  # a row's array tag, an empty value, the time 0 and an empty order


class RowColumns(NamedTuple):
    """Rows that have neither terms nor results, by column. `tail` is the encoded end that they all share."""

    keys: ValueSpans
    values: ValueSpans
    times: Numbers
    orders: ValueSpans
    tail: bytes

    def encoded(self, at: Numbers) -> ValueSpans:
        """Encode the rows at the given indexes for `decode_row`."""
        values = self.values.taken(at)
        orders = self.orders.taken(at)
        times = _tagged(_INT64, self.times[at].astype(">i8"))
        head = repeated(_EMPTY_HEAD[:1], len(at))
        return zipped(head, _bin_heads(values), values, times, _bin_heads(orders), orders, repeated(self.tail, len(at)))


class RowBuilder:
    def __init__(self, node: OverNode) -> None:
        self._node = node
        self._serde = ValueSerde(node.of)
        self._tiebreak = tiebreak_columns(takes_retractions=node.takes_retractions, has_time=node.is_timed)
        # A retraction may be encoded differently from its row, for example with a set in another order.
        self._may_vary = node.takes_retractions and node.of.is_nested and not has_canonical_json(node.of)
        self._has_range = any(node.bounds(function).unit == "range" for function in node.functions.values())
        has_terms = any(function.aggregate is not None for function in node.functions.values())
        self.has_columns = not (has_terms or self._has_range or self._tiebreak or self._may_vary)

    def columns(self, frame: pl.DataFrame, values: Sequence[Any] | LazyValues) -> RowColumns:
        """Do the same as `rows` without an object for each record. This requires `has_columns`."""
        node = self._node
        batch = numbered_batch(frame, node.of, values)
        # The key has a hash of the text, so do not depend on how polars formats floats.
        has_floats = any(kind.family == "float" for kind in node.of.schema.values())
        texts = None if has_floats else json_column(batch)
        encoded = spans_of(self._serde.encode_column(batch.selected()) if texts is None else texts)
        frame = batch.with_fields(node.columns)
        orders = as_spans(self._orders([self._column(frame, key.of) for key in node.order], frame.height))
        tail = encode_row(Row(b"", 0, b"", None, [None] * len(node.functions))).removeprefix(_EMPTY_HEAD)
        return RowColumns(zipped(orders, hash_column(encoded)), encoded, frame[TIME].to_numpy(), orders, tail)

    def rows(self, frame: pl.DataFrame, values: Sequence[Any]) -> tuple[list[bytes], list[Row]]:
        """Return the store keys and the rows of the records. A bad record raises one of RECORD_ERRORS."""
        node = self._node
        frame = numbered_batch(frame, node.of, values).with_fields(node.columns)
        columns = [self._column(frame, key.of) for key in node.order]
        orders = self._orders(columns, frame.height)
        encoded = self._serde.encode_column(values).to_list()
        identities = map(canonical_json, values) if self._may_vary else encoded
        hashes = _hashes(identities)
        keys = joined(
            [orders, *(sort_keys(frame[name].fill_null(-1)) for name in self._tiebreak), hashes], frame.height
        )
        positions = (
            _positions(columns[-1], -1 if node.order[-1].is_descending else 1) if self._has_range else repeat(None)
        )
        terms = zip(*(self._terms(function, frame, values) for function in node.functions.values()), strict=True)
        rows = map(Row, encoded, frame[TIME].to_list(), orders, positions, terms)
        return keys, list(rows)

    def _orders(self, columns: Sequence[pl.Series], size: int) -> list[bytes]:
        """Return the concatenated `order_keys` of the sort columns. Leading numbers are concatenated as arrays."""
        pairs = list(zip(columns, self._node.order, strict=True))
        blocks = []
        for column, key in pairs:
            if column.null_count() or (words := sort_words(column, descending=key.is_descending)) is None:
                break
            blocks.append(np.hstack([np.ones((size, 1), np.uint8), words.view(np.uint8).reshape(size, 8)]))
        parts = [np.hstack(blocks).view(f"V{9 * len(blocks)}").ravel().tolist()] if blocks else []
        for column, key in pairs[len(blocks) :]:
            parts.append(order_keys(column, descending=key.is_descending, nulls_first=key.has_nulls_first))
        return joined(parts, size)

    def _column(self, frame: pl.DataFrame, expr: Expr) -> pl.Series:
        return read_column(frame, to_polars(expr, self._node.of.schema))

    def _terms(self, function: WindowFunction, frame: pl.DataFrame, values: Sequence[Any]) -> list[Any]:
        """Return a separate aggregate state for each row. A row gets None if the window function skips it.

        The module `folds` describes these states.
        """
        aggregate = function.aggregate
        if aggregate is None:
            return [None] * frame.height
        arguments = self._arguments(aggregate, frame, values)
        traits = aggregate.traits
        is_quantile = traits.algorithm is Algorithm.QUANTILE
        ranked = [aggregate.of] if is_quantile or traits.takes is Takes.COMPARABLES else aggregate.by
        columns = [self._column(frame, expr) for expr in ranked if expr is not None]
        columns = [column.cast(pl.Float64) for column in columns] if is_quantile else columns
        keys = joined([order_keys(column, descending=traits.is_descending) for column in columns], frame.height)
        conditions = [column.is_not_null().to_list() for column in columns]
        conditions += [] if aggregate.where is None else [self._column(frame, aggregate.where).to_list()]
        if function.kind != "nth_value" or function.ignores_nulls:
            conditions.append([argument is not None for argument in arguments])
        term = term_builder(function, self._node.of)
        return [
            term(key, value) if all(met) else None
            for key, value, *met in zip(keys, arguments, *conditions, strict=True)
        ]

    def _arguments(self, aggregate: Aggregate, frame: pl.DataFrame, values: Sequence[Any]) -> Sequence[Any]:
        """Return the aggregate's input value for each record."""
        of = aggregate.of
        value = self._node.of
        if of is None:
            return values
        if aggregate.passes_values and is_stored_field(of, value):
            return value.field_values(of.name, values)
        return type_of(of, value.schema).from_cells(self._column(frame, of).to_list())


def order_keys(column: pl.Series, *, descending: bool = False, nulls_first: bool = False) -> list[bytes]:
    """Encode a column as sortable bytes, in the requested order. The column may have nulls."""
    if not column.null_count():
        return [b"\1" + key for key in sort_keys(column, descending=descending)]
    present = iter(sort_keys(column.drop_nulls(), descending=descending))
    null = b"\0" if nulls_first else b"\2"
    return [null if is_null else b"\1" + next(present) for is_null in column.is_null().to_list()]


def _hashes(values: Iterable[bytes]) -> list[bytes]:
    """Return a hash of 16 bytes for each value. Copying an empty hash is faster than creating one."""
    empty = blake2b(digest_size=16)
    hashes = []
    for value in values:
        state = empty.copy()
        state.update(value)
        hashes.append(state.digest())
    return hashes


def hash_column(values: ValueSpans) -> ValueSpans:
    """Do the same as `_hashes` for a column."""
    if (kernels := load_kernels("digest_kernels")) is None:
        return as_spans(_hashes(column_of(values).to_list()))
    words = np.empty((len(values.sizes), 2), np.uint64)
    kernels.digests(*values, np.empty(8, np.uint64), np.empty(128, np.uint8), words)
    return fixed_size(words.astype("<u8", copy=False).view("V16"))


def repeated(value: bytes, count: int) -> ValueSpans:
    return spans_of_list([value]).taken(np.zeros(count, np.int64))


def _bin_heads(values: ValueSpans) -> ValueSpans:
    """Return the msgpack header of each byte string."""
    if values.sizes.max(initial=0) < 256:
        return _tagged(_BIN8, values.sizes.astype("u1"))
    return _tagged(_BIN32, values.sizes.astype(">u4"))


def _tagged(tag: int, numbers: npt.NDArray[Any]) -> ValueSpans:
    """Return the bytes of each number, preceded by the byte `tag`."""
    pairs = np.empty(len(numbers), [("tag", "u1"), ("number", numbers.dtype)])
    pairs["tag"] = tag
    pairs["number"] = numbers
    return fixed_size(pairs)


def _positions(column: pl.Series, sign: int) -> list[Any]:
    """Return the numbers by which RANGE frames measure distance. `sign` is -1 for a descending order."""
    column = column.cast(pl.Datetime("us")) if column.dtype == pl.Date else column
    numbers = (column.fill_nan(None) if column.dtype.is_float() else column.to_physical()).to_list()
    signed = [None if number is None else sign * number for number in numbers]
    return [str(number) if isinstance(number, int) and abs(number) >> 63 else number for number in signed]
