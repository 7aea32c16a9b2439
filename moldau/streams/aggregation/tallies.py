"""Implements "tallies": aggregates that support retractions and may keep a store entry for each value.

A tally has a small state in its group's row, and a `Multiset` in the store. An update reads only as much of the
multiset as the result needs. The retraction of an unknown value is ignored. These are the states:

    Function                     State
    count                        The number of values.
    sum, mean                    The exact sum, as the list [count, mantissa, exponent, NaN count, +inf count, -inf
                                 count].
    count_distinct               The number of entries in the multiset.
    quantile                     A list of the total count, the entry at the quantile, the count of values before that
                                 entry, and the result.
    min, max, first, top, etc.   Two rankings: the top values that can no longer be retracted, and the top values
                                 overall.
    collect                      No state. The result is read from the multiset.
    reduce                       The encoded result of the user's function.
    all others                   The state that the function's `Summary` class defines.
"""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from decimal import Decimal
from functools import reduce
from heapq import merge
from itertools import chain, groupby
from operator import itemgetter
from typing import Any, NamedTuple, assert_never

import numpy as np
import numpy.typing as npt
import polars as pl

from moldau.streams.aggregation.columns import argument
from moldau.streams.aggregation.elements import (
    ARRIVAL,
    GROUP,
    SIGN,
    Arguments,
    Counts,
    Elements,
    GroupedRows,
    added,
    interpolated,
    key_float,
    value_counts,
)
from moldau.streams.aggregation.summaries import Accumulation, create_summary
from moldau.streams.columnar.batch import ROW, TIME
from moldau.streams.columnar.column_reader import read_column
from moldau.streams.columnar.frames import set_columns
from moldau.streams.columnar.grouping import Groups
from moldau.streams.columnar.records import Numbers
from moldau.streams.columnar.serde import ValueSerde
from moldau.streams.dsl.aggregate_kinds import Algorithm
from moldau.streams.dsl.aggregates import Aggregate
from moldau.streams.dsl.values.field_types import trimmed
from moldau.streams.dsl.values.schema import ValueType
from moldau.streams.state.keyed_store import KeyedStore, prefix_end

# This column has a time for each row. Once the watermark passes that time, the row can no longer be retracted. Null
# means that the row is already final.
FINAL_AT = "\0final_at"
NEVER = 1 << 62

_MANTISSA_BITS = 53


class Multiset(NamedTuple):
    """A sorted multiset in the store, with one entry under `prefix` for each element and its count."""

    store: KeyedStore
    prefix: bytes

    def add(self, counts: Mapping[bytes, int]) -> list[tuple[bytes, int, int]]:
        """Add positive or negative counts. Return each changed element with its old and new count."""
        store, prefix, changed = self.store, self.prefix, []
        keys = [prefix + element for element in counts]
        for (element, count), key, stored in zip(counts.items(), keys, store.get_many(keys), strict=True):
            old = 0 if stored is None else int(stored)
            if (new := max(0, old + count)) != old:
                changed.append((element, old, new))
                if new:
                    store.put(key, b"%d" % new if new > 1 else b"1")  # The shared constant saves memory.
                else:
                    store.delete(key)
        return changed

    def add_new(self, elements: Sequence[bytes]) -> int:
        """Add the elements that are not in the set yet, and return their number."""
        keys = [self.prefix + element for element in elements]
        new = [key for key, stored in zip(keys, self.store.get_many(keys), strict=True) if stored is None]
        for key in new:
            self.store.put(key, b"1")
        return len(new)

    def since(self, element: bytes = b"") -> Iterator[tuple[bytes, int]]:
        """Yield the elements from `element` on with their counts, in ascending order."""
        return self._counts(self.store.range(self.prefix + element, prefix_end(self.prefix)))

    def before(self, element: bytes) -> Iterator[tuple[bytes, int]]:
        """Yield the elements before `element` with their counts, in descending order."""
        return self._counts(self.store.range(self.prefix, self.prefix + element, reverse=True))

    def _counts(self, entries: Iterator[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, int]]:
        size = len(self.prefix)
        return ((key[size:], int(count)) for key, count in entries)


