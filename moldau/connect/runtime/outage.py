"""Reports that a task's target or schema registry is unavailable, and limits how long --once waits for it."""

from __future__ import annotations

import logging
import math
import time

from moldau.client.connect_rest import TaskWait
from moldau.connect.batching import TargetUnavailable
from moldau.connect.retries import RetryPolicy
from moldau.connect.runtime.tasks import ConnectorTaskFailed, WorkerTask
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.serialization.errors import RegistryUnavailable

logger = logging.getLogger("moldau.connect")

_REMINDER_S = 60.0
# Frequent retries are harmless, because the converter sends no request until its own backoff has passed.
_REGISTRY_RETRY_S = (0.05, 1.0)


class Outage:
    """Tracks a period in which a task's target is unavailable.

    The task stays RUNNING, and its `trace` says why no records move.
    """

    subject = "the target"
    brief_s = 1.0

    def __init__(self, task: WorkerTask, once_timeout_s: float) -> None:
        self.failures = 0
        self.retries = RetryPolicy()
        self._task = task
        self._longest_s = once_timeout_s if task.once else math.inf
        self._limit = f"{once_timeout_s:.0f} s"
        self._since_s = self._failing_s = 0.0
        self._logged_s = -math.inf

    @property
    def is_on(self) -> bool:
        """Whether the target is currently unavailable."""
        return self.retries.error is not None

    @property
    def is_brief(self) -> bool:
        """Whether the outage has been too short to react to.

        A brief outage is not logged. Partitions are not paused either, because pausing discards fetched records.
        """
        return self.is_on and max(self.retries.due_s, time.monotonic()) - self._since_s < self.brief_s

    def failed(self, error: TargetUnavailable) -> None:
        """Report a failed attempt and schedule a retry. Raise ConnectorTaskFailed if --once has waited too long."""
        now_s = time.monotonic()
        task = self._task
        if not self.is_on:
            self._since_s = self._failing_s = now_s
        self.failures += 1
        why = task.redactor.without_known(str(error))
        if error.retry_after_s == 0:  # the target is slow but not down, so restart the timeout of --once
            self._failing_s = now_s
        if now_s - self._failing_s >= self._longest_s:
            advice = "No record was skipped; run again when the outage is over"
            raise ConnectorTaskFailed(f"{self.subject} is still unavailable after {self._limit}: {why}. {advice}")
        self.retries.failed(error, obeys=True)
        self.retries.due_s = min(self.retries.due_s, self._failing_s + self._longest_s)
        wait = TaskWait.SLOW_TARGET if error.retry_after_s == 0 else TaskWait.OUTAGE
        task.waiting(f"waiting for {self.subject}: {why}", wait)
        if not self.is_brief and now_s - self._logged_s >= _REMINDER_S:
            self._logged_s = now_s
            logger.warning("%s is %s", task.name, task.trace)

    def end(self) -> None:
        """End the current outage, if any, and mark the task as working again."""
        if self.is_on:
            if self._logged_s >= self._since_s:
                logger.info("%s continues after %.0f s", self._task.name, time.monotonic() - self._since_s)
            self.retries.reset()
            self._task.working(self._task.state)


class RegistryOutage(Outage):
    """Tracks a period in which the converters wait for the schema registry."""

    subject = "the schema registry"
    brief_s = 0.0

    def __init__(self, task: WorkerTask, worker: WorkerSettings) -> None:
        super().__init__(task, worker.registry_wait_ms / 1000)
        self._limit = f"{WorkerSettings.registry_wait_ms.name}={worker.registry_wait_ms}"

    def conversion_failed(self, error: RegistryUnavailable) -> None:
        shortest_s, longest_s = _REGISTRY_RETRY_S
        self.failed(TargetUnavailable(str(error), min(max(error.retry_after_s, shortest_s), longest_s)))
