"""The operators that run a `ChangingJoin`: the join of current rows, and the first half of a join by foreign key.

Input that is not processed yet waits in the `RowQueue`s "0" and "1". Rows without a join key are not stored.
"""

from __future__ import annotations

from abc import abstractmethod
from functools import partial
from itertools import repeat

import numpy as np
import polars as pl

from moldau.streams.columnar.batch import CHANGE, KEY, ChangeKind, deferred_values, signs
from moldau.streams.columnar.binary import Flags, are_null, last_indexes, pack, taken
from moldau.streams.columnar.frames import cells, take_columns
from moldau.streams.columnar.records import Numbers
from moldau.streams.dsl.current_joins import CurrentJoinNode
from moldau.streams.dsl.join_results import LEFT, RIGHT, PairCondition
from moldau.streams.dsl.tables import Match, MatchNode
from moldau.streams.execution.error_handling import EXPIRED, reported_row
from moldau.streams.execution.input_rows import Sender
from moldau.streams.execution.operator import (
    CANONICAL,
    GROUP_KEY,
    VALUE,
    InputProgress,
    OperatorContext,
    PartitionOperator,
    optional_values,
)
from moldau.streams.execution.step_kind import Combination, Traces, Traits, ValueForm, table_traits
from moldau.streams.operators.joins.changing_rows import ChangingJoin, Joined, join_key_of, summed
from moldau.streams.operators.joins.old_state import Migration
from moldau.streams.operators.joins.pairs import PairTest
from moldau.streams.operators.joins.stored_values import Results, change_frame
from moldau.streams.state.row_index import FEW_ROWS, UNLIMITED, Changes
from moldau.streams.state.row_queue import RowQueue
from moldau.streams.state.time_progress import TimeProgress

_COMBINATION = Combination(join_key_of, works_in_pieces=True)


class _JoinOperator(PartitionOperator):
    """Queues the changes of both sides, and applies as many of them as a commit has time for."""

    def __init__(self, context: OperatorContext, how: str, where: PairCondition | None, most: int) -> None:
        self._context = context
        self._join = ChangingJoin(context.store, how, self._emit, most)
        self._queues = [RowQueue(context.store, name) for name in (b"0", b"1")]
        self._migration = Migration(context.store, self._join, has_condition=where is not None)
        self._now_ms = 0

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:
        self._queues[sender.input].append(frame)

    def advance(self, _progress: InputProgress, now_ms: int) -> TimeProgress:
        """Apply the queued row changes of both sides to the join, and save any changes that remain queued."""
        self._now_ms, context = now_ms, self._context
        is_migrated = not self._migration.cursors or context.in_pieces(self._migration.move)
        if is_migrated and any(self._queues):
            context.in_pieces(self._take)
        for queue in self._queues:
            queue.save()
        return TimeProgress(idle=True)

    def _take(self, most: int) -> int:
        """Apply a batch of queued input rows, and return their number. `most` limits the batch size."""
        count = 0
        for side in RIGHT, LEFT:  # Apply the right side first, so that a left join emits fewer unmatched rows.
            queue = self._queues[side]
            if len(queue) and count < most:
                frame = queue.take(most - count)
                self._apply(side, frame)
                count += frame.height
        return count

    @abstractmethod
    def _apply(self, side: int, frame: pl.DataFrame) -> None:
        """Join the changes of one side with the stored rows of the other side, and store the changes."""

    @abstractmethod
    def _emit(self, results: Joined) -> None:
        """Receive a batch of the join's results."""


class CurrentJoin(_JoinOperator):
    """Keeps the join of two changing sets of rows up to date. A row is identified by its value."""

    @staticmethod
    def traits(_node: CurrentJoinNode) -> Traits:
        return table_traits(
            _COMBINATION, has_event_time=False, is_packed=True, value_form=ValueForm.CANONICAL, traces=Traces.BY_KEY
        )

    def __init__(self, node: CurrentJoinNode, context: OperatorContext) -> None:
        super().__init__(context, node.how, node.where, UNLIMITED)
        self._test = None if node.where is None else PairTest(node.where)
        self._results = Results(context, node.combine)

    def _take(self, most: int) -> int:
        count = super()._take(most)
        self._results.flush()
        return count

    def _apply(self, side: int, frame: pl.DataFrame) -> None:
        keys = frame[GROUP_KEY]
        rows = frame[VALUE]
        if CANONICAL not in frame.columns or frame[CANONICAL].null_count():
            rows = self._results.output.sides[side].canonical(rows)
        if causes := self._context.clock.causes:
            causes.note(self._context.plan.step, frame, zip(repeat(side), rows))
        places, counts = summed(signs(frame), rows, keys)
        keys, rows = take_columns([keys, rows], places)
        changes = Changes(keys, rows, counts)
        if keys.null_count():
            is_null = are_null(keys)
            self._join.emit_alone(side, changes.taken(is_null.nonzero()[0]), np.zeros(is_null.sum(), np.bool_))
            changes, places = changes.taken((~is_null).nonzero()[0]), places[~is_null]

        def matches(test: PairTest, at: Numbers, others: pl.Series) -> Flags:
            """Evaluate the join's condition for each pair, and report the new rows for which it fails."""
            pair = (taken(changes.rows, at), others) if side == LEFT else (others, taken(changes.rows, at))
            outcomes = test.of_values(*(optional_values(self._context, *rows) for rows in enumerate(pair)))
            for index, outcome in zip(at.tolist(), outcomes, strict=True):
                if isinstance(outcome, BaseException) and changes.counts[index] > 0:
                    self._context.fail(side, reported_row(frame, int(places[index])), outcome)  # type: ignore[arg-type]
            return np.array([outcome is True for outcome in outcomes])

        applied = self._join.apply(side, changes, partial(matches, self._test) if self._test else None)
        if len(unknown := places.repeat(applied - changes.counts)):  # the retractions of rows that were not stored
            self._context.drop(EXPIRED, frame[unknown])

    def _emit(self, results: Joined) -> None:
        self._results.extend(results, self._now_ms)


