"""Encodes the values of aggregates such as `top` as byte strings ("elements").

When elements are sorted, the best-ranked value comes first. An element has this layout:

    element     rank, tiebreak, payload, the size of the rank (4 bytes)
    rank        the sort keys of `by`; inverted if the highest is the best
    tiebreak    the sort keys of timestamp, partition and offset; any that could differ in a retraction is omitted
    payload     the value, as JSON

Polars first selects the values of a batch that could enter the result, so that fewer values are encoded.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import islice
from operator import add
from typing import Any, NamedTuple

import msgspec
import numpy as np
import numpy.typing as npt
import polars as pl

from moldau.core.base.decoding import described
from moldau.streams.columnar.batch import ROW, TIME, ColumnBatch
from moldau.streams.columnar.binary import column_of, fixed_size, spans_of, zipped
from moldau.streams.columnar.column_reader import ColumnReader, read_column
from moldau.streams.columnar.frames import QUERY_ROWS, set_columns, take_rows
from moldau.streams.columnar.grouping import Groups, sort_order
from moldau.streams.columnar.model_hooks import read_internal, write_internal
from moldau.streams.columnar.polars_expressions import to_polars
from moldau.streams.columnar.serde import ValueSerde, to_json
from moldau.streams.dsl.aggregate_kinds import Algorithm, Takes
from moldau.streams.dsl.aggregates import Aggregate
from moldau.streams.dsl.values.expressions import FieldExpr
from moldau.streams.dsl.values.field_types import field_type
from moldau.streams.dsl.values.schema import ValueType
from moldau.streams.state.keyed_store import key_prefix, prefix_end

GROUP = "\0group_number"
SIGN = "\0sign"
PARTITION = "\0partition"
OFFSET = "\0offset"
ARRIVAL = (TIME, PARTITION, OFFSET)

_ARGUMENT = "\0argument"
_SCALARS = ("decimal", "date", "datetime", "uuid")
_WORST_FLOAT = b"\xff" * 8
_INVERTED = bytes(range(255, -1, -1))
_TOP_BIT = np.uint64(1 << 63)

Counts = dict[bytes, int]


class GroupedRows(NamedTuple):
    """The records of a batch, numbered by group, as input for aggregate functions.

    `frame` has the fields that the aggregates read, and these columns: GROUP (the group number), SIGN (1, or -1 for a
    retraction), ROW (the index in `batch`), and the ARRIVAL columns (timestamp, partition and offset).
    """

    frame: pl.DataFrame
    batch: ColumnBatch
    groups: Groups | None = None  # the groups of `frame`, if already computed
    signs: npt.NDArray[np.int64] | None = None  # given with `groups`; counts and sums read it instead of SIGN


def tiebreak_columns(*, takes_retractions: bool, has_time: bool) -> tuple[str, ...]:
    """Return the columns that order rows with equal sort keys.

    A retraction has another offset than its row, so rows that can be retracted are not ordered by arrival.
    """
    if not takes_retractions:
        return ARRIVAL
    return (TIME,) if has_time else ()


def sort_keys(column: pl.Series, *, descending: bool = False) -> list[bytes]:
    """Encode a column without nulls as bytes that sort like its values. No key is a prefix of a different key."""
    if (words := sort_words(column, descending=descending)) is not None:
        return words.view("V8").tolist()  # type: ignore[no-any-return]
    if column.dtype.is_decimal():
        keys = [(unscaled + (1 << 127)).to_bytes(16) for unscaled in column.to_physical().to_list()]
    else:
        keys = list(map(key_prefix, column.cast(pl.Binary).to_list()))
    return [key.translate(_INVERTED) for key in keys] if descending else keys


def sort_words(column: pl.Series, *, descending: bool) -> npt.NDArray[Any] | None:
    """Return the `sort_keys` as big-endian integers, or None if the keys of this type do not have eight bytes."""
    dtype = column.dtype
    if isinstance(dtype, pl.String | pl.Binary | pl.Decimal):
        return None
    if dtype.is_float():
        numbers = column.to_numpy() + 0.0  # turns -0.0 into 0.0
        bits = np.where(np.isnan(numbers), np.nan, numbers).view(np.uint64)
        bits = np.where(bits & _TOP_BIT, ~bits, bits | _TOP_BIT)
    else:
        integers = column if dtype == pl.Int64 else column.to_physical().cast(pl.Int64)
        bits = integers.to_numpy().view(np.uint64) ^ _TOP_BIT
    return (~bits if descending else bits).astype(">u8")


def joined(parts: Sequence[list[bytes]], size: int) -> list[bytes]:
    """Concatenate columns of bytes row by row. Without columns, return `size` empty values."""
    if len(parts) == 2:
        return list(map(add, *parts))
    if len(parts) > 2:
        return list(map(b"".join, zip(*parts, strict=True)))
    return parts[0] if parts else [b""] * size


def with_nans_last(keys: list[bytes], floats: pl.Series) -> list[bytes]:
    """Return the sort keys with the key of each NaN replaced by the highest possible key."""
    return [_WORST_FLOAT if is_nan else key for key, is_nan in zip(keys, floats.is_nan().to_list(), strict=True)]


def key_float(key: bytes) -> float:
    """Decode a float from its sort key."""
    bits = np.uint64(int.from_bytes(key[:8]))
    return float((bits ^ _TOP_BIT if bits & _TOP_BIT else ~bits).view(np.float64))


def counts_by_group(groups: Iterable[int], elements: Iterable[Any], signs: Iterable[int]) -> dict[int, dict[Any, int]]:
    """Return the sum of the signs (1 or -1) of each element, by group. A sum may be 0."""
    by_group: dict[int, dict[Any, int]] = defaultdict(dict)
    for group, element, sign in zip(groups, elements, signs, strict=True):
        counts = by_group[group]
        counts[element] = counts.get(element, 0) + sign
    return by_group


def _integer_counts(
    frame: pl.DataFrame, encode: Callable[[pl.Series], list[bytes]], *, descending: bool = False
) -> dict[int, Counts]:
    """Return the net count of each Int64 argument, by group and by its encoded form. Omit counts of zero.

    A group's values are in order, because the store indexes sorted keys much faster.
    """
    groups = frame[GROUP].to_numpy().astype(np.int64)
    values = frame[_ARGUMENT].to_numpy()
    order = sort_order(groups, ~values if descending else values)
    starts = np.flatnonzero(np.append(True, np.diff(groups[order]) | np.diff(values[order])))
    counts = np.add.reduceat(frame[SIGN].to_numpy()[order], starts)
    rows = order[starts[counts != 0]]
    if not len(rows):
        return {}
    pairs = zip(encode(pl.Series(values[rows])), counts[counts != 0].tolist(), strict=True)
    numbers, sizes = np.unique(groups[rows], return_counts=True)
    return {group: dict(islice(pairs, size)) for group, size in zip(numbers.tolist(), sizes.tolist(), strict=True)}


def added(all_counts: Sequence[dict[Any, int]]) -> list[tuple[Any, int]]:
    """Add up the counts of each element, and return the totals sorted by element."""
    total = dict(all_counts[0])
    for counts in all_counts[1:]:
        for element, count in counts.items():
            total[element] = total.get(element, 0) + count
    return sorted(total.items())


class Arguments:
    """Selects the records that an aggregate takes, and reads their values."""

    def __init__(self, aggregate: Aggregate, value: ValueType) -> None:
        """Prepare to select the records that an aggregate function takes, and to read its argument from them."""
        self.annotation = aggregate.value_annotation(value)
        self._value = value
        self._where = None if aggregate.where is None else to_polars(aggregate.where, value.schema)
        self._is_whole = aggregate.of is None
        self._from_columns = not aggregate.needs_rows(value)
        self._field = aggregate.of.name if isinstance(aggregate.of, FieldExpr) and not self._from_columns else None
        self._of = None if aggregate.of is None or self._field else to_polars(aggregate.of, value.schema)
        self._kind = field_type(self.annotation)
        self._takes_nan = aggregate.traits.takes is not Takes.NUMBERS or aggregate.nan_is_largest

    def selected(self, rows: GroupedRows) -> pl.DataFrame:
        """Return the rows to aggregate. Each has passed the aggregate's filter and has a usable value."""
        frame = rows.frame if self._where is None else rows.frame.filter(self._where)
        if self._field is not None:
            return frame.filter(
                pl.Series([value is not None for value in self.values(frame, rows.batch)], dtype=pl.Boolean)
            )
        if self._of is None:
            return frame
        frame = set_columns(frame, [read_column(frame, self._of).alias(_ARGUMENT)])
        column = frame[_ARGUMENT]
        if column.dtype.is_float() and not self._takes_nan:
            return frame.filter(column.is_not_nan())
        return frame.drop_nulls(_ARGUMENT) if column.null_count() else frame

    @staticmethod
    def column(selected: pl.DataFrame) -> pl.Series:
        """Return the aggregate's input values from a frame that `selected` returned."""
        return selected[_ARGUMENT]

    def are_integers(self, selected: pl.DataFrame) -> bool:
        """Return whether the input values are plain integers of 64 bits."""
        return self._kind.family == "int" and selected[_ARGUMENT].dtype == pl.Int64

    def netted(self, rows: GroupedRows, *by: str) -> pl.DataFrame:
        """Return one row per group and value, with its inserts minus its retractions. Omit rows where this is zero."""
        return _netted(self.selected(rows), *by)

    def values(self, selected: pl.DataFrame, batch: ColumnBatch) -> list[Any]:
        """Return the aggregate's input value for each selected row, as a Python object."""
        if self._of is not None:
            return self._kind.from_cells(selected[_ARGUMENT].to_list())
        if self._from_columns:
            return self._value.from_columns(selected)
        records = batch.having(selected[ROW].to_frame()).selected()
        if self._field is None:
            return records
        return list(self._value.field_values(self._field, records))

    def codec(self) -> tuple[Callable[[Any], bytes], Callable[[list[bytes]], list[Any]]]:
        """Return a function that encodes one value and a function that decodes a list of values."""
        if self._is_whole:
            serde = ValueSerde(self._value)
            return serde.encode, serde.decode
        decode = json_decoder(self.annotation)
        # `to_json` searches each text for NaN, which takes longer than the encoding.
        is_simple = self._of is not None and self._kind.family in ("int", "str", "bool", *_SCALARS)
        encode = msgspec.json.Encoder().encode if is_simple else partial(to_json, hook=write_internal)
        return encode, lambda payloads: list(map(decode, payloads))


