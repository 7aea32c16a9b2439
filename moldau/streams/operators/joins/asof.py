"""Implements the as-of join. Each left row is paired with the nearest preceding right row in sort order."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import islice
from typing import Any

import polars as pl

from moldau.streams.aggregation.elements import sort_keys
from moldau.streams.columnar.batch import HEADERS, STREAM_TIME, TIME, evaluated, numbered_batch, signs
from moldau.streams.columnar.frames import cells
from moldau.streams.columnar.owners import with_tasks
from moldau.streams.columnar.polars_expressions import to_polars
from moldau.streams.dsl.asof_joins import AsofJoinNode, check_event_time, time_units
from moldau.streams.dsl.join_results import LEFT, RIGHT
from moldau.streams.dsl.values.expressions import fields_of
from moldau.streams.execution.error_handling import reported_row
from moldau.streams.execution.input_rows import InputRows
from moldau.streams.execution.operator import GROUP_KEY, VALUE, InputProgress, Operator, OperatorContext, StepContext
from moldau.streams.execution.step_kind import Traits
from moldau.streams.execution.work_budget import work_in_turn
from moldau.streams.operators.joins.asof_rows import AsofRow, AsofRows
from moldau.streams.operators.joins.pairs import outcomes
from moldau.streams.operators.joins.stored_values import Results
from moldau.streams.state.keyed_store import key_prefix
from moldau.streams.state.row_queue import peek_queues
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress


class AsofJoin(Operator[AsofRows]):
    """Joins each left row with the nearest right row, and corrects the result if a nearer row arrives."""

    def __init__(self, node: AsofJoinNode, context: StepContext) -> None:
        super().__init__(node, context)
        self._node = node
        self._order = [to_polars(node.order[side], node.sides[side].value.schema) for side in (LEFT, RIGHT)]
        self._tiebreaks = b"2" if node.comparison.endswith("=") else b"0", b"1"
        self._results = Results(context, node.combine)
        # Used to detect that the two sides compare times in different units. It holds the units that each side may be
        # using.
        self._units: list[set[float]] = [set(), set()]

    @staticmethod
    def traits(node: AsofJoinNode) -> Traits:
        return Traits(grace_ms=node.grace_ms or 0, sender_inputs=())

    def open(self, context: OperatorContext) -> AsofRows:
        return AsofRows(self._node, context, self._results)

    def advance(
        self, states: Mapping[int, AsofRows], inputs: Sequence[InputRows], progress: InputProgress, now_ms: int
    ) -> list[TimeProgress]:
        """Process the new and the queued rows, emit the results that are due, and return the outputs' progress."""
        for rows in inputs:
            for owner, _, part in rows.ranges():
                states[owner].queues[rows.input].append_range(part)
        for state in states.values():
            state.now_ms = now_ms
        time = progress.combined
        grace_ms = self._node.grace_ms or 0
        time = time._replace(shown=max(time.shown - grace_ms, UNKNOWN), closing=max(time.closing - grace_ms, UNKNOWN))
        # Use the time of the slowest input to decide which results are final. The combined `closing` time is not
        # enough, because it follows the fastest input when all inputs are idle. The other input may still be days
        # behind, if an upstream step is holding back its rows.
        slowest = min((side.closing for side in progress.inputs if side.closing >= 0), default=UNKNOWN) - grace_ms
        age_ms = 0 if self._node.timing is None else self._node.timing.closed_age_ms
        final = max(time.shown, min(time.closing, slowest) - age_ms)
        timed = deque(() if self._node.grace_ms is None else states.values())
        is_done = self._context.in_pieces(partial(self._work, states, timed, time, final))
        for state in states.values():
            state.save()
        if self._node.grace_ms is None:
            return [TimeProgress(idle=True)] * len(states)
        return [time if is_done else state.held_back(time) for state in states.values()]

    def _work(
        self, states: Mapping[int, AsofRows], timed: deque[AsofRows], time: TimeProgress, final: int, most: int
    ) -> int:
        """Do one batch of the as-of join's work, and return the number of rows. `most` limits the batch size.

        Queued input has priority. `timed` has the partitions that may still have due results or old rows.
        """
        count = self._take(states, RIGHT, most) or self._take(states, LEFT, most)
        count = count or work_in_turn(timed, lambda state, rows: state.pass_time(time, final, rows), most)
        self._results.flush()
        return count

    def _take(self, states: Mapping[int, AsofRows], side: int, most: int) -> int:
        """Apply a batch of queued rows of one side, correct the affected results, and return the row count.

        `most` limits the batch size.
        """
        peeked = peek_queues(((at, state.queues[side], len(state.queues[side])) for at, state in states.items()), most)
        if peeked is None:
            return 0
        frame, spans = peeked
        frame = with_tasks(frame, spans)
        values = self._context.values(side, frame)
        orders = outcomes(lambda part: self._sort_keys(side, frame[part], values[part]), frame.height)
        keys, times, stream_times = (frame[name].to_list() for name in (GROUP_KEY, TIME, STREAM_TIME))
        canonical = self._results.output.sides[side].canonical(frame[VALUE]).to_list()
        rows = map(AsofRow, keys, canonical, times, stream_times, cells(frame, HEADERS, None))
        changes = enumerate(zip(rows, orders, signs(frame).tolist(), strict=True))
        dropped: dict[str, list[int]] = {}
        for partition, start, stop in spans:
            state = states[partition]
            changed: dict[bytes, bytes] = {}  # the place and the join key of each changed right row
            for index, (row, order, sign) in islice(changes, stop - start):
                if isinstance(order, BaseException):
                    if sign > 0:
                        self._context.fail(side, reported_row(frame, index), order)  # type: ignore[arg-type]
                elif row.key is not None and order is not None:
                    place = key_prefix(row.key) + order + self._tiebreaks[side]
                    if reason := state.apply(side, place, row, sign):
                        dropped.setdefault(reason, []).append(index)
                    if side == RIGHT:
                        changed[place] = row.key
                elif side == LEFT:
                    state.emit(row, sign)
            for place, key in changed.items():
                state.correct(key, place)
            state.queues[side].consume(stop - start)
        for reason, indexes in dropped.items():
            self._context.drop(reason, frame[indexes])
        return frame.height

    def _sort_keys(self, side: int, frame: pl.DataFrame, values: list[Any]) -> list[bytes | None]:
        """Return the sort key of each row's compared value, or None for null.

        If the values are event times, also check that they fit the timestamps. Both sides must also use the same unit.
        """
        batch = numbered_batch(frame, self._node.sides[side].value, values)
        columns = batch.with_fields(dict.fromkeys(fields_of(self._node.order[side])))
        order = evaluated(columns, [self._order[side]]).to_series()
        if self._node.checks_times[side]:
            for compared, time in zip(order.to_list(), frame[TIME].to_list(), strict=True):
                if compared is not None:
                    check_event_time(compared, time)
        if any(self._node.checks_times) and order.dtype.is_numeric() and len(order) and order[0] is not None:
            units = time_units(float(order[0]), frame[TIME][0])
            if units and self._units[1 - side] and units.isdisjoint(self._units[1 - side]):
                raise ValueError("by and right_by of an as-of join are times in different units: convert one of them")
            self._units[side] = units
        keys = iter(sort_keys(order.drop_nulls(), descending=self._node.comparison.startswith("<")))
        return [None if is_null else next(keys) for is_null in order.is_null().to_list()]