class Tally(ABC):
    """An aggregate function over a keyed store. A group's state starts as None.

    If `has_entries` is true, the method `updated` also writes to the store. It must then not raise an exception.
    """

    has_entries = False

    @abstractmethod
    def changes(self, rows: GroupedRows) -> Mapping[int, Any]:
        """Summarize a batch as one change for each group. The caller passes each change to the method `updated`."""

    @abstractmethod
    def updated(self, state: Any, change: Any, entries: Multiset, /) -> Any:
        """Apply one group's change to its state, and return the new state."""

    @abstractmethod
    def result(self, state: Any, entries: Multiset, /) -> Any:
        """Return the aggregate's value for a group's state."""

    def stored_values(self, _change: Any, /) -> Iterable[bytes]:
        """Return the values that a change would store, so that the caller can check their size."""
        return ()


def create_tally(
    aggregate: Aggregate, value: ValueType, *, takes_retractions: bool = False, has_time: bool = True
) -> Tally:
    """Create the implementation of an aggregate function that keeps its state in a keyed store.

    `value` is the type of the input, and `has_time` says whether the input has event time.
    """
    tiebreak = ARRIVAL if not takes_retractions else (TIME,) if has_time else ()
    match aggregate.traits.algorithm:
        case Algorithm.COUNT:
            return CountTally(aggregate, value)
        case Algorithm.SUM | Algorithm.MEAN:
            return SumTally(aggregate, value)
        case Algorithm.EXTREME | Algorithm.RANKING:
            return RankingTally(Elements(aggregate, value, tiebreak))
        case Algorithm.COLLECT:
            return CollectTally(Elements(aggregate, value, tiebreak))
        case Algorithm.DISTINCT:
            return DistinctTally(aggregate, value, is_counted=takes_retractions)
        case Algorithm.QUANTILE:
            return QuantileTally(aggregate, value)
        case Algorithm.HYPERLOGLOG if takes_retractions:  # This sketch cannot forget a value.
            return DistinctTally(aggregate, value, is_counted=True)
        case Algorithm.HYPERLOGLOG | Algorithm.DDSKETCH:
            return SketchTally(aggregate, value)
        case Algorithm.ACCUMULATOR:
            return AccumulatorTally(aggregate, value)
        case Algorithm.REDUCE:
            return ReduceTally(aggregate, value)
        case unknown:
            assert_never(unknown)


class CountTally(Tally):
    def __init__(self, aggregate: Aggregate, value: ValueType) -> None:
        is_all = aggregate.of is None and aggregate.where is None
        self._of = None if is_all else argument(aggregate, value.schema)

    def changes(self, rows: GroupedRows) -> Mapping[int, int]:
        assert rows.groups is not None
        signs = rows.frame[SIGN].to_numpy() if self._of is None else _signs(rows, read_column(rows.frame, self._of))
        return dict(enumerate(rows.groups.sums(signs).tolist()))

    def updated(self, state: int | None, change: int, _entries: Multiset) -> int:
        return max(0, (state or 0) + change)

    def result(self, state: int | None, _entries: Multiset) -> int:
        return state or 0


