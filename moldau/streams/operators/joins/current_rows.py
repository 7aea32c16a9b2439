"""Joins the current rows of two sides. Each side is a multiset, in which a row is identified by its value.

    "0" or "1" + key_prefix(join key) + digest(value)     a `StoredRow` of the left or the right side, in msgpack

Input that is not processed yet waits in the `RowQueue`s "0" and "1". Changes are applied to one side at a time, so
that each pair is counted once. Rows without a join key are not stored.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice

import msgspec
import polars as pl

from moldau.streams.dsl.current_joins import CurrentJoinNode
from moldau.streams.dsl.join_results import LEFT, LEFT_ONLY, OUTER_SIDES, RIGHT
from moldau.streams.engine.error_handling import EXPIRED, reported_row
from moldau.streams.engine.stream_time import TimeProgress
from moldau.streams.operators.joins.pairs import Outcome, PairTest
from moldau.streams.operators.joins.stored_values import BATCH_ROWS, Result, Results, digest, signs
from moldau.streams.operators.operator import GROUP_KEY, InputProgress, OperatorContext, Sender, optional_values
from moldau.streams.state.keyed_store import key_prefix, prefix_end
from moldau.streams.state.row_queue import RowQueue

_NAMES = (b"0", b"1")


class StoredRow(msgspec.Struct, array_like=True):
    """A distinct row of one side of the join, and how often it occurs.

    `partners` counts the distinct matching rows of the other side. It is kept up to date only if this side's rows can
    be emitted on their own, as in an outer join.
    """

    value: bytes
    count: int = 0
    partners: int = 0


_encode = msgspec.msgpack.encode
_decode = msgspec.msgpack.Decoder(StoredRow).decode


@dataclass(slots=True)
class _Change:
    """The net change of one distinct row in a batch.

    `presence` is 1 if the row is new, -1 if it is gone, and otherwise 0. `index` is its position in the input frame.
    """

    key: bytes
    entry: bytes
    row: StoredRow
    count: int
    presence: int
    index: int


_Candidate = tuple[_Change, bytes, StoredRow]  # a change, and the store key and row of a possible partner


class CurrentJoin:
    """Keeps the join of two changing sets of rows up to date, by emitting new results and retractions."""

    def __init__(self, node: CurrentJoinNode, context: OperatorContext) -> None:
        self._context = context
        self._store = context.store
        self._test = None if node.where is None else PairTest(node.where)
        self._is_semi = node.how == "semi"
        self._has_pairs = node.how not in LEFT_ONLY
        self._counting_sides = (LEFT,) if self._is_semi else OUTER_SIDES[node.how]
        self._queues = [RowQueue(context.store, name) for name in _NAMES]
        self._results = Results(context, node.combine)
        self._now_ms = 0

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:
        self._queues[sender.input].append(frame)

    def advance(self, _progress: InputProgress, now_ms: int) -> TimeProgress:
        """Apply the queued row changes of both sides to the join, and save any changes that remain queued."""
        self._now_ms = now_ms
        self._context.in_pieces(self._take)
        for queue in self._queues:
            queue.save()
        return TimeProgress(idle=True)

    def _take(self, most: int) -> int:
        """Apply up to `most` queued input rows, emit the changed results, and return the number of rows."""
        taken = 0
        for side in RIGHT, LEFT:  # Apply the right side first, so that a left join emits fewer unmatched rows.
            queue = self._queues[side]
            if len(queue) and taken < most:
                frame = queue.peek(most - taken)
                self._apply(side, frame)
                queue.consume(frame.height)
                taken += frame.height
        self._results.flush()
        return taken

    def _apply(self, side: int, frame: pl.DataFrame) -> None:
        """Join the changes of one side with the stored rows of the other side, and store the changes."""
        changes = list(self._changes(side, frame))
        candidates = self._candidates(side, changes)
        while batch := list(islice(candidates, BATCH_ROWS)):
            for (change, entry, other), outcome in zip(batch, self._outcomes(side, batch), strict=True):
                if outcome is True:
                    self._pair(side, change, entry, other)
                elif isinstance(outcome, BaseException) and change.count > 0:
                    self._context.fail(side, reported_row(frame, change.index), outcome)  # type: ignore[arg-type]
        for change in changes:
            self._add_alone(side, change.key, change.row, change.count)
            self._store.put_or_delete(change.entry, _encode(change.row) if change.row.count else None)

    def _changes(self, side: int, frame: pl.DataFrame) -> Iterator[_Change]:
        """Yield the net change of each distinct row, retractions first.

        A row without a join key is not yielded. It is treated at once as a row without a partner.
        """
        values = self._results.encoded(side, self._context.values(side, frame))
        net: dict[tuple[bytes | None, bytes], list[int]] = {}
        for index, (key, value, sign) in enumerate(zip(frame[GROUP_KEY].to_list(), values, signs(frame), strict=True)):
            net.setdefault((key, value), [0, index])[0] += sign
        for (key, value), (count, index) in sorted(net.items(), key=lambda change: change[1][0] > 0):
            if key is None:
                self._add_alone(side, None, StoredRow(value), count)
                continue
            entry = _NAMES[side] + key_prefix(key) + digest(value)
            row = StoredRow(value) if (stored := self._store.get(entry)) is None else _decode(stored)
            if row.count + count < 0:
                self._context.drop(EXPIRED, frame[[index] * -(row.count + count)])
            before, row.count = row.count, max(row.count + count, 0)
            if row.count != before:
                yield _Change(key, entry, row, row.count - before, bool(row.count) - bool(before), index)

    def _candidates(self, side: int, changes: list[_Change]) -> Iterator[_Candidate]:
        """Yield each change with each row of the other side that has the same join key.

        Each row of the other side is decoded once, and all its pairs share that object.
        """
        by_key: dict[bytes, list[_Change]] = {}
        for change in changes:
            if self._has_pairs or change.presence > 0 or (change.presence and side == RIGHT):
                by_key.setdefault(change.key, []).append(change)
        for key, changed in by_key.items():
            prefix = _NAMES[1 - side] + key_prefix(key)
            for entry, stored in self._store.range(prefix, prefix_end(prefix)):
                other = _decode(stored)
                for change in changed:
                    yield change, entry, other

    def _outcomes(self, side: int, batch: list[_Candidate]) -> list[Outcome]:
        """Evaluate the join's `where` condition for each candidate pair."""
        if self._test is None:
            return [True] * len(batch)
        changed = optional_values(self._context, side, [change.row.value for change, _, _ in batch])
        others = optional_values(self._context, 1 - side, [other.value for _, _, other in batch])
        return self._test.of_values(changed, others) if side == LEFT else self._test.of_values(others, changed)

    def _pair(self, side: int, change: _Change, entry: bytes, other: StoredRow) -> None:
        """Handle a matching pair: emit it, and update the partner counts and the results that depend on them."""
        if self._has_pairs:
            self._add(side, change.key, change.row.value, other.value, change.count * other.count)
        if change.presence > 0 and side in self._counting_sides:
            change.row.partners += 1
        if change.presence and 1 - side in self._counting_sides:
            had_partner = other.partners > 0
            other.partners += change.presence
            self._store.put(entry, _encode(other))
            if had_partner != (other.partners > 0):
                count = -other.count if had_partner == self._is_semi else other.count
                self._add(1 - side, change.key, other.value, None, count)

    def _add_alone(self, side: int, key: bytes | None, row: StoredRow, count: int) -> None:
        """Emit a row on its own, without columns from the other side, if the join type requires that.

        A semi join emits matched rows in this way. Outer and anti joins emit unmatched rows.
        """
        if side in self._counting_sides and (row.partners > 0) == self._is_semi:
            self._add(side, key, row.value, None, count)

    def _add(self, side: int, key: bytes | None, own: bytes, other: bytes | None, count: int) -> None:
        """Buffer `count` copies of a result. `own` is the value from `side`, and `other` is its partner's value."""
        left, right = (own, other) if side == LEFT else (other, own)
        self._results.add(Result(left, right, key, self._now_ms, self._now_ms), count)
