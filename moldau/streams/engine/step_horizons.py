"""Tracks when the results of a step become final, if late records revise them.

A process has one horizon for all its partitions of a step, because they run together. The step's operator gets the
horizon in place of its input's watermark, and needs no rule of its own.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

import polars as pl

from moldau.streams.aggregation.partial.partial_aggregates import WINDOW
from moldau.streams.aggregation.partial.window_assignment import pane_bounds
from moldau.streams.columnar.batch import TIME
from moldau.streams.dsl.time_rules import Revisions
from moldau.streams.dsl.timed_steps import revisions_of
from moldau.streams.dsl.topology import Step
from moldau.streams.dsl.windows import FixedWindow, Hopping
from moldau.streams.execution.input_rows import InputRows
from moldau.streams.execution.operator import InputProgress
from moldau.streams.state.revision_horizon import RevisionHorizon
from moldau.streams.state.time_progress import FUTURE, UNKNOWN


class StepHorizon(RevisionHorizon):
    """The horizon of an operator, or of a table of partial aggregates."""

    def __init__(self, step: Step, revisions: Revisions) -> None:
        super().__init__(revisions.timing.revise_ms)
        self._window = revisions.window
        self._retracting = [index for index, sent in enumerate(step.inputs) if sent.step.becomes_final]
        self._newest = UNKNOWN

    def note_rows(self, new: Sequence[InputRows], progress: Collection[InputProgress], now_ms: int) -> None:
        """Take an operator's new rows and the progress of its partitions, and move the horizon if that is due."""
        for rows in new:
            self.hold_earliest(rows.frame.get_column(TIME).to_numpy(), now_ms)
        distinct = {id(times): times for times in progress}.values()
        newest = max((time.shown for times in distinct for time in times.senders.values()), default=UNKNOWN)
        self.note_times(min(times.combined.closing for times in distinct), newest, now_ms)

    def note_parts(self, parts: pl.DataFrame, now_ms: int) -> None:
        """Take a table's new partial aggregates."""
        window = self._window
        assert isinstance(window, FixedWindow)
        panes = parts.get_column(WINDOW).to_numpy()
        starts = pane_bounds(window, panes)[0] if isinstance(window, Hopping) else panes
        self.hold(int(starts[starts + window.size_ms > self.time].min(initial=FUTURE)), now_ms)

    def note_times(self, closing: int, newest: int, now_ms: int) -> None:
        """Take the times of the input, as for `advance`. They move the horizon of a process that gets no rows."""
        if newest > self._newest:
            self._newest = newest
            self.hold(newest, now_ms)
        if self.is_due:
            self.advance(closing, newest)

    def for_operator(self, progress: InputProgress) -> InputProgress:
        """Return the progress with the horizon as its watermark. What an input can still retract is never final."""
        combined = self.applied(progress.combined)
        shown = min([combined.shown, *(progress.inputs[index].shown for index in self._retracting)])
        return progress._replace(combined=combined._replace(shown=shown))


def step_horizon(step: Step) -> StepHorizon | None:
    """Return a new horizon for a step, or None if late records do not revise its results."""
    revisions = revisions_of(step)
    return StepHorizon(step, revisions) if revisions is not None and revisions.timing.rules.revises else None