class SumTally(Tally):
    """Computes sums and means exactly, so that a retraction leaves no rounding error.

    The sum is kept as an integer times a power of two, which can represent any sum of floats.
    """

    def __init__(self, aggregate: Aggregate, value: ValueType) -> None:
        self._of = argument(aggregate, value.schema)
        self._is_mean = aggregate.traits.algorithm is Algorithm.MEAN
        self._null_if_empty = self._is_mean or aggregate.null_if_empty
        self._kind = Aggregate("sum", aggregate.of).result(value.schema)
        self._family = "float" if self._is_mean else self._kind.family

    def changes(self, rows: GroupedRows) -> Mapping[int, Any]:
        """Return the exact sum of each group as (count, mantissa, exponent, NaN count, +inf count, -inf count)."""
        assert rows.groups is not None
        groups, column = rows.groups, read_column(rows.frame, self._of)
        signs = _signs(rows, column)
        column = column.fill_null(0) if column.null_count() and not column.dtype.is_decimal() else column
        exponents = np.zeros(len(groups.firsts), np.int64)
        special = [exponents] * 3
        if column.dtype.is_float():
            numbers = column.to_numpy()
            if not (is_finite := np.isfinite(numbers)).all():
                special = [groups.sums(signs * test(numbers)) for test in (np.isnan, np.isposinf, np.isneginf)]
            mantissas, exponents = _float_sums(np.where(is_finite, numbers, 0.0) * signs, groups)
        else:
            mantissas = _integer_sums(column, signs, groups)
        parts = (groups.sums(signs), mantissas, exponents, *special)
        return dict(enumerate(zip(*(part.tolist() for part in parts), strict=True)))

    def updated(self, state: Any, change: Any, _entries: Multiset) -> Any:
        """Add a batch's sum to the exact sum. Return the new state, or None if no values remain."""
        count, total, least, nans, infinite, negative = change
        if state is not None:
            count += state[0]
            nans, infinite, negative = nans + state[3], infinite + state[4], negative + state[5]
            if state[2] < least:
                total, least = total << (least - state[2]), state[2]
            total += int(state[1], 16) << (state[2] - least)
        return [count, f"{total:x}", least, nans, infinite, negative] if count > 0 else None

    def result(self, state: Any, _entries: Multiset) -> Any:
        """Convert the exact sum into the sum or mean of the result type."""
        if state is None and self._null_if_empty:
            return None
        count, digits, least, nans, infinite, negative = state or (0, "0", 0, 0, 0, 0)
        total, kind = int(digits, 16), self._kind
        if nans or infinite or negative:
            return math.nan if nans or (infinite and negative) else math.inf if infinite else -math.inf
        if self._family == "int":
            return total
        if self._family != "float":
            number = Decimal(f"{total}E-{kind.scale}")
            return number if kind.is_padded else trimmed(number)
        try:
            return total / ((count if self._is_mean else 1) * 10**kind.scale << -least)
        except OverflowError:
            return math.inf if total > 0 else -math.inf


def _signs(rows: GroupedRows, column: pl.Series) -> Numbers:
    """Return 1 for each insert and -1 for each retraction, but 0 where `column` is null."""
    signs = rows.frame[SIGN].to_numpy()
    return np.where(column.is_null().to_numpy(), 0, signs) if column.null_count() else signs


def _integer_sums(column: pl.Series, signs: Numbers, groups: Groups) -> npt.NDArray[Any]:
    """Return the signed sum of each group's integers or unscaled decimals, as a Python integer.

    The numbers are added in words of 32 bits, so that no sum overflows. Only a number's highest word has a sign.
    """
    if column.dtype.is_decimal():
        array = column.alias("value").to_arrow()
        words = np.frombuffer(array.buffers()[1], np.uint32, 4 * len(array), 16 * array.offset)
    else:
        words = column.cast(pl.Int64).to_numpy().view(np.uint32)
    *lower, highest = words.reshape(len(column), -1).T
    totals = groups.sums(signs * highest.view(np.int32)).astype(object)
    for word in reversed(lower):
        totals = (totals << 32) + groups.sums(signs * word)
    return totals


def _float_sums(numbers: npt.NDArray[np.float64], groups: Groups) -> tuple[npt.NDArray[Any], Numbers]:
    """Return the exact sum of each group's finite numbers, as a Python integer and a binary exponent.

    Each iteration adds the highest remaining bits of all numbers. It takes so few bits that their sum fits in 64 bits.
    """
    exponents, totals = np.zeros(len(groups.firsts), np.int64), np.zeros(len(groups.firsts), object)
    np.minimum.at(exponents, groups.numbers, np.frexp(numbers)[1].astype(np.int64) - _MANTISSA_BITS)
    lowest, bits = int(exponents.min()), 63 - len(numbers).bit_length()
    while largest := float(np.abs(numbers).max()):
        exponent = max(lowest, math.frexp(largest)[1] - bits)
        digits = np.trunc(np.ldexp(numbers, -exponent))
        numbers = numbers - np.ldexp(digits, exponent)
        totals += groups.sums(digits.astype(np.int64)).astype(object) << (exponent - lowest)
    return totals >> (exponents - lowest), exponents


