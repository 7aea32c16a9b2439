"""Increases the transaction timeout if processing between two commits takes longer than the timeout.

Otherwise the broker would abort the same transaction again and again. Normally the timeout is kept short, because the
open transaction of a killed process blocks readers until it times out.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager

logger = logging.getLogger("moldau.streams")

SETTING = "transaction.timeout.ms"
DEFAULT_MS = 10_000
# Each stateful step adds partitions to a transaction, so a large program starts with a longer timeout.
_MS_PER_STAGE = 250
_LONGEST_DEFAULT_MS = 60_000
# The longest transaction timeout. It is below max.poll.interval.ms, because the consumer is not polled during the work.
_LONGEST_MS = 240_000
_FACTOR = 4
# The timeout is increased after this many transactions have exceeded it. A single case may be due to a paused process.
_OVERRUNS = 2
_QUICK_COMMITS = 300  # return to the default after this many quick commits in a row


class TransactionTimeout:
    """Adapts the transaction timeout to the duration of commits, across sessions.

    A timeout that the user has set in the client `settings` never changes. `stages` is the number of the program's
    stateful steps.
    """

    def __init__(
        self, settings: Mapping[str, object], now_s: Callable[[], float] = time.monotonic, *, stages: int = 0
    ) -> None:
        self._default_ms = min(max(DEFAULT_MS, stages * _MS_PER_STAGE), _LONGEST_DEFAULT_MS)
        self._is_fixed = SETTING in settings
        self.ms = int(str(settings.get(SETTING, self._default_ms)))
        self._now_s = now_s
        self._worked_s = 0.0  # the time spent on work since the last commit
        self._overruns = 0
        self._quick_commits = 0

    @contextmanager
    def working(self) -> Iterator[None]:
        """Count the block's duration as processing time.

        Do not use this around waits for the cluster, because a longer timeout does not help against an outage.
        """
        began_s = self._now_s()
        try:
            yield
        finally:
            self._worked_s += self._now_s() - began_s

    def committed(self) -> None:
        """Record a successful commit. After many quick commits, return to the default timeout."""
        is_quick = 2000 * self._take_worked_s() < self._default_ms
        self._quick_commits = self._quick_commits + 1 if is_quick else 0
        if self._quick_commits >= _QUICK_COMMITS:
            self.reset()

    def failed(self) -> None:
        """Record a failure. Increase the transaction timeout if processing has repeatedly been too slow for it."""
        worked_s = self._take_worked_s()
        if worked_s * 1000 < 0.8 * self.ms:  # 80% already counts as too slow, because writing takes time too
            return
        self._overruns = self._overruns + 1
        self._quick_commits = 0
        if self._overruns < _OVERRUNS:
            return
        problem = f"one commit needed {worked_s:.0f} s or more, and {SETTING} is {self.ms}"
        if self._is_fixed or self.ms == _LONGEST_MS:
            logger.warning("%s: set it higher", problem)
        else:
            self.ms = min(_FACTOR * self.ms, _LONGEST_MS)
            logger.warning("%s: using a timeout of %d ms until commits are quick again", problem, self.ms)

    def reset(self) -> None:
        self._overruns = 0
        if not self._is_fixed:
            self.ms = self._default_ms

    def _take_worked_s(self) -> float:
        worked_s = self._worked_s
        self._worked_s = 0.0
        return worked_s
