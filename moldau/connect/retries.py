"""Decides when and how often a sink retries a failed call.

Only `TargetUnavailable` is retried, and it never causes a record to be skipped. `BadRecords` is handled according to
`errors.tolerance`. Any other error fails the task. The task also fails when the retries are used up.
"""

from __future__ import annotations

import time

from moldau.connect.batching import TargetUnavailable
from moldau.core.base.backoff import Backoff


class RetryPolicy:
    """Schedules retries with exponential backoff and jitter, between `first_ms` and `longest_ms`."""

    def __init__(self, first_ms: int = 100, longest_ms: int = 10_000, max_retries: int | None = None) -> None:
        self._first_s = first_ms / 1000
        self._backoff = Backoff(self._first_s, max(first_ms, longest_ms) / 1000)
        self._max_retries = max_retries
        self.error: TargetUnavailable | None  # the most recent of the consecutive failures
        self.reset()

    @property
    def left_s(self) -> float:
        """The seconds until the next attempt."""
        return max(0.0, self.due_s - time.monotonic())

    @property
    def tries(self) -> int:
        """The number of consecutive failures."""
        return self._backoff.tries

    def failed(self, error: TargetUnavailable, *, obeys: bool = False) -> bool:
        """Record a failure and schedule a retry. Return False if no retries are left.

        If the error has a `retry_after_s`, the wait is at least that long. With `obeys`, it is exactly that long.
        """
        if self._backoff.tries == self._max_retries:
            return False
        wait_s = min(max(self._backoff.failed(), self._first_s), self._backoff.longest_s)
        now_s = time.monotonic()
        self.error = error
        self.allowed_s = now_s + (error.retry_after_s or 0)
        self.due_s = max(self.allowed_s, now_s if obeys and error.retry_after_s is not None else now_s + wait_s)
        return True

    def reset(self) -> None:
        """Forget earlier failures, so that the backoff starts again at its shortest wait."""
        self._backoff.succeeded()
        self.error = None
        # `due_s` is the planned time of the retry. `allowed_s` is the earliest time that the target allows for it.
        self.due_s = self.allowed_s = 0.0
