"""What a sink task reports while its target is unavailable, and when it tries again."""

from __future__ import annotations

import logging
import math
import time

from moldau.connect.batching import TargetUnavailable
from moldau.connect.runtime.tasks import ConnectorTaskFailed, WorkerTask

logger = logging.getLogger("moldau.connect")

_REMINDER_S = 60.0
_FIRST_WAIT_S, _LONGEST_WAIT_S = 0.1, 10.0
_BRIEF_S = 1.0


class TargetOutage:
    """The task stays RUNNING, and its `trace` says why no records move."""

    def __init__(self, task: WorkerTask, once_timeout_s: float) -> None:
        self._task = task
        self._longest_s = once_timeout_s if task.once else math.inf
        self._since_s: float | None = None
        self._failing_s = 0.0
        self._logged_s = -math.inf
        self._wait_s = _FIRST_WAIT_S
        self._retry_s = 0.0
        self.failures = 0

    @property
    def is_on(self) -> bool:
        return self._since_s is not None

    @property
    def is_brief(self) -> bool:
        """Too short so far to pause the partitions, which discards what the consumer has fetched."""
        return self._since_s is not None and max(self._retry_s, time.monotonic()) - self._since_s < _BRIEF_S

    @property
    def left_s(self) -> float:
        """Until the next attempt."""
        return max(0.0, self._retry_s - time.monotonic())

    def failed(self, error: TargetUnavailable) -> None:
        """Raises ConnectorTaskFailed when --once has waited too long."""
        now_s, task = time.monotonic(), self._task
        if self._since_s is None:
            self._since_s = self._failing_s = now_s
        self.failures += 1
        why = task.redactor.without_known(str(error))
        if error.retry_after_s == 0:  # it is only slow, so --once waits for it
            self._failing_s = now_s
        if now_s - self._failing_s >= self._longest_s:
            raise ConnectorTaskFailed(
                f"the target is still unavailable after {self._longest_s:.0f} s: {why}. No record was skipped; run "
                "again when it is back"
            )
        wait_s = self._wait_s if error.retry_after_s is None else error.retry_after_s
        self._retry_s = min(now_s + wait_s, self._failing_s + self._longest_s)
        self._wait_s = min(2 * self._wait_s, _LONGEST_WAIT_S)
        task.waiting(f"waiting for the target: {why}")
        if not self.is_brief and now_s - self._logged_s >= _REMINDER_S:
            self._logged_s = now_s
            logger.warning("%s is %s", task.name, task.trace)

    def end(self) -> None:
        if self._since_s is not None:
            if self._logged_s >= self._since_s:
                logger.info("%s continues after %.0f s", self._task.name, time.monotonic() - self._since_s)
            self._since_s, self._wait_s, self._retry_s = None, _FIRST_WAIT_S, 0.0
            self._task.working(self._task.state)
