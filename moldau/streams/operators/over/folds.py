"""Combines the states of rows into a function's result, which is JSON. None is the state of no rows.

    count                       the count
    sum, mean                   [count, exact sum]
    min, max, top, bottom       the best [sort key, JSON], in order
    nth_value                   the JSON of the first or the last n values

Merging is exact and associative, so no result depends on batching. `collect` and `count_distinct` have no small state.
"""

from __future__ import annotations

import decimal
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from decimal import Decimal
from functools import partial
from itertools import accumulate
from operator import add, itemgetter
from typing import Any, NamedTuple

from moldau.streams.columnar.serde import to_json
from moldau.streams.dsl.over.functions import WindowFunction
from moldau.streams.dsl.values.schema import FieldType, ValueType
from moldau.streams.operators.over.rows import NULL

Span = tuple[int, int]  # the index of the first row, and of the row after the last

_EXACT = decimal.Context(prec=decimal.MAX_PREC, traps=[])
_ROUNDED = decimal.Context(prec=60, traps=[])


class Fold(NamedTuple):
    """`combine` and `finish` never get None."""

    combine: Callable[[Any, Any], Any]
    finish: Callable[[Any], bytes]
    empty: bytes = NULL

    def merge(self, earlier: Any, later: Any) -> Any:
        return later if earlier is None else earlier if later is None else self.combine(earlier, later)

    def result(self, state: Any) -> bytes:
        return self.empty if state is None else self.finish(state)

    def slide(self, terms: Sequence[Any], spans: Iterable[Span]) -> Iterator[Any]:
        """Yield the state of each span. Their bounds must not decrease. Each term is merged at most twice."""
        suffixes: list[Any] = [None]  # the states of the last 0, 1, 2... terms before `middle`
        middle, end, rest = 0, 0, None  # `rest` is the state from `middle` to `end`
        for start, stop in spans:
            if stop - start <= 1:
                yield terms[start] if stop > start else None
                continue
            if start > middle:
                suffixes = [None, *accumulate(reversed(terms[start:stop]), lambda later, term: self.merge(term, later))]
                middle, end, rest = stop, stop, None
            for term in terms[end:stop]:
                rest = self.merge(rest, term)
            end = stop
            yield self.merge(suffixes[middle - start], rest)


def create_fold(function: WindowFunction, value: ValueType) -> Fold:
    kind, aggregate, n = function.kind, function.aggregate, function.n
    assert aggregate is not None
    if kind == "count":
        return Fold(add, b"%d".__mod__, b"0")
    if kind == "sum":
        return Fold(_added, partial(_sum, aggregate.result(value.schema)))
    if kind == "mean":
        return Fold(_added, lambda state: to_json(float(_ROUNDED.divide(Decimal(state[1]), state[0]))))
    if kind == "nth_value":
        kept, index = (slice(n), -1) if n > 0 else (slice(n, None), 0)
        return Fold(
            lambda left, right: (left + right)[kept], lambda state: state[index] if len(state) == abs(n) else NULL
        )
    if aggregate.n is None:
        return Fold(lambda left, right: left if left[0][0] <= right[0][0] else right, lambda state: state[0][1])
    return Fold(
        lambda left, right: sorted(left + right, key=itemgetter(0))[: aggregate.n],
        lambda state: json_array(text for _, text in state),
        b"[]",
    )


def collected(terms: Sequence[Any], frames: Iterable[Sequence[Span]], *, distinct: bool) -> Iterator[bytes]:
    previous, result = None, b""
    for spans in frames:
        if spans != previous:
            texts = [term[0] for start, stop in spans for term in terms[start:stop] if term is not None]
            previous, result = spans, json_array(dict.fromkeys(texts) if distinct else texts)
        yield result


def distinct_counts(terms: Sequence[Any], frames: Iterable[Sequence[Span]]) -> Iterator[bytes]:
    counts: Counter[bytes | None] = Counter()
    previous: dict[int, Span] = {}
    for spans in frames:
        for part, (start, stop) in enumerate(spans):
            old_start, old_stop = previous.get(part, (0, 0))
            counts.update(terms[max(start, old_stop) : stop])
            for term in terms[old_start : min(start, old_stop)]:
                counts[term] -= 1
                if not counts[term]:
                    del counts[term]
            previous[part] = start, stop
        yield b"%d" % (len(counts) - (None in counts))


def json_array(items: Iterable[bytes]) -> bytes:
    return b"[%b]" % b",".join(items)


def _added(left: Sequence[Any], right: Sequence[Any]) -> list[Any]:
    return [left[0] + right[0], _EXACT.add(Decimal(left[1]), Decimal(right[1]))]


def _sum(kind: FieldType, state: Sequence[Any]) -> bytes:
    total = Decimal(state[1])
    if kind.family == "decimal":
        return to_json(kind.from_cells([total])[0])
    return to_json(int(total) if kind.family == "int" else float(total) + 0.0)