class DistinctTally(Tally):
    """Counts distinct values. With `is_counted`, it also counts each value's occurrences to support retractions.

    Without `is_counted`, a known value causes no write to the store.
    """

    has_entries = True

    def __init__(self, aggregate: Aggregate, value: ValueType, *, is_counted: bool) -> None:
        self._arguments = Arguments(aggregate, value)
        self._is_counted = is_counted

    def changes(self, rows: GroupedRows) -> Mapping[int, Counts]:
        return value_counts(self._arguments, rows, as_floats=False)

    def stored_values(self, change: Counts) -> Iterable[bytes]:
        return change

    def updated(self, state: int | None, change: Counts, entries: Multiset) -> int:
        """Apply added or retracted values to a group, and return its new number of distinct values."""
        if not self._is_counted:
            return (state or 0) + entries.add_new(list(change))
        return (state or 0) + sum(bool(new) - bool(old) for _, old, new in entries.add(change))

    def result(self, state: int | None, _entries: Multiset) -> int:
        return state or 0


class QuantileTally(Tally):
    """Computes an exact quantile.

    The state has a cursor at the current quantile, so that an update reads only the entries near it.
    """

    has_entries = True

    def __init__(self, aggregate: Aggregate, value: ValueType) -> None:
        assert aggregate.q is not None
        self._arguments = Arguments(aggregate, value)
        self._q = aggregate.q

    def changes(self, rows: GroupedRows) -> Mapping[int, Counts]:
        return value_counts(self._arguments, rows, as_floats=True)

    def updated(self, state: Any, change: Counts, entries: Multiset) -> Any:
        """Add values to the multiset, move the cursor to the new quantile, and return the new state."""
        total, cursor, before, _ = state or (0, b"", 0, None)
        for element, old, new in entries.add(change):
            total += new - old
            before += new - old if element < cursor else 0
        place = self._q * (total - 1)
        if total and place < before:
            for cursor, count in entries.before(cursor):  # noqa: B020, B007 - the cursor stays where the loop ends
                if (before := before - count) <= place:
                    break
        following = entries.since(cursor)
        for low, count in following:
            if before + count > place:
                high = low if before + count > math.ceil(place) else next(following)[0]
                return [total, low, before, interpolated(key_float(low), key_float(high), place % 1)]
            before += count
        return None

    def result(self, state: Any, _entries: Multiset) -> Any:
        return None if state is None else state[-1]


class CollectTally(Tally):
    has_entries = True

    def __init__(self, elements: Elements) -> None:
        self._elements = elements

    def changes(self, rows: GroupedRows) -> Mapping[int, Counts]:
        return self._elements.counts(rows, best_only=False)

    def stored_values(self, change: Counts) -> Iterable[bytes]:
        return change

    def updated(self, _state: None, change: Counts, entries: Multiset) -> None:
        entries.add(change)

    def result(self, _state: None, entries: Multiset) -> Any:
        return self._elements.result(dict(entries.since()))


