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
from typing import Any, assert_never

import numpy as np
import numpy.typing as npt
import polars as pl

from moldau.streams.aggregation.columns import argument
from moldau.streams.aggregation.elements import (
    GROUP,
    SIGN,
    Arguments,
    Counts,
    Elements,
    GroupedRows,
    added,
    interpolated,
    key_float,
    tiebreak_columns,
    value_counts,
)
from moldau.streams.aggregation.multisets import Multiset, add_counts
from moldau.streams.aggregation.summaries import Accumulation, create_summary
from moldau.streams.columnar.batch import ROW
from moldau.streams.columnar.column_reader import read_column
from moldau.streams.columnar.frames import set_columns
from moldau.streams.columnar.grouping import Groups
from moldau.streams.columnar.records import Numbers
from moldau.streams.columnar.serde import ValueSerde
from moldau.streams.dsl.aggregate_kinds import Algorithm
from moldau.streams.dsl.aggregates import Aggregate
from moldau.streams.dsl.values.field_types import trimmed
from moldau.streams.dsl.values.schema import ValueType

# This column has a time for each row. Once the watermark passes that time, the row can no longer be retracted. Null
# means that the row is already final.
FINAL_AT = "\0final_at"
NEVER = 1 << 62

_MANTISSA_BITS = 53

TimedCounts = dict[int | None, Counts]  # the counts of elements, by their value of FINAL_AT


class Tally(ABC):
    """An aggregate function over a keyed store. A group's state starts as None."""

    @abstractmethod
    def changes(self, rows: GroupedRows) -> Mapping[int, Any]:
        """Summarize a batch as one change for each group. The caller passes the changes to the method `updated`."""

    @abstractmethod
    def result(self, state: Any, entries: Multiset, /) -> Any:
        """Return the aggregate's value for a group's state."""


class RowTally(Tally):
    """A tally whose whole state is in its group's row."""

    @abstractmethod
    def updated(self, state: Any, change: Any, /) -> Any:
        """Apply one group's change to its state, and return the new state."""


class MultisetTally(Tally):
    """A tally that also has a store entry for each value."""

    @abstractmethod
    def updated(self, states: Sequence[Any], changes: Sequence[Any], multisets: Sequence[Multiset], /) -> Sequence[Any]:
        """Apply a change to each of several different groups, and return their new states.

        This writes to the store, so it must not raise an exception.
        """

    def stored_values(self, changes: Iterable[Any], /) -> Iterable[bytes]:
        """Return the values that the changes would store, so that the caller can check their size."""
        return chain.from_iterable(changes)


def create_tally(
    aggregate: Aggregate, value: ValueType, *, takes_retractions: bool = False, has_time: bool = True
) -> Tally:
    """Create the implementation of an aggregate function that keeps its state in a keyed store.

    `value` is the type of the input, and `has_time` says whether the input has event time.
    """
    tiebreak = tiebreak_columns(takes_retractions=takes_retractions, has_time=has_time)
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


class CountTally(RowTally):
    def __init__(self, aggregate: Aggregate, value: ValueType) -> None:
        is_all = aggregate.of is None and aggregate.where is None
        self._of = None if is_all else argument(aggregate, value.schema)

    def changes(self, rows: GroupedRows) -> Mapping[int, int]:
        assert rows.groups is not None
        signs = _signs(rows, None if self._of is None else read_column(rows.frame, self._of))
        return dict(enumerate(rows.groups.sums(signs).tolist()))

    def updated(self, state: int | None, change: int) -> int:
        return max(0, (state or 0) + change)

    def result(self, state: int | None, _entries: Multiset) -> int:
        return state or 0


class SumTally(RowTally):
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
        groups = rows.groups
        column = read_column(rows.frame, self._of)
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

    def updated(self, state: Any, change: Any) -> Any:
        """Add a batch's sum to the exact sum. Return the new state, or None if no values remain."""
        count, total, least, nans, infinite, negative = change
        if state is not None:
            count += state[0]
            nans = nans + state[3]
            infinite = infinite + state[4]
            negative = negative + state[5]
            if state[2] < least:
                total = total << (least - state[2])
                least = state[2]
            total += int(state[1], 16) << (state[2] - least)
        return [count, f"{total:x}", least, nans, infinite, negative] if count > 0 else None

    def result(self, state: Any, _entries: Multiset) -> Any:
        """Convert the exact sum into the sum or mean of the result type."""
        if state is None and self._null_if_empty:
            return None
        count, digits, least, nans, infinite, negative = state or (0, "0", 0, 0, 0, 0)
        total = int(digits, 16)
        kind = self._kind
        if nans or (infinite and negative):
            return math.nan
        if infinite or negative:
            return math.inf if infinite else -math.inf
        if self._family == "int":
            return total
        if self._family != "float":
            number = Decimal(f"{total}E-{kind.scale}")
            return number if kind.is_padded else trimmed(number)
        try:
            return total / ((count if self._is_mean else 1) * 10**kind.scale << -least)
        except OverflowError:
            return math.inf if total > 0 else -math.inf


