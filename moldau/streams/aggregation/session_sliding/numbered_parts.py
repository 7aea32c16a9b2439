"""Computes and merges partial aggregates that are stored as bytes. Groups are identified by numbers."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import repeat
from typing import Any

import msgspec
import numpy as np
import numpy.typing as npt
import polars as pl

from moldau.streams.aggregation.partial.partial_aggregates import WINDOW, Aggregator
from moldau.streams.columnar.batch import ColumnBatch
from moldau.streams.columnar.grouping import Groups, sorted_by
from moldau.streams.columnar.serde import Broken, stored_row
from moldau.streams.dsl.column_layout import UNEDITED, CellOrder, ColumnLayout
from moldau.streams.dsl.time_rules import Timing
from moldau.streams.dsl.topology import AggregationNode, Grouping
from moldau.streams.dsl.values.expressions import FieldExpr
from moldau.streams.dsl.values.schema import FieldType

ID = "\0id"
Numbers = npt.NDArray[np.int64]

# If the ranges have at most this many rows in total, merging each directly is faster than using a segment tree.
_DIRECT_ROWS = 20_000
_encode = msgspec.msgpack.Encoder().encode


class StoredRows:
    """Converts between a frame and rows that are encoded as msgpack arrays."""

    def __init__(self, schema: dict[str, Any], kinds: Sequence[FieldType], order: CellOrder | None = None) -> None:
        self._order = order or CellOrder(UNEDITED, list(schema))
        self._schema = schema
        self._decode = msgspec.msgpack.Decoder(list[stored_row(kinds)]).decode  # type: ignore[misc]

    def encode(self, frame: pl.DataFrame) -> list[bytes]:
        columns = self._order.to_stored([frame[name].to_list() for name in self._schema], repeat(None))
        return list(map(_encode, zip(*columns, strict=False)))

    def cell(self, row: bytes, name: str) -> Any:
        """Return the value of the column `name` in an encoded row."""
        return self._decode(b"\x91" + (self._order.reordered(row) if self._order.is_edited else row))[0][
            list(self._schema).index(name)
        ]

    def decode(self, rows: Sequence[bytes]) -> pl.DataFrame:
        """Decode rows into a frame. Raise Broken if they were stored with other types."""
        rows = list(map(self._order.reordered, rows)) if self._order.is_edited else rows
        array = b"".join([b"\xdd", len(rows).to_bytes(4, "big"), *rows])
        try:
            return pl.DataFrame(self._decode(array), schema=self._schema, orient="row")
        except msgspec.ValidationError as error:
            raise Broken(0, str(error)) from None


class NumberedParts:
    """Computes, merges and finishes encoded partial aggregates ("parts") for numbered groups.

    Group numbers start at 0 and have no gaps. Results are ordered by number. Errors of aggregates are not caught.
    """

    def __init__(self, what: AggregationNode, layout: ColumnLayout) -> None:
        group = Grouping({ID: FieldExpr(ID)}, {ID: FieldType.INT}, window=None, timing=Timing())
        self._aggregator = aggregator = Aggregator(replace(what, group=group), layout, exact_sums=False)
        schema = {part.name: aggregator.schema[part.name] for part in aggregator.parts}
        self.names = list(schema)
        self.order = aggregator.cell_order()
        self._rows = StoredRows(schema, [part.kind for part in aggregator.parts], self.order)
        self._portable = {name: f"\0part_{place}" for place, name in zip(self.order.positions, schema, strict=True)}
        self._empty = pl.DataFrame(schema=aggregator.schema)

    def partial(self, batch: ColumnBatch) -> list[bytes]:
        """Return the encoded partial aggregate of each group. The batch's ID column holds the group numbers."""
        return self._rows.encode(sorted_by(self._aggregator.partial(batch).frame, [ID]))

    def portable(self, batch: ColumnBatch, groups: Groups, counts: Numbers) -> list[pl.Series] | None:
        """Return the partial aggregates of groups as columns that can be repartitioned together with records.

        Return None if a sum is so large that merging it may overflow.
        """
        if (columns := self._aggregator.reduced_parts(batch.frame, groups, counts)) is not None:
            parts = pl.DataFrame(columns)
        else:
            numbered = batch.having(batch.frame.hstack([pl.Series(ID, groups.numbers)]))
            parts = sorted_by(self._aggregator.partial(numbered).frame, [ID])
        if self._aggregator.has_huge_sum(parts):
            return None
        return [parts[name].alias(other) for name, other in self._portable.items()]

    def merge_portable(self, frame: pl.DataFrame) -> list[bytes]:
        """Merge the partial aggregates in `frame` that have the same ID, and encode them.

        The frame has the columns that `portable` produced. A missing column counts as empty.
        """
        parts = pl.DataFrame(
            {
                name: frame[other] if other in frame else self._empty[name].clear(frame.height)
                for name, other in self._portable.items()
            }
        )
        return self._rows.encode(self._merged(parts, frame[ID].to_numpy()))

    def merge(self, parts: Sequence[bytes], numbers: Sequence[int]) -> list[bytes]:
        """Merge the encoded partial aggregates that have the same number."""
        return self._rows.encode(self._merged(self._rows.decode(parts), np.asarray(numbers, np.int64))) if parts else []

    def extreme(self, parts: bytes, name: str) -> Any:
        """Return the result of a `min` or `max`. For one row, this is much faster than `finish`."""
        return self._rows.cell(parts, name)

    def finish(self, parts: Sequence[bytes]) -> pl.DataFrame:
        """Compute the results of encoded partial aggregates, with one column per aggregate."""
        return self._aggregator.finish(self._numbered(self._rows.decode(parts), np.arange(len(parts)))).drop(ID)

    def merge_prefixes(self, prefixes: Sequence[tuple[list[bytes], int]]) -> list[bytes]:
        """Merge the first n partial aggregates of a list, for each pair (list, n) in `prefixes`.

        The same list may occur in many pairs, and is decoded only once.
        """
        parts: list[bytes] = []
        offsets: dict[int, int] = {}
        for pieces, _ in prefixes:
            if id(pieces) not in offsets:
                offsets[id(pieces)] = len(parts)
                parts += pieces
        first, lengths = np.asarray([(offsets[id(pieces)], length) for pieces, length in prefixes], np.int64).T
        return self.merge_ranges(parts, np.arange(len(prefixes)), first, first + lengths)

    def merge_ranges(self, parts: Sequence[bytes], numbers: Numbers, first: Numbers, after: Numbers) -> list[bytes]:
        """Merge ranges of the partial aggregates in `parts`, and return one result for each group.

        Range i is `parts[first[i]:after[i]]`, and belongs to the group `numbers[i]`. Aggregates are merged from left to
        right.

        Long ranges overlap a lot. To avoid repeated work, they are built from shared blocks of 2, 4, 8, ... aggregates,
        as in a segment tree.
        """
        leaves = self._rows.decode(parts)
        lengths = after - first
        if lengths.sum() <= _DIRECT_ROWS:
            places = np.arange(lengths.sum()) + np.repeat(first - np.cumsum(lengths) + lengths, lengths)
            return self._rows.encode(self._merged(leaves[places], np.repeat(numbers, lengths)))
        used = _blocks(numbers, first, after)
        needed = [np.unique(used[-1][1])]
        for _, blocks in reversed(used[:-1]):
            needed.insert(0, np.union1d(blocks, _halves(needed[0])))
        level = leaves[needed[0]]
        pieces = []
        starts = []
        for height, (_, blocks) in enumerate(used):
            if height:
                halves = level[np.searchsorted(needed[height - 1], _halves(needed[height]))]
                level = self._merged(halves, np.arange(halves.height) // 2).select(leaves.columns)
            pieces.append(level[np.searchsorted(needed[height], blocks)])
            starts.append(blocks << height)
        order = np.argsort(np.concatenate(starts), kind="stable")
        owners = np.concatenate([level_owners for level_owners, _ in used])
        return self._rows.encode(self._merged(pl.concat(pieces)[order], owners[order]))

    def _merged(self, parts: pl.DataFrame, numbers: Numbers) -> pl.DataFrame:
        """Merge the partial aggregates that have the same group number, and sort the result by that number."""
        return sorted_by(self._aggregator.merge([self._empty, self._numbered(parts, numbers)]), [ID])

    def _numbered(self, parts: pl.DataFrame, numbers: Numbers) -> pl.DataFrame:
        """Add the key columns that the aggregator expects: the group number and a constant window."""
        return pl.DataFrame([pl.Series(ID, numbers), pl.Series(WINDOW, np.zeros_like(numbers)), *parts])


def _blocks(numbers: Numbers, first: Numbers, after: Numbers) -> list[tuple[Numbers, Numbers]]:
    """Split the ranges `[first, after)` into aligned blocks whose sizes are powers of two.

    The result has one item for each block size: 1, 2, 4 and so on. An item holds two arrays, with the group number and
    the index of each block. A block starts at its index times its size.
    """
    levels = []
    while len(numbers):
        left, right = first % 2 == 1, after % 2 == 1
        levels.append(
            (np.concatenate([numbers[left], numbers[right]]), np.concatenate([first[left], after[right] - 1]))
        )
        first = (first + 1) // 2
        after = after // 2
        is_left = first < after
        numbers = numbers[is_left]
        first = first[is_left]
        after = after[is_left]
    return levels


def _halves(blocks: Numbers) -> Numbers:
    """Return the indexes of the two halves of each block, one level lower in the tree."""
    return np.stack([2 * blocks, 2 * blocks + 1], axis=1).ravel()