class RankingTally(Tally):
    """Computes min, max, first, last, top and bottom.

    The multiset holds all elements that can still be retracted. An element that can no longer be retracted is *final*.
    Only the top-ranked final elements are kept.
    """

    has_entries = True

    def __init__(self, elements: Elements) -> None:
        self._elements = elements

    def changes(self, rows: GroupedRows) -> Mapping[int, dict[int | None, Counts]]:
        """Count a batch's elements, and return {group number: {watermark: counts}}.

        The watermark is the time after which the elements can no longer be retracted. It is None for elements that are
        already final.
        """
        frame = rows.frame
        changes: dict[int, dict[int | None, Counts]] = defaultdict(dict)
        if finals := frame[FINAL_AT].null_count():
            final = GroupedRows(frame.filter(frame[FINAL_AT].is_null()), rows.batch)
            for group, counts in self._elements.counts(final, best_only=True).items():
                changes[group][None] = counts
        if finals < frame.height:
            frame = frame.drop_nulls(FINAL_AT) if finals else frame
            times, places = np.unique(frame[FINAL_AT].to_numpy(), return_inverse=True)
            numbers = pl.Series(GROUP, frame[GROUP].to_numpy().astype(np.int64) * len(times) + places)
            split = GroupedRows(set_columns(frame, [numbers]), rows.batch)
            for number, counts in self._elements.counts(split, best_only=False).items():
                changes[number // len(times)][int(times[number % len(times)])] = counts
        return changes

    def stored_values(self, change: Mapping[int | None, Counts]) -> Iterable[bytes]:
        return chain.from_iterable(change.values())

    def updated(self, state: Any, change: Mapping[int | None, Counts], entries: Multiset) -> Any:
        """Apply a change, and return the new state.

        The state has two rankings: the top elements that can no longer be retracted, and the top elements overall. The
        multiset is scanned only if a top element was retracted.
        """
        final, best = state or ({}, {})
        gained: list[Counts] = [best]
        has_lost = False
        for time, counts in change.items():
            if time is None:
                final = self._elements.best(added([final, counts]))
                gained.append(counts)
                continue
            changed = entries.add(counts)
            has_lost = has_lost or any(new < old and element in best for element, old, new in changed)
            gained.append({element: new - old for element, old, new in changed})
        if has_lost:
            return [final, self._elements.best(_combined(merge(final.items(), entries.since())))]
        return [final, self._elements.best(pair for pair in added(gained) if pair[1] > 0)]

    def finalized(self, state: Any, taken: Counts, entries: Multiset) -> Any:
        """Move elements that can no longer be retracted from the multiset into the state.

        `taken` has a negative count for each such element.
        """
        final, best = state or ({}, {})
        moved = {element: old - new for element, old, new in entries.add(taken)}
        return [self._elements.best(added([final, moved])), best]

    def result(self, state: Any, _entries: Multiset) -> Any:
        return self._elements.result({} if state is None else state[1])


def _combined(ordered: Iterator[tuple[bytes, int]]) -> Iterator[tuple[bytes, int]]:
    """Add up the counts of adjacent equal elements."""
    return ((element, sum(count for _, count in same)) for element, same in groupby(ordered, itemgetter(0)))


class SketchTally(Tally):
    def __init__(self, aggregate: Aggregate, value: ValueType) -> None:
        self._summary = create_summary(aggregate, value)

    def changes(self, rows: GroupedRows) -> Mapping[int, bytes]:
        return self._summary.partial(rows)

    def updated(self, state: bytes | None, change: bytes, _entries: Multiset) -> bytes:
        return change if state is None else self._summary.merge([state, change])

    def result(self, state: bytes | None, _entries: Multiset) -> Any:
        return self._summary.result(state)


class ReduceTally(Tally):
    """Applies a user's reduce function. It does not support retractions."""

    def __init__(self, aggregate: Aggregate, value: ValueType) -> None:
        assert aggregate.function is not None
        self._function = aggregate.function
        self._serde = ValueSerde(value)

    def changes(self, rows: GroupedRows) -> Mapping[int, list[bytes]]:
        """Return each group's values in encoded form.

        Windows can share a value, so the user's function must not be able to mutate the original.
        """
        values = defaultdict(list)
        for group, row in rows.frame.select(GROUP, ROW).iter_rows():
            values[group].append(self._serde.encode(rows.batch.rows[row]))
        return values

    def updated(self, state: bytes | None, change: list[bytes], _entries: Multiset) -> bytes:
        """Fold new values into a group's state with the user's `reduce` function, and return the new state."""
        values = self._serde.decode(change if state is None else [state, *change])
        state = self._serde.encode(reduce(self._function, values))
        self._serde.decode([state])  # Decoding raises if the result has the wrong type.
        return state

    def result(self, state: bytes, _entries: Multiset) -> Any:
        return self._serde.decode([state])[0]


class AccumulatorTally(Tally):
    def __init__(self, aggregate: Aggregate, value: ValueType) -> None:
        self._accumulation = Accumulation(aggregate, value)

    def changes(self, rows: GroupedRows) -> Mapping[int, Any]:
        return self._accumulation.changes(rows)

    def updated(self, state: bytes | None, change: Any, _entries: Multiset) -> bytes:
        return self._accumulation.applied(state, change)

    def result(self, state: bytes | None, _entries: Multiset) -> Any:
        return self._accumulation.result(state)
