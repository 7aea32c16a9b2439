"""The operator for window functions. `pending_changes` describes its store."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import groupby, repeat
from typing import Any

import numpy as np
import polars as pl

from moldau.streams.columnar.batch import CHANGE, STREAM_TIME, TIME, deferred_values
from moldau.streams.columnar.frames import QUERY_ROWS, cells, take_rows
from moldau.streams.columnar.grouping import find_groups, sort_order
from moldau.streams.columnar.kernel_loading import load_kernels
from moldau.streams.columnar.owners import TASK, values_by_owner
from moldau.streams.dsl.column_layout import ColumnLayout
from moldau.streams.dsl.over.step import OverNode
from moldau.streams.execution.error_handling import RECORD_ERRORS, reported_row
from moldau.streams.execution.input_rows import InputRows, merged_rows
from moldau.streams.execution.operator import (
    GROUP_KEY,
    VALUE,
    InputProgress,
    Operator,
    OperatorContext,
    StepContext,
    without_late,
)
from moldau.streams.execution.step_kind import Traces, Traits
from moldau.streams.execution.work_budget import work_in_turn
from moldau.streams.operators.over.candidates import CandidateFilter, candidate_filter_of, due_times
from moldau.streams.operators.over.pending_changes import PendingChanges, group_prefix
from moldau.streams.operators.over.results import Results, group_key_decoder
from moldau.streams.operators.over.rows import RowBuilder
from moldau.streams.operators.over.sorted_groups import RowChange
from moldau.streams.operators.over.trailing_rows import store_trailing
from moldau.streams.state.time_progress import FUTURE, UNKNOWN, TimeProgress


class OverOperator(Operator[PendingChanges]):
    """Computes the window functions of `Stream.over`."""

    def __init__(self, node: OverNode, context: StepContext) -> None:
        super().__init__(node, context)
        self._node = node
        self._builder = RowBuilder(node)
        self._results = Results(node, context)

    @staticmethod
    def traits(node: OverNode) -> Traits:
        return Traits(
            has_timers=node.is_timed,
            grace_ms=node.grace_ms,
            is_packed=node.ranks_changing_rows and load_kernels() is not None,  # Only kernels scan such a store fast.
            uses_slots=node.takes_retractions and not node.is_timed,
            sender_inputs=(),
            traces=Traces.BY_KEY_AND_TIME if node.is_timed else Traces.BY_KEY,
            result_key=group_key_decoder(node),
        )

    @staticmethod
    def combiner(node: OverNode, _layout: ColumnLayout) -> CandidateFilter | None:
        return candidate_filter_of(node, of_results=False)

    @staticmethod
    def result_filter(node: OverNode) -> CandidateFilter | None:
        return candidate_filter_of(node, of_results=True)

    def open(self, context: OperatorContext) -> PendingChanges:
        return PendingChanges(self._node, context, self._results)

    def advance(
        self, states: Mapping[int, PendingChanges], inputs: Sequence[InputRows], progress: InputProgress, now_ms: int
    ) -> list[TimeProgress]:
        """Apply the changes that are due, delete unneeded rows, and return the time progress of the outputs."""
        times = progress.combined
        node = self._node
        for _, alike in groupby(inputs, lambda rows: VALUE in rows.frame.columns):
            self._take(states, merged_rows(list(alike)))
        for state in states.values():
            state.prepare()
        if not node.is_timed:
            is_done = self._context.in_pieces(partial(self._apply, deque(states.values()), FUTURE, now_ms))
            for state in states.values():
                state.store_new()
            return [times if is_done else TimeProgress()] * len(states)
        final, closed = (self._window_start(time - node.grace_ms) for time in (times.shown, times.closing))
        times = times._replace(shown=final, closing=closed)
        released = FUTURE if times.ended and node.window is None and not node.timing.given_grace_ms else closed
        is_done = self._context.in_pieces(partial(self._apply, deque(states.values()), released, now_ms))
        dues = [None if is_done else state.first_due(released) for state in states.values()]
        if finished := deque(state for state, due in zip(states.values(), dues, strict=True) if due is None):
            for state in finished:
                state.expire_before(final)
            self._context.in_pieces(partial(self._forget, finished, closed, now_ms))
        return [times if due is None else times.held_back(self._window_start(due)) for due in dues]

    def _apply(self, states: deque[PendingChanges], before: int, now_ms: int, most_rows: int) -> int:
        """Apply about `most_rows` changes that are due before a time, emit the results, and return the count."""
        count = work_in_turn(states, lambda state, most: state.apply(before, now_ms, most), most_rows)
        self._results.flush()
        return count

    @staticmethod
    def _forget(states: deque[PendingChanges], closed: int, now_ms: int, most_groups: int) -> int:
        return work_in_turn(states, lambda state, most: state.forget(closed, now_ms, most), most_groups)

    def _take(self, states: Mapping[int, PendingChanges], frame: pl.DataFrame) -> None:
        """Buffer input rows as changes, and drop the late and expired ones."""
        node = self._node
        if node.is_timed:
            dues = due_times(node, frame[TIME]).to_numpy()
            is_expired = dues < values_by_owner({at: state.expired_before for at, state in states.items()}, frame)
            # With retractions, treat no row as late. Otherwise a row could be accepted and its retraction dropped.
            is_late = (dues < frame[STREAM_TIME].to_numpy() - node.grace_ms) & (not node.takes_retractions)
            frame = without_late(self._context, frame, is_late, is_expired)
        if node.ranks_changing_rows and len(states) == 1:
            frame = self._without_trailing(next(iter(states.values())), frame)
        if frame.height:
            self._hold(states, _by_group(frame))

    def _window_start(self, time: int) -> int:
        """Return the start of the window that contains `time`, or `time` itself if the step has no window."""
        return max(UNKNOWN, time if self._node.window is None else self._node.window.start(time))

    def _without_trailing(self, state: PendingChanges, frame: pl.DataFrame) -> pl.DataFrame:
        """Store the changes of a large batch that cannot affect the top-N, and return the other changes."""
        if frame.height < QUERY_ROWS or not state.groups.cutoffs or not self._builder.has_columns:
            return frame
        groups = find_groups(frame[GROUP_KEY].to_frame())
        if 2 * len(groups.firsts) > frame.height:  # At least one change of each group would remain.
            return frame
        group_keys = frame[GROUP_KEY].gather(groups.firsts).to_list()
        lazy = deferred_values(lambda: self._values(frame), frame.height)
        values = self._values(frame) if VALUE in frame.columns else lazy
        try:
            rows = self._builder.columns(frame, values)
            self._check_size(int(rows.keys.sizes.max()), group_keys)
        except RECORD_ERRORS:
            return frame  # `_hold` finds and reports the bad records.
        kinds = frame[CHANGE].to_numpy() if CHANGE in frame.columns else np.ones(frame.height)
        prefixes = [group_prefix(0, group_key) for group_key in group_keys]
        cutoffs = list(map(state.groups.cutoffs.get, prefixes))
        signs = np.where(kinds > 0, 1, -1)
        return take_rows(frame, store_trailing(state.store, rows, signs, groups, prefixes, cutoffs))

    def _values(self, frame: pl.DataFrame) -> list[Any]:
        return self._context.values(0, frame) if VALUE in frame.columns else self._node.of.from_columns(frame)

    def _check_size(self, row_key_bytes: int, group_keys: list[bytes]) -> None:
        # Allow for three times the key's size, because the stored value repeats most of the key.
        self._context.clock.size_limit.check(3 * (row_key_bytes + max(map(len, group_keys))), self._node.name)

    def _hold(self, states: Mapping[int, PendingChanges], frame: pl.DataFrame) -> None:
        """Buffer input records as changes. A retraction cancels a buffered insert of the same row."""
        node = self._node
        values = self._values(frame)
        signs = [1 if kind > 0 else -1 for kind in cells(frame, CHANGE, 1)]
        group_keys = frame[GROUP_KEY].to_list()
        try:
            row_keys, rows = self._builder.rows(frame, values)
            self._check_size(max(map(len, row_keys)), group_keys)
        except RECORD_ERRORS as error:
            if frame.height > 1:
                self._hold(states, frame[: frame.height // 2])
                self._hold(states, frame[frame.height // 2 :])
            # Report only inserts. A failing retraction was already reported when its row was inserted.
            elif signs[0] > 0:
                self._context.fail(0, reported_row(frame, 0), error)
            return
        dues = due_times(node, frame[TIME]).to_list() if node.is_timed else repeat(0)
        columns = frame[TASK].to_list(), row_keys, rows, group_keys, dues, signs
        for owner, row_key, row, group_key, due, sign in zip(*columns, strict=False):
            changes = states[owner].new[due, group_key]
            if row_key not in changes:
                changes[row_key] = RowChange(row_key, sign, row)
            elif copies := sign + changes.pop(row_key).copies:
                changes[row_key] = RowChange(row_key, copies, row)


def _by_group(frame: pl.DataFrame) -> pl.DataFrame:
    """Put the rows of each group together, in their order. Their objects are then close together in memory."""
    if frame.height < QUERY_ROWS:
        return frame
    return take_rows(frame, sort_order(find_groups(frame[GROUP_KEY].to_frame()).numbers))
