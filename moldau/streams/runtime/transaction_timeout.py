"""A single call, and all calls on the results of one commit, should finish within `transaction.timeout.ms` (10 s).

Records are processed in chunks of about 0.3 seconds, so a program with a slow function still commits. If a transaction
times out, its chunk is processed again, one record at a time. If a commit times out twice, the program warns and raises
the timeout, up to four minutes, until its commits are quick again. A timeout that you set never changes.

Implementation:

Raises the transaction timeout while the work of one commit does not fit into it.

Otherwise the broker would abort the same transaction again and again. The timeout is short at other times, because it
is also the longest that a killed process's transaction blocks readers.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager

logger = logging.getLogger("moldau.streams")

SETTING = "transaction.timeout.ms"
DEFAULT_MS = 10_000
_LONGEST_MS = 240_000  # less than max.poll.interval.ms, because the group is not polled during the work
_FACTOR = 4
_OVERRUNS = 2  # a single one may be a frozen process
_QUICK_COMMITS = 300  # in a row, after which the default applies again


class TransactionTimeout:
    """Outlasts a session. `settings`: the client settings; a timeout that is set there never changes."""

    def __init__(self, settings: Mapping[str, object], now_s: Callable[[], float] = time.monotonic) -> None:
        self._is_fixed = SETTING in settings
        self.ms = int(str(settings.get(SETTING, DEFAULT_MS)))
        self._now_s = now_s
        self._worked_s = 0.0  # since the last commit
        self._overruns = 0
        self._quick_commits = 0

    @contextmanager
    def working(self) -> Iterator[None]:
        """Only processing counts: a longer timeout does not help against an outage."""
        began_s = self._now_s()
        try:
            yield
        finally:
            self._worked_s += self._now_s() - began_s

    def committed(self) -> None:
        is_quick = 2000 * self._take_worked_s() < DEFAULT_MS
        self._quick_commits = self._quick_commits + 1 if is_quick else 0
        if self._quick_commits >= _QUICK_COMMITS:
            self.reset()

    def failed(self) -> None:
        """The session has ended with an error."""
        worked_s = self._take_worked_s()
        if worked_s * 1000 < 0.8 * self.ms:  # the rest may have gone into writing
            return
        self._overruns, self._quick_commits = self._overruns + 1, 0
        if self._overruns < _OVERRUNS:
            return
        problem = f"one commit needed {worked_s:.0f} s or more, and {SETTING} is {self.ms}"
        if self._is_fixed or self.ms == _LONGEST_MS:
            logger.warning("%s: set it higher", problem)
        else:
            self.ms = min(_FACTOR * self.ms, _LONGEST_MS)
            logger.warning("%s: using %d until commits are quick again", problem, self.ms)

    def reset(self) -> None:
        self._overruns = 0
        if not self._is_fixed:
            self.ms = DEFAULT_MS

    def _take_worked_s(self) -> float:
        worked_s, self._worked_s = self._worked_s, 0.0
        return worked_s
