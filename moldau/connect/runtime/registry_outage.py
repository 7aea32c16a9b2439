"""What a task reports while its converters wait for the schema registry, and how long --once waits."""

from __future__ import annotations

import logging
import math
import time

from moldau.connect.runtime.tasks import ConnectorTaskFailed, WorkerTask
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.serialization.errors import RegistryUnavailable

logger = logging.getLogger("moldau.connect")

_REMINDER_S = 60.0
_RETRY_S = (0.05, 1.0)  # the converter has its own backoff: an early call sends no request


class RegistryOutage:
    """The task stays RUNNING, and its `trace` says why no records move."""

    def __init__(self, task: WorkerTask, worker: WorkerSettings) -> None:
        self._task = task
        self._longest_ms = worker.registry_wait_ms if task.once else math.inf
        self._since_s: float | None = None
        self._logged_s = -math.inf

    def failed(self, error: RegistryUnavailable) -> float:
        """Returns the seconds until the next attempt. Raises ConnectorTaskFailed when --once has waited too long."""
        now_s, task = time.monotonic(), self._task
        if self._since_s is None:
            self._since_s = now_s
        why = task.redactor.without_known(str(error))
        if (now_s - self._since_s) * 1000 >= self._longest_ms:
            raise ConnectorTaskFailed(
                f"the schema registry is still unavailable after {WorkerSettings.registry_wait_ms.name}="
                f"{self._longest_ms}: {why}. No record was skipped; run again when it is back"
            )
        task.waiting(f"waiting for the schema registry: {why}")
        if now_s - self._logged_s >= _REMINDER_S:
            self._logged_s = now_s
            logger.warning("%s is %s", task.name, task.trace)
        return min(max(error.retry_after_s, _RETRY_S[0]), _RETRY_S[1])

    def end(self) -> None:
        """The records are converted."""
        if self._since_s is not None:
            logger.info("%s continues after %.0f s", self._task.name, time.monotonic() - self._since_s)
            self._since_s, self._logged_s = None, -math.inf
            self._task.working(self._task.state)