def _signs(rows: GroupedRows, column: pl.Series | None) -> Numbers:
    """Return 1 for each insert and -1 for each retraction, but 0 where `column` is null."""
    signs = rows.frame[SIGN].to_numpy() if rows.signs is None else rows.signs
    return np.where(column.is_null().to_numpy(), 0, signs) if column is not None and column.null_count() else signs


def _integer_sums(column: pl.Series, signs: Numbers, groups: Groups) -> npt.NDArray[Any]:
    """Return the signed sum of each group's integers or unscaled decimals.

    Large numbers are added in words of 32 bits, so that no sum overflows. Only a number's highest word has a sign.
    """
    if column.dtype.is_decimal():
        array = column.alias("value").to_arrow()
        words = np.frombuffer(array.buffers()[1], np.uint32, 4 * len(array), 16 * array.offset)
    else:
        numbers = column.cast(pl.Int64).to_numpy()
        if max(numbers.item(numbers.argmax()), -numbers.item(numbers.argmin())) * len(numbers) < 1 << 63:
            return groups.sums(signs * numbers)
        words = numbers.view(np.uint32)
    *lower, highest = words.reshape(len(column), -1).T
    totals = groups.sums(signs * highest.view(np.int32)).astype(object)
    for word in reversed(lower):
        totals = (totals << 32) + groups.sums(signs * word)
    return totals


def _float_sums(numbers: npt.NDArray[np.float64], groups: Groups) -> tuple[npt.NDArray[Any], Numbers]:
    """Return the exact sum of each group's finite numbers, as a Python integer and a binary exponent.

    Each iteration adds the highest remaining bits of all numbers. It takes so few bits that their sum fits in 64 bits.
    """
    exponents = np.zeros(len(groups.firsts), np.int64)
    totals = np.zeros(len(groups.firsts), object)
    np.minimum.at(exponents, groups.numbers, np.frexp(numbers)[1].astype(np.int64) - _MANTISSA_BITS)
    lowest = int(exponents.min())
    bits = 63 - len(numbers).bit_length()
    while largest := float(np.abs(numbers).max()):
        exponent = max(lowest, math.frexp(largest)[1] - bits)
        digits = np.trunc(np.ldexp(numbers, -exponent))
        numbers = numbers - np.ldexp(digits, exponent)
        totals += groups.sums(digits.astype(np.int64)).astype(object) << (exponent - lowest)
    return totals >> (exponents - lowest), exponents


class DistinctTally(MultisetTally):
    """Counts distinct values. With `is_counted`, it also counts each value's occurrences to support retractions.

    Without `is_counted`, a known value causes no write to the store.
    """

    def __init__(self, aggregate: Aggregate, value: ValueType, *, is_counted: bool) -> None:
        self._arguments = Arguments(aggregate, value)
        self._is_counted = is_counted

    def changes(self, rows: GroupedRows) -> Mapping[int, Counts]:
        return value_counts(self._arguments, rows, as_floats=False)

    def updated(self, states: Sequence[Any], changes: Sequence[Counts], multisets: Sequence[Multiset]) -> Sequence[Any]:
        growths = add_counts(multisets, changes, is_counted=self._is_counted).growths
        return [(state or 0) + growth for state, growth in zip(states, growths, strict=True)]

    def result(self, state: int | None, _entries: Multiset) -> int:
        return state or 0


class QuantileTally(MultisetTally):
    """Computes an exact quantile.

    The state has a cursor at the current quantile, so that an update reads only the entries near it.
    """

    def __init__(self, aggregate: Aggregate, value: ValueType) -> None:
        assert aggregate.q is not None
        self._arguments = Arguments(aggregate, value)
        self._q = aggregate.q

    def changes(self, rows: GroupedRows) -> Mapping[int, Counts]:
        return value_counts(self._arguments, rows, as_floats=True)

    def updated(self, states: Sequence[Any], changes: Sequence[Counts], multisets: Sequence[Multiset]) -> Sequence[Any]:
        return list(map(self._moved, states, add_counts(multisets, changes).counts, multisets))

    def _moved(self, state: Any, applied: Counts, entries: Multiset) -> Any:
        """Move the cursor to the quantile of a multiset that has just changed, and return the new state."""
        total, cursor, before, _ = state or (0, b"", 0, None)
        total += sum(applied.values())
        before += sum(count for element, count in applied.items() if element < cursor)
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


class CollectTally(MultisetTally):
    def __init__(self, elements: Elements) -> None:
        self._elements = elements

    def changes(self, rows: GroupedRows) -> Mapping[int, Counts]:
        return self._elements.counts(rows, best_only=False)

    def updated(self, states: Sequence[Any], changes: Sequence[Counts], multisets: Sequence[Multiset]) -> Sequence[Any]:
        add_counts(multisets, changes)
        return states

    def result(self, _state: None, entries: Multiset) -> Any:
        return self._elements.result(dict(entries.since()))


