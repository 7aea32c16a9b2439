"""Computes window functions by merging the aggregate states of rows. The state of a single row is called a "term".

None is the state of an empty window frame. Otherwise, the state depends on the function:

    Function                State
    count                   The number of values.
    sum, mean               A list of two numbers: the count of the values, and their exact sum.
    min, max, top, bottom   A sorted list of the values that form the result. Each item is a pair of a sort key and the
                            value as JSON.
    nth_value               A list of the first or last n values, each as JSON.
    accumulate              The state of the user's accumulator, as JSON.

Merging is exact and associative, so no result depends on batching.

Three functions have no small state, and read the terms of all rows in the frame. For `collect`, a term is a list with
one pair of a sort key and a JSON value. For `count_distinct` and `quantile`, a term is the value's sort key.
"""

from __future__ import annotations

import decimal
import math
from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from decimal import Decimal
from functools import partial
from itertools import accumulate
from operator import add, itemgetter
from typing import Any, NamedTuple, assert_never

from moldau.streams.aggregation.elements import interpolated, key_float
from moldau.streams.aggregation.summaries import Accumulation, ResultFailed
from moldau.streams.columnar.model_hooks import write_internal
from moldau.streams.columnar.serde import to_json
from moldau.streams.dsl.aggregate_kinds import Algorithm
from moldau.streams.dsl.aggregates import Aggregate
from moldau.streams.dsl.over.functions import WindowFunction
from moldau.streams.dsl.values.schema import FieldType, ValueType

Span = tuple[int, int]  # the index of the first row, and of the row after the last

NULL = b"null"
_EXACT = decimal.Context(prec=decimal.MAX_PREC, traps=[])
_ROUNDED = decimal.Context(prec=60, traps=[])


class _Move(NamedTuple):
    """The row states that entered and left the window frame since the previous row."""

    entered: list[bytes]
    left: list[bytes]


class Fold(NamedTuple):
    """Describes how an aggregate merges states and turns a state into a JSON result.

    `combine` merges two states, neither of which is None. `finish` computes the result of a state. `empty` is the
    result for a frame without values. If `empty` is None, `finish` computes that result too.
    """

    combine: Callable[[Any, Any], Any]
    finish: Callable[[Any], bytes]
    empty: bytes | None = NULL

    def merge(self, earlier: Any, later: Any) -> Any:
        if earlier is None:
            return later
        return earlier if later is None else self.combine(earlier, later)

    def result(self, state: Any) -> bytes:
        return self.empty if state is None and self.empty else self.finish(state)

    def slide(self, terms: Sequence[Any], spans: Iterable[Span]) -> Iterator[Any]:
        """Yield the merged state of each span of `terms`, merging each term at most twice.

        The bounds of the spans must not decrease.
        """
        suffixes: list[Any] = [None]  # `suffixes[n]` is the merged state of the last n terms before `middle`.
        middle, end, rest = 0, 0, None  # `rest` is the merged state of the terms from `middle` to `end`.
        for start, stop in spans:
            if stop - start <= 1:
                yield terms[start] if stop > start else None
                continue
            if start > middle:
                suffixes = [None, *accumulate(reversed(terms[start:stop]), lambda later, term: self.merge(term, later))]
                middle = stop
                end = stop
                rest = None
            for term in terms[end:stop]:
                rest = self.merge(rest, term)
            end = stop
            yield self.merge(suffixes[middle - start], rest)


def term_builder(function: WindowFunction, value: ValueType) -> Callable[[bytes, Any], Any]:
    """Return a function that computes one row's aggregate state. It takes the row's sort key and argument."""
    assert function.aggregate is not None
    if function.kind == "nth_value":
        return lambda _, argument: [to_json(argument, write_internal)]
    match function.aggregate.traits.algorithm:
        case Algorithm.COUNT:
            return lambda _key, _argument: 1
        case Algorithm.SUM | Algorithm.MEAN:
            return lambda _, number: [1, number]
        case Algorithm.DISTINCT | Algorithm.QUANTILE:
            return lambda key, _: key
        case Algorithm.ACCUMULATOR:
            accumulation = Accumulation(function.aggregate, value)
            return lambda _, argument: accumulation.applied(None, [(argument, 1)])
        case Algorithm.EXTREME | Algorithm.RANKING | Algorithm.COLLECT:
            return lambda key, argument: [[key, to_json(argument, write_internal)]]
        case Algorithm.HYPERLOGLOG | Algorithm.DDSKETCH | Algorithm.REDUCE:
            raise ValueError(f"{function.aggregate!r} is not a window function")
        case unknown:
            assert_never(unknown)