def _netted(selected: pl.DataFrame, *by: str) -> pl.DataFrame:
    return selected.group_by(GROUP, _ARGUMENT, *by).agg(pl.sum(SIGN)).filter(pl.col(SIGN) != 0)


def canonical_json(value: Any) -> bytes:
    """Encode a value as deterministic JSON. Sets are sorted, because their order differs between processes."""
    return to_json(msgspec.to_builtins(value, order="deterministic", enc_hook=write_internal))


def has_canonical_json(value: ValueType) -> bool:
    """Return whether `ValueSerde` writes the values of a type exactly as the slower `canonical_json` does."""
    are_scalars = all(kind.is_exact or kind.family in _SCALARS for kind in value.schema.values())
    return value.is_struct and not value.union and are_scalars


def json_decoder(annotation: Any) -> Callable[[bytes], Any]:
    """Return a decoder for the output of `to_json`, which writes NaN and the infinities as strings."""
    return msgspec.json.Decoder(described(annotation), strict=False, dec_hook=read_internal).decode


class Elements:
    """Encodes, ranks and decodes the values of first, last, top, bottom, collect, min and max.

    Values of equal rank are ordered by the columns in `tiebreak`: by default, timestamp, partition and offset. A
    retraction must have the same values in these columns as the record that it retracts.
    """

    def __init__(self, aggregate: Aggregate, value: ValueType, tiebreak: Sequence[str] = ARRIVAL) -> None:
        """Prepare to encode and rank the values of an aggregate such as `first`, `top` or `collect`.

        Values of equal rank are ordered by the columns in `tiebreak`.
        """
        traits = aggregate.traits
        self._aggregate = aggregate
        self._arguments = Arguments(aggregate, value)
        self._encode, self._decode = self._arguments.codec()
        self._descending = traits.is_descending
        self._is_extreme = traits.algorithm is Algorithm.EXTREME
        self._size = None if traits.algorithm is Algorithm.COLLECT else aggregate.n or 1
        by = aggregate.by or ([aggregate.of] if self._is_extreme and aggregate.of is not None else [])
        self._by = {f"\0rank{at}": expr for at, expr in enumerate(by)}
        self._ranks = ColumnReader(self._by, value.schema)
        # The sort key may be the value itself, as in `max`. Values that tie are then identical, so they need only a
        # count and no tiebreak.
        self._is_own_rank = bool(by) and list(map(repr, by)) == [repr(aggregate.of)]
        self._is_own_rank &= not aggregate.needs_rows(value)
        if (
            aggregate.needs_rows(value)
            and (aggregate.distinct or tiebreak != ARRIVAL)
            and not has_canonical_json(value)
        ):
            self._encode = canonical_json
        self._tiebreak = [] if self._is_own_rank or aggregate.distinct else list(tiebreak)

    def counts(self, rows: GroupedRows, *, best_only: bool) -> dict[int, Counts]:
        """Encode the rows as sortable byte strings (elements), and count each element by group.

        With `best_only`, elements that rank too low to enter the result may be omitted.
        """
        frame = self._arguments.selected(rows)
        if self._by:
            frame = frame.hstack(self._ranks(frame))
            if any(frame[name].null_count() for name in self._by):
                frame = frame.drop_nulls(list(self._by))
            floats = [name for name in self._by if frame[name].dtype.is_float()]
            if floats and not self._is_extreme:
                frame = frame.filter(pl.col(name).is_not_nan() for name in floats)
        if best_only and self._size is not None:
            frame = self._candidates(frame, self._size, rows.groups if frame.height == rows.frame.height else None)
        if self._is_own_rank and frame.height >= QUERY_ROWS:
            if self._arguments.are_integers(frame):
                return _integer_counts(frame, self._integer_elements, descending=self._descending)
            # Keep 0.0 and -0.0 in separate groups. Otherwise polars would use whichever comes first, and a later
            # retraction could be encoded differently.
            signs = [(1 / pl.col(_ARGUMENT) < 0).alias("\0negative")] if frame.schema[_ARGUMENT].is_float() else []
            frame = frame.group_by(GROUP, _ARGUMENT, *self._by, *signs).agg(pl.sum(SIGN))
            # The store indexes sorted keys much faster.
            frame = frame.filter(frame[SIGN] != 0).sort(GROUP, *self._by, descending=self._descending)
        return counts_by_group(frame[GROUP].to_list(), self._elements(frame, rows.batch), frame[SIGN].to_list())

    def _candidates(self, frame: pl.DataFrame, size: int, groups: Groups | None) -> pl.DataFrame:
        """Return the rows that could be among the best `size` of their group, judging by the first sort column."""
        column = frame[next(iter(self._by), TIME)]
        if size == 1 and groups is not None and column.dtype == pl.Int64:
            return take_rows(frame, groups.rows_with_extreme(column.to_numpy(), is_max=self._descending))
        lead = pl.col(column.name).to_physical()
        if size == 1 and not self._aggregate.nan_is_largest:
            return frame.filter(lead == (lead.max() if self._descending else lead.min()).over(GROUP))
        return frame.filter(lead.rank("min", descending=self._descending).over(GROUP) <= size)

    def _elements(self, frame: pl.DataFrame, batch: ColumnBatch) -> list[bytes]:
        """Encode each row as sortable bytes: its sort key, a tiebreaker, its value and the length of the sort key."""
        keys = [sort_keys(frame[name], descending=self._descending) for name in self._by]
        ranks = joined(keys, frame.height)
        avoids_nan = self._is_extreme and not self._aggregate.nan_is_largest
        if avoids_nan and frame[_ARGUMENT].dtype.is_float():
            # As in polars, NaN is the result only if there is no other value.
            ranks = with_nans_last(ranks, frame[_ARGUMENT])
        latest_first = self._descending and self._aggregate.traits.ranks_by_time
        ties = [sort_keys(frame[name], descending=latest_first) for name in self._tiebreak]
        payloads = map(self._encode, self._arguments.values(frame, batch))
        lengths = list(map(len, ranks))
        sizes = map({length: length.to_bytes(4) for length in set(lengths)}.__getitem__, lengths)
        return list(map(b"".join, zip(ranks, *ties, payloads, sizes, strict=True)))

    def _integer_elements(self, column: pl.Series) -> list[bytes]:
        """Do the same as `_elements` for integers that are their own rank."""
        ranks = sort_words(column, descending=self._descending)
        assert ranks is not None
        payloads = spans_of(column.cast(pl.String).cast(pl.Binary))
        sizes = np.full(len(column), ranks.itemsize, ">u4")
        return column_of(zipped(fixed_size(ranks), payloads, fixed_size(sizes))).to_list()

    def best(self, ordered: Iterable[tuple[bytes, int]]) -> Counts:
        """Return the elements that form the result, given all elements and their counts, best first."""
        if self._size is None:
            return dict(ordered)
        best = {}
        left = self._size
        rank = b""
        for element, count in ordered:
            if left <= 0 and not element.startswith(rank):
                break
            best[element] = count if self._aggregate.ties else min(count, left)
            left -= count
            if left <= 0:
                if not self._aggregate.ties:
                    break
                rank = element[: int.from_bytes(element[-4:])]
        return best

    def bound(self, best: Counts) -> bytes | None:
        """Return the bytes before which a new element must sort to change `best`, or None if any element may."""
        if self._size is None or sum(best.values()) < self._size:
            return None
        last = next(reversed(best))
        return prefix_end(last[: int.from_bytes(last[-4:])]) if self._aggregate.ties else last

    def result(self, best: Counts) -> Any:
        """Decode the best elements into the aggregate's result, which is a single value or a list."""
        start = 8 * len(self._tiebreak)
        once = self._aggregate.distinct
        payloads = [
            element[int.from_bytes(element[-4:]) + start : -4]
            for element, count in best.items()
            for _ in range(1 if once else count)
        ]
        values = self._decode(payloads)
        if self._is_extreme and values and isinstance(values[0], float):
            return values[0] + 0.0  # Adding 0.0 turns -0.0 into 0.0.
        if self._aggregate.n is None and self._size is not None:
            return values[0] if values else None
        return values


def value_counts(arguments: Arguments, rows: GroupedRows, *, as_floats: bool) -> dict[int, Counts]:
    """Return the net count of each value, by group and by the value's sort key.

    `as_floats` converts the values to floats first. It is set for `quantile`, but not for `count_distinct`.
    """
    frame = arguments.selected(rows)
    if frame.height >= QUERY_ROWS:
        if not as_floats and arguments.are_integers(frame):
            return _integer_counts(frame, sort_keys)
        frame = _netted(frame)
    column = arguments.column(frame)
    keys = sort_keys(column.cast(pl.Float64) if as_floats else column)
    by_group = counts_by_group(frame[GROUP].to_list(), keys, frame[SIGN].to_list())
    return {group: counts for group, counts in by_group.items() if any(counts.values())}


def interpolated(low: float, high: float, fraction: float) -> float:
    return low if low == high or not fraction else low * (1 - fraction) + high * fraction
