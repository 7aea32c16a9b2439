"""Implements the semi join of two streams, which emits each left row that has a partner."""

from __future__ import annotations

import polars as pl

from moldau.streams.dsl.join_results import LEFT, RIGHT
from moldau.streams.operators.joins.stream_join import StreamJoinOperator, every_pair, without_matches
from moldau.streams.state.sorted_rows import SEQUENCE, in_order


class SemiJoinOperator(StreamJoinOperator):
    """Emits a left row when it gets its first partner, and retracts the row when no partner remains."""

    def _insert(self, side: int, frame: pl.DataFrame) -> None:
        """Store new rows, and emit the left rows that now have a partner for the first time."""
        frame = in_order(frame)
        stored = self._stored(side, frame)
        if side == LEFT:
            unmatched = stored[self._lacking_partners(frame, every_pair)]
            self._unmatched[LEFT].add(unmatched)
            self._results.append(self._alone(LEFT, stored.join(unmatched, on=SEQUENCE, how="anti")))
        elif matches := self._partners(RIGHT, frame, self._unmatched[LEFT], every_pair):
            self._unmatched[LEFT].remove(matches[1])
            self._results.append(self._alone(LEFT, matches[1].unique(SEQUENCE)))
        self._rows[side].add(stored)

    def _remove(self, side: int, rows: pl.DataFrame) -> None:
        """Remove retracted rows, and retract the left rows that are gone or have lost their last partner."""
        self._rows[side].remove(rows)
        if side == LEFT:
            unmatched = self._unmatched[LEFT].remove(rows)
            emitted = rows if unmatched is None else rows.join(unmatched, on=SEQUENCE, how="anti")
            self._retracted.append(self._alone(LEFT, emitted))
        elif matches := self._partners(RIGHT, rows, self._rows[LEFT]):
            partners = in_order(matches[1].unique(SEQUENCE))
            unmatched = without_matches(partners, self._partners(LEFT, partners, self._rows[RIGHT]))
            self._unmatched[LEFT].add(unmatched)
            self._retracted.append(self._alone(LEFT, unmatched))

    def _is_awaited(self, side: int) -> bool:
        """Return whether the rows of `side` must stay stored, because the other side may need them again.

        This is true for the right side if its rows can be retracted. After a retraction, the remaining right rows show
        whether a left row still has a partner.
        """
        return side == RIGHT and self._node.sides[RIGHT].is_updating