class MatchFinder(_JoinOperator):
    """The first half of a join by foreign key: a left join of the left table's keys with the right table's rows.

    The emitted record is called a match. It is emitted when a left row starts to refer to a right row, and whenever
    that right row changes. It is deleted when the reference ends. A new match replaces the earlier match for the same
    left key and foreign key, so the earlier one is not retracted. A match travels as the packed list [foreign key,
    right row], or as JSON if it is large.
    """

    @staticmethod
    def traits(_node: MatchNode) -> Traits:
        return table_traits(
            _COMBINATION, has_event_time=False, is_packed=True, value_form=ValueForm.ANY_JSON, joins_record_keys=True
        )

    def __init__(self, _node: MatchNode, context: OperatorContext) -> None:
        super().__init__(context, "left", None, most=1)
        self._side = LEFT  # the side whose changes are being applied

    def _apply(self, side: int, frame: pl.DataFrame) -> None:
        if side == LEFT and frame.height < FEW_ROWS and self._keeps_references(frame):
            return
        if causes := self._context.clock.causes:
            causes.note(self._context.plan.step, frame, zip(repeat(side), frame[KEY if side == LEFT else GROUP_KEY]))
        self._side, changes = side, Changes(frame[GROUP_KEY], frame[KEY if side == LEFT else VALUE], signs(frame))
        at = last_indexes(changes.keys, changes.rows) if side == LEFT else last_indexes(changes.keys)
        changes = changes.taken(at[~are_null(changes.keys)[at]])
        if side == RIGHT:
            # A table has one row per key. So retract the value that is stored for each changed key, and ignore the
            # value in an incoming retraction.
            parts = [changes.taken(((changes.counts > 0) & ~are_null(changes.rows)).nonzero()[0])]
            stored = self._join.rows[RIGHT].rows(changes.keys)
            parts += [Changes(taken(changes.keys, at), rows, -counts) for at, rows, counts in stored]
            keys = pl.concat(part.keys for part in parts)
            rows = pl.concat(part.rows for part in parts)
            at, counts = summed(np.concatenate([part.counts for part in parts]), keys, rows)
            changes = Changes(taken(keys, at), taken(rows, at), counts)
        self._join.apply(side, changes)

    def _keeps_references(self, frame: pl.DataFrame) -> bool:
        """Return whether all changed left rows refer to the same right rows as before, as most updates do."""
        references = zip(frame[GROUP_KEY].to_list(), frame[KEY].to_list(), strict=True)
        latest = dict(zip(references, cells(frame, CHANGE, 1), strict=True))
        return min(latest.values()) > 0 and not frame[GROUP_KEY].null_count() and self._join.rows[LEFT].has_all(latest)

    def _emit(self, results: Joined) -> None:
        at = ((results.counts > 0) | (self._side == LEFT)).nonzero()[0]
        keys, lefts, rights = take_columns(results[:3], at)
        items = taken(pl.concat([keys, rights]), np.arange(2 * len(at)).reshape(2, -1).T.ravel())
        packed = pack(np.full(len(at), 2), items).to_column()
        matches = deferred_values(lambda: list(map(Match, keys, rights)), len(at), json=partial(taken, packed))
        kinds = np.where(results.counts[at] > 0, ChangeKind.INSERT, ChangeKind.DELETE)
        frame = change_frame(lefts, kinds, self._now_ms)
        if causes := self._context.clock.causes:
            frame = causes.attach_sides(self._context.plan.step, frame, lefts, keys)
        self._context.emit(frame, matches)