def create_fold(function: WindowFunction, value: ValueType, failed: Callable[[Exception], None]) -> Fold:
    """Return the `Fold` that computes a window function.

    If computing an accumulator's result raises an exception, `failed` is called and the result is null.
    """
    aggregate = function.aggregate
    assert aggregate is not None
    if function.kind == "nth_value":
        n = function.n
        kept, index = (slice(n), -1) if n > 0 else (slice(n, None), 0)
        return Fold(
            lambda left, right: (left + right)[kept], lambda state: state[index] if len(state) == abs(n) else NULL
        )
    match aggregate.traits.algorithm:
        case Algorithm.COUNT:
            return Fold(add, b"%d".__mod__, b"0")
        case Algorithm.SUM:
            return Fold(_added, partial(_sum, aggregate.result(value.schema)))
        case Algorithm.MEAN:
            return Fold(_added, lambda state: to_json(float(_ROUNDED.divide(Decimal(state[1]), state[0]))))
        case Algorithm.ACCUMULATOR:
            accumulation = Accumulation(aggregate, value)
            return Fold(lambda *states: accumulation.merge(states), partial(_accumulated, accumulation, failed), None)
        case Algorithm.EXTREME:
            return Fold(lambda left, right: left if left[0][0] <= right[0][0] else right, lambda state: state[0][1])
        case Algorithm.RANKING:
            return Fold(
                lambda left, right: sorted(left + right, key=itemgetter(0))[: aggregate.n],
                lambda state: json_array(text for _, text in state),
                b"[]",
            )
    raise ValueError(f"{aggregate!r} has no small state")


def from_all_terms(aggregate: Aggregate, terms: Sequence[Any], frames: Iterable[Sequence[Span]]) -> Iterator[bytes]:
    """Yield each frame's result for collect, count_distinct or quantile, which need all values of the frame."""
    match aggregate.traits.algorithm:
        case Algorithm.COLLECT:
            return _collected(terms, frames, distinct=aggregate.distinct)
        case Algorithm.DISTINCT:
            return _distinct_counts(_moves(terms, frames))
        case Algorithm.QUANTILE:
            assert aggregate.q is not None
            return _quantiles(_moves(terms, frames), aggregate.q)
    raise ValueError(f"{aggregate!r} is not computed from all values of a frame")


def _collected(terms: Sequence[Any], frames: Iterable[Sequence[Span]], *, distinct: bool) -> Iterator[bytes]:
    """Yield the values of each window frame as a sorted JSON array."""
    previous = None
    result = b""
    for spans in frames:
        if spans != previous:
            items = [tuple(term[0]) for start, stop in spans for term in terms[start:stop] if term is not None]
            items.sort(key=itemgetter(0))
            previous = spans
            result = json_array(text for _, text in (dict.fromkeys(items) if distinct else items))
        yield result


def _moves(terms: Sequence[bytes | None], frames: Iterable[Sequence[Span]]) -> Iterator[_Move]:
    """Yield, for each window frame, the values that entered and left since the previous frame."""
    previous: dict[int, Span] = {}
    for spans in frames:
        move = _Move([], [])
        for part, (start, stop) in enumerate(spans):
            old_start, old_stop = previous.get(part, (0, 0))
            move.entered.extend(filter(None, terms[max(start, old_stop) : stop]))
            move.left.extend(filter(None, terms[old_start : min(start, old_stop)]))
            previous[part] = start, stop
        yield move


def _distinct_counts(moves: Iterable[_Move]) -> Iterator[bytes]:
    """Yield the number of distinct values in a sliding frame after each move, as JSON."""
    counts: Counter[bytes] = Counter()
    for entered, left in moves:
        counts.update(entered)
        for key in left:
            counts[key] -= 1
            if not counts[key]:
                del counts[key]
        yield b"%d" % len(counts)


def _quantiles(moves: Iterable[_Move], fraction: float) -> Iterator[bytes]:
    """Yield the quantile of a sliding frame after each move, as JSON."""
    keys: list[bytes] = []
    for entered, left in moves:
        for key in sorted(entered):
            insort(keys, key)
        for key in left:
            del keys[bisect_left(keys, key)]
        if not keys:
            yield NULL
            continue
        place = fraction * (len(keys) - 1)
        low, high = (key_float(keys[index][1:]) for index in (math.floor(place), math.ceil(place)))
        yield to_json(interpolated(low, high, place % 1))


def _accumulated(accumulation: Accumulation, failed: Callable[[Exception], None], state: bytes | None) -> bytes:
    """Return an accumulator's result as JSON. If computing it fails, call `failed` and return null."""
    try:
        return to_json(accumulation.result(state), write_internal)
    except ResultFailed as error:
        failed(error)
        return NULL


def json_array(items: Iterable[bytes]) -> bytes:
    return b"[%b]" % b",".join(items)


def _added(left: Sequence[Any], right: Sequence[Any]) -> list[Any]:
    """Add two `[count, sum]` states without rounding."""
    return [left[0] + right[0], _EXACT.add(Decimal(left[1]), Decimal(right[1]))]


def _sum(kind: FieldType, state: Sequence[Any]) -> bytes:
    """Encode the sum of a `[count, sum]` state as JSON of the type `kind`."""
    total = Decimal(state[1])
    if kind.family == "decimal":
        return to_json(kind.from_cells([total])[0])
    return to_json(int(total) if kind.family == "int" else float(total) + 0.0)
