"""Computes the window functions for consecutive rows of one group. It never reads the store."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Sequence
from functools import reduce
from itertools import accumulate, pairwise, repeat
from typing import Any

from moldau.streams.dsl.over.frames import Bounds
from moldau.streams.dsl.over.functions import RANKS, WindowFunction
from moldau.streams.dsl.over.step import OverNode, is_cumulative
from moldau.streams.operators.over.folds import Span, create_fold, from_all_terms, json_array
from moldau.streams.operators.over.rows import Row


class Evaluator:
    def __init__(self, node: OverNode, failed: Callable[[Exception], None]) -> None:
        self._columns = [
            _Column(node, index, function, failed) for index, function in enumerate(node.functions.values())
        ]
        self.is_cumulative = any(map(is_cumulative, node.functions.values()))

    def evaluate(self, rows: Sequence[Row], affected: range) -> None:
        """Set the ranks, running totals and results of the `affected` rows.

        `rows` must include the complete window frames of the affected rows. It must also include the row just before
        the first frame, if there is such a row.
        """
        for index in affected if self.is_cumulative else ():
            set_ranks(rows[index], rows[index - 1] if index else None)
        results, totals = zip(*(column.evaluate(rows, affected) for column in self._columns), strict=True)
        for index, texts, states in zip(affected, zip(*results, strict=True), zip(*totals, strict=True), strict=True):
            rows[index].results = json_array(texts)
            rows[index].totals = states


def set_ranks(row: Row, previous: Row | None) -> None:
    """Set a row's row number, rank and dense rank from the row before it."""
    number, rank, dense_rank = (0, 0, 0) if previous is None else previous.ranks
    is_peer = previous is not None and previous.order == row.order
    row.ranks = (number + 1, rank, dense_rank) if is_peer else (number + 1, number + 1, dense_rank + 1)


class _Column:
    """Computes one window function."""

    def __init__(
        self, node: OverNode, index: int, function: WindowFunction, failed: Callable[[Exception], None]
    ) -> None:
        self._index = index
        self._kind = function.kind
        self._aggregate = function.aggregate
        self._bounds = node.bounds(function)
        self._is_cumulative = is_cumulative(function)
        self._fold = (
            None if self._aggregate is None or self._aggregate.grows else create_fold(function, node.of, failed)
        )

    def evaluate(self, rows: Sequence[Row], affected: range) -> tuple[Iterable[bytes], Iterable[Any]]:
        """Return the JSON results and the running totals of the affected rows."""
        fold = self._fold
        no_totals = repeat(None, len(affected))
        if self._aggregate is None:
            which = RANKS.index(self._kind)
            return [b"%d" % rows[index].ranks[which] for index in affected], no_totals
        terms = [row.terms[self._index] for row in rows]
        parts = _frame_parts(self._bounds, rows, affected)
        if fold is None:
            return from_all_terms(self._aggregate, terms, zip(*parts, strict=True)), no_totals
        states: list[Iterable[Any]] = [fold.slide(terms, spans) for spans in parts]
        totals: Iterable[Any] = no_totals
        if self._is_cumulative:
            prefixes = [None, *(row.totals[self._index] for row in rows[: affected.start])]
            prefixes[-1:] = accumulate([prefixes[-1], *terms[affected.start :]], fold.merge)
            states[0] = [prefixes[stop] for _, stop in parts[0]]
            totals = prefixes[affected.start + 1 : affected.stop + 1]
        return [fold.result(reduce(fold.merge, state)) for state in zip(*states, strict=True)], totals


def _frame_parts(bounds: Bounds, rows: Sequence[Row], affected: range) -> list[list[Span]]:
    """Return the window frames of the affected rows as index spans.

    An EXCLUDE clause splits a frame into several parts. The result has one list per part, with one span per row.
    """
    starts = _edges(bounds.start, bounds.unit, rows, affected, is_end=False)
    stops = _edges(bounds.end, bounds.unit, rows, affected, is_end=True)
    if bounds.exclude is None:
        return [list(zip(starts, stops, strict=True))]
    unit = "rows" if bounds.exclude == "row" else "groups"
    before = zip(starts, map(min, stops, _edges(0, unit, rows, affected, is_end=False)), strict=True)
    after = zip(map(max, starts, _edges(0, unit, rows, affected, is_end=True)), stops, strict=True)
    current = zip(map(max, starts, affected), map(min, stops, (index + 1 for index in affected)), strict=True)
    return [list(part) for part in ((before, current, after) if bounds.exclude == "ties" else (before, after))]


def _edges(offset: float | None, unit: str, rows: Sequence[Row], affected: range, *, is_end: bool) -> list[int]:
    """Return the start index of each affected row's window frame. With `is_end`, return the stop indexes instead."""
    if offset is None:
        return [len(rows) * is_end] * len(affected)
    if unit == "rows":
        return [min(max(index + int(offset) + is_end, 0), len(rows)) for index in affected]
    search = bisect_right if is_end else bisect_left
    if unit == "groups":
        numbers = list(accumulate((left.order != right.order for left, right in pairwise(rows)), initial=0))
        return [search(numbers, numbers[index] + offset) for index in affected]
    # This is a RANGE frame. Rows whose sort value is null or NaN have no position, and sort before or after all other
    # rows. The frame of such a row consists of the rows with the same sort key.
    positions = [row.position for row in rows]
    orders = [row.order for row in rows]
    known = [position for position in positions if position is not None]
    skipped = positions.index(known[0]) if known else 0
    return [
        search(orders, orders[index]) if (at := positions[index]) is None else skipped + search(known, at + offset)
        for index in affected
    ]