class RankingTally(MultisetTally):
    """Computes min, max, first, last, top and bottom.

    The multiset holds all elements that can still be retracted. An element that can no longer be retracted is *final*.
    Only the top-ranked final elements are kept. A multiset is scanned only to fill the gap that a retraction
    leaves among the top elements.
    """

    def __init__(self, elements: Elements) -> None:
        self._elements = elements

    def changes(self, rows: GroupedRows) -> Mapping[int, TimedCounts]:
        """Count a batch's elements, and return {group number: {watermark: counts}}.

        The watermark is the time after which the elements can no longer be retracted. It is None for elements that are
        already final.
        """
        frame = rows.frame
        if frame[FINAL_AT].min() == NEVER and not frame[FINAL_AT].null_count():
            return {group: {NEVER: counts} for group, counts in self._elements.counts(rows, best_only=False).items()}
        changes: dict[int, TimedCounts] = defaultdict(dict)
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

    def stored_values(self, changes: Iterable[TimedCounts]) -> Iterable[bytes]:
        return chain.from_iterable(chain.from_iterable(map(dict.values, changes)))

    def updated(
        self, states: Sequence[Any], changes: Sequence[TimedCounts], multisets: Sequence[Multiset]
    ) -> Sequence[Any]:
        """Apply the changes, and return the new states.

        A state has two rankings: the top elements that can no longer be retracted, and the top elements overall.
        """
        states = [state or [{}, {}] for state in states]
        # A group can get the same element with several watermarks, so each round has only one of them per group.
        rounds: dict[int, dict[int, Counts]] = defaultdict(dict)
        for at, change in enumerate(changes):
            for number, (time, counts) in enumerate(change.items()):
                if time is None:
                    states[at] = [self._changed(ranking, counts) for ranking in states[at]]
                else:
                    rounds[number][at] = counts
        outdated = set()
        for _, by_place in sorted(rounds.items()):
            applied = add_counts([multisets[at] for at in by_place], list(by_place.values()))
            for at, counts in zip(by_place, applied.counts, strict=True):
                final, best = states[at]
                if (ranking := self._changed(best, counts)) is None:
                    outdated.add(at)
                else:
                    states[at] = [final, ranking]
        for at in outdated:
            final = states[at][0]
            ordered = multisets[at].since()
            states[at] = [final, self._elements.best(_combined(merge(final.items(), ordered)) if final else ordered)]
        return states

    def _changed(self, best: Counts, counts: Counts) -> Counts | None:
        """Return the top elements after a change, or None if retractions have left a gap that needs a scan."""
        bound = self._elements.bound(best)
        if bound is not None and min(counts) > bound:
            return best
        totals = best.copy()
        for element, count in counts.items():
            if bound is None or element < bound or element in best:
                totals[element] = totals.get(element, 0) + count
        ranking = self._elements.best(sorted([pair for pair in totals.items() if pair[1] > 0]))
        return None if bound is not None and self._elements.bound(ranking) is None else ranking

    def finalized(self, state: Any, taken: Counts, entries: Multiset) -> Any:
        """Move elements that can no longer be retracted from the multiset into the state.

        `taken` has a negative count for each such element.
        """
        final, best = state or ({}, {})
        moved = {element: -count for element, count in add_counts([entries], [taken]).counts[0].items()}
        return [self._elements.best(added([final, moved])), best]

    def result(self, state: Any, _entries: Multiset) -> Any:
        return self._elements.result({} if state is None else state[1])


def _combined(ordered: Iterator[tuple[bytes, int]]) -> Iterator[tuple[bytes, int]]:
    """Add up the counts of adjacent equal elements."""
    return ((element, sum(count for _, count in same)) for element, same in groupby(ordered, itemgetter(0)))


class SketchTally(RowTally):
    def __init__(self, aggregate: Aggregate, value: ValueType) -> None:
        self._summary = create_summary(aggregate, value)

    def changes(self, rows: GroupedRows) -> Mapping[int, bytes]:
        return self._summary.partial(rows)

    def updated(self, state: bytes | None, change: bytes) -> bytes:
        return change if state is None else self._summary.merge([state, change])

    def result(self, state: bytes | None, _entries: Multiset) -> Any:
        return self._summary.result(state)


class ReduceTally(RowTally):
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

    def updated(self, state: bytes | None, change: list[bytes]) -> bytes:
        """Fold new values into a group's state with the user's `reduce` function, and return the new state."""
        values = self._serde.decode(change if state is None else [state, *change])
        state = self._serde.encode(reduce(self._function, values))
        self._serde.decode([state])  # Decoding raises if the result has the wrong type.
        return state

    def result(self, state: bytes, _entries: Multiset) -> Any:
        return self._serde.decode([state])[0]


class AccumulatorTally(RowTally):
    def __init__(self, aggregate: Aggregate, value: ValueType) -> None:
        self._accumulation = Accumulation(aggregate, value)

    def changes(self, rows: GroupedRows) -> Mapping[int, Any]:
        return self._accumulation.changes(rows)

    def updated(self, state: bytes | None, change: Any) -> bytes:
        return self._accumulation.applied(state, change)

    def result(self, state: bytes | None, _entries: Multiset) -> Any:
        return self._accumulation.result(state)
