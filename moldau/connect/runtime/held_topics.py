"""Lets a sink task pause a topic that fails, and continue with its other topics.

A topic that is paused after a failure is called held. Its records wait, and none is skipped. One held topic is retried
after each restart delay.

A sink does not have to say which topic failed. If several topics have uncommitted records, all become suspects, and
each is then written alone:

    normal -> suspect (written and committed alone) -> held (paused) -> suspect again when its retry is due

Each failure ends the task's run, so no sink instance is used after an exception. The suspects and the held topics are
kept across runs.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Set
from typing import NamedTuple

from moldau.client.pipeline.model import PipelineError
from moldau.core.base.backoff import Backoff

_TURN_S = 1.0  # the minimum time between retries, so that the other topics can be read


class TopicFailure(NamedTuple):
    error: BaseException
    reported: PipelineError
    trace: str


class HeldTopics:
    """Tracks the topics that made a sink task fail, and schedules their retries.

    `failures` is replaced instead of changed, because other threads read it.
    """

    def __init__(self, backoff: Backoff, clock: Callable[[], float] = time.monotonic) -> None:
        self.failures: dict[str, TopicFailure] = {}  # in the order of their retries
        self.suspects: set[str] = set()
        self._retried: str | None = None
        self._backoff = backoff
        self._clock = clock
        self._wait_s = _TURN_S
        self._due_s = math.inf

    @property
    def paused(self) -> Set[str]:
        """The topics that must not be read now."""
        return self.failures.keys() - {self._retried}

    def blame(self, topics: Set[str], failure: TopicFailure) -> bool:
        """Record a failure that one of these topics has caused.

        If there is only one topic, it is paused. Otherwise each topic will be written alone, to find the cause.

        Return whether a restart of the task can help, which is the case if a topic was paused or is newly suspected.
        """
        is_new = not topics <= self.suspects
        self.suspects |= topics
        if len(topics) != 1:
            return is_new
        (topic,) = topics
        self._forget(topic)
        self.failures = {**self.failures, topic: failure}
        self._retried, self._due_s, self._wait_s = None, math.inf, max(self._backoff.failed(), _TURN_S)
        return True

    def retry_if_due(self) -> None:
        """Resume the next topic that was paused after a failure, if its retry is due.

        The delay starts at the first call, so that the time spent joining the group does not count.
        """
        now_s = self._clock()
        self._due_s = min(self._due_s, now_s + self._wait_s)
        if now_s >= self._due_s:
            self._forget(self._retried)  # the last retry found no records to write, so do not pause that topic again
            self._retried = next(iter(self.failures), None)
            self._due_s = math.inf

    def release(self, topic: str) -> None:
        """Treat a topic as healthy again, because its records were written.

        If the topic was paused after a failure, retry the next paused topic at once. The same repair may have fixed
        both topics.
        """
        self.suspects.discard(topic)
        if topic in self.failures:
            self._forget(topic)
            self._backoff.succeeded()
            self._due_s = -math.inf

    def _forget(self, topic: str | None) -> None:
        self.failures = {name: failure for name, failure in self.failures.items() if name != topic}
