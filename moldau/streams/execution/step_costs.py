"""Measures where an engine spends its time, so that a user can see which step makes a program slow."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable

from moldau.streams.columnar.kernel_loading import WORK_CLOCK
from moldau.streams.dsl.topology import Step


class StepCosts:
    """The wall-clock time of each step, without the time of the steps that it runs.

    Measure a step with `with costs.of(step)`. Other threads may read single items of `seconds` and `row_by_row`,
    whose keys are `Step.number`.
    """

    def __init__(self, now_s: Callable[[], float] = WORK_CLOCK.now_s) -> None:
        self.seconds: defaultdict[int, float] = defaultdict(float)
        self.row_by_row: dict[int, str] = {}  # why a source's last large batch was not decoded by column, or ""
        self._now_s = now_s
        self._running: list[int] = []
        self._since_s = 0.0

    def of(self, step: Step) -> StepCosts:
        """Start measuring a step, and return the context manager that stops it."""
        now_s = self._now_s()
        if self._running:
            self.seconds[self._running[-1]] += now_s - self._since_s
        self._running.append(step.number)
        self._since_s = now_s
        return self

    def __enter__(self) -> None:
        return None

    def __exit__(self, *_: object) -> None:
        now_s = self._now_s()
        self.seconds[self._running.pop()] += now_s - self._since_s
        self._since_s = now_s
