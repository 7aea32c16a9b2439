"""The operators that run a `ChangingJoin`: the join of current rows, and the first half of a join by foreign key.

Input that is not processed yet waits in the `RowQueue`s "0" and "1". Rows without a join key are not stored.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from functools import partial
from itertools import islice
from operator import itemgetter

import polars as pl

from moldau.streams.columnar.batch import KEY, ChangeKind
from moldau.streams.dsl.current_joins import CurrentJoinNode
from moldau.streams.dsl.join_results import LEFT, RIGHT
from moldau.streams.dsl.tables import Match, MatchNode
from moldau.streams.engine.error_handling import EXPIRED, reported_row
from moldau.streams.engine.stream_time import TimeProgress
from moldau.streams.operators.joins.changing_rows import ChangingJoin, Pair
from moldau.streams.operators.joins.old_state import migrate_rows
from moldau.streams.operators.joins.pairs import PairTest
from moldau.streams.operators.joins.stored_values import BATCH_ROWS, Results, change_frame, latest_values, signs
from moldau.streams.operators.operator import GROUP_KEY, VALUE, InputProgress, OperatorContext, Sender, optional_values
from moldau.streams.state.row_queue import RowQueue

_INSERT, _DELETE = int(ChangeKind.INSERT), int(ChangeKind.DELETE)


class _JoinOperator(ABC):
    """Queues the changes of both sides, and applies as many of them as a commit has time for."""

    def __init__(self, context: OperatorContext, join: ChangingJoin, *, has_condition: bool = False) -> None:
        self._context = context
        self._join = join
        self._queues = [RowQueue(context.store, name) for name in (b"0", b"1")]
        self._has_condition = has_condition
        self._is_migrated = False
        self._now_ms = 0

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:
        self._queues[sender.input].append(frame)

    def advance(self, _progress: InputProgress, now_ms: int) -> TimeProgress:
        """Apply the queued row changes of both sides to the join, and save any changes that remain queued."""
        self._now_ms, context = now_ms, self._context
        if not self._is_migrated:
            self._is_migrated = context.in_pieces(partial(migrate_rows, context.store, self._join, self._has_condition))
        if self._is_migrated and any(self._queues):
            context.in_pieces(self._take)
        for queue in self._queues:
            queue.save()
        return TimeProgress(idle=True)

    def _take(self, most: int) -> int:
        """Apply up to `most` queued input rows, and return their number."""
        taken = 0
        for side in RIGHT, LEFT:  # Apply the right side first, so that a left join emits fewer unmatched rows.
            queue = self._queues[side]
            if len(queue) and taken < most:
                frame = queue.peek(most - taken)
                self._apply(side, frame)
                queue.consume(frame.height)
                taken += frame.height
        return taken

    @abstractmethod
    def _apply(self, side: int, frame: pl.DataFrame) -> None:
        """Join the changes of one side with the stored rows of the other side, and store the changes."""


class CurrentJoin(_JoinOperator):
    """Keeps the join of two changing sets of rows up to date. A row is identified by its value."""

    def __init__(self, node: CurrentJoinNode, context: OperatorContext) -> None:
        super().__init__(context, ChangingJoin(context.store, node.how), has_condition=node.where is not None)
        self._test = None if node.where is None else PairTest(node.where)
        self._results = Results(context, node.combine)

    def _take(self, most: int) -> int:
        self._results.now_ms = self._now_ms
        taken = super()._take(most)
        self._results.flush()
        return taken

    def _apply(self, side: int, frame: pl.DataFrame) -> None:
        values = self._results.output.sides[side].canonical(frame[VALUE])
        rows = list(zip(frame[GROUP_KEY].to_list(), values, strict=True))
        net = dict.fromkeys(rows, 0)
        for row, sign in zip(rows, signs(frame), strict=True):
            net[row] += sign
        if frame[GROUP_KEY].null_count() and self._join.is_result(side, has_partner=False):
            self._results.extend(side, ((key, row, None, count) for (key, row), count in net.items() if key is None))
        changes = [(key, row, count) for (key, row), count in net.items() if count and key is not None]
        applied, results = self._join.apply(side, changes, self._test and partial(self._matches, side, frame, rows))
        self._results.extend(side, results)
        if sum(map(itemgetter(2), applied)) != sum(map(itemgetter(2), changes)):  # some retracted rows were not stored
            done, places = {change[:2]: change[2] for change in applied}, {row: at for at, row in enumerate(rows)}
            unknown = [places[key, row] for key, row, count in changes for _ in range(count, done.get((key, row), 0))]
            self._context.drop(EXPIRED, frame[unknown])

    def _matches(
        self, side: int, frame: pl.DataFrame, rows: list[tuple[bytes, bytes]], pairs: list[Pair]
    ) -> list[bool]:
        """Evaluate the join's condition for each pair, and report the new rows for which it fails.

        `rows` has the key and the value of each row in `frame`.
        """
        assert self._test is not None
        changed = optional_values(self._context, side, [change[1] for change, _, _ in pairs])
        others = optional_values(self._context, 1 - side, [other for _, other, _ in pairs])
        outcomes = self._test.of_values(changed, others) if side == LEFT else self._test.of_values(others, changed)
        places: dict[tuple[bytes, bytes], int] = {}
        for ((key, value, count, _), _, _), outcome in zip(pairs, outcomes, strict=True):
            if isinstance(outcome, BaseException) and count > 0:
                places = places or {row: at for at, row in enumerate(rows)}
                self._context.fail(side, reported_row(frame, places[key, value]), outcome)  # type: ignore[arg-type]
        return [outcome is True for outcome in outcomes]


class MatchFinder(_JoinOperator):
    """The first half of a join by foreign key: a left join of the left table's keys with the right table's rows.

    The emitted record is called a match. It is emitted when a left row starts to refer to a right row, and whenever
    that right row changes. It is deleted when the reference ends. A new match replaces the earlier match for the same
    left key and foreign key, so the earlier one is not retracted.
    """

    def __init__(self, _node: MatchNode, context: OperatorContext) -> None:
        super().__init__(context, ChangingJoin(context.store, "left", is_distinct=True))

    def _apply(self, side: int, frame: pl.DataFrame) -> None:
        if side == LEFT:
            references = zip(frame[GROUP_KEY].to_list(), frame[KEY].to_list(), strict=True)
            last = dict(zip(references, signs(frame), strict=True))
            changes = [(key, left, sign) for (key, left), sign in last.items() if key is not None]
            results = self._join.apply(LEFT, changes)[1]
        else:
            # A table's row is identified by its key. So retract the stored value, whatever the retraction says.
            rows = latest_values(frame)
            stored = zip(rows, self._join.rows[RIGHT].rows(list(rows)), strict=True)
            changes = [(key, old, -1) for key, olds in stored for old, _ in olds if old != rows[key]]
            changes += [(key, row, 1) for key, row in rows.items() if row is not None]
            results = (
                (key, left, row, 1) for key, row, left, count in self._join.apply(RIGHT, changes)[1] if count > 0
            )
        while batch := list(islice(results, BATCH_ROWS)):
            keys, lefts, rights, counts = zip(*batch, strict=True)
            kinds = [_INSERT if count > 0 else _DELETE for count in counts]
            self._context.emit(change_frame(lefts, kinds, self._now_ms), list(map(Match, keys, rights)))
