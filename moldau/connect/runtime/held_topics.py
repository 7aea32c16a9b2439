"""A sink task that fails on one of its topics holds that topic back, and continues with the others.

The task is `FAILED` meanwhile, and its errors name each such topic. The topic's records wait, and none is skipped. The
task retries one held topic after each restart delay. Restart the task to retry all of them at once. With `--once`, the
task fails when it has written the other topics.

A locked table, a blocked index or an unavailable URL with `${topic}` is held back too, but the task stays `RUNNING`.

Implementation:
The sink need not say which topic has failed. If several have uncommitted records, each is next written alone:

    written with the others -> suspect: written and committed alone -> held: paused -> suspect again, when it is due

Each failure ends the run, so no sink instance is used after an exception. This state outlasts the runs.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Set
from typing import NamedTuple

from moldau.client.pipeline.model import PipelineError
from moldau.core.base.backoff import Backoff

_TURN_S = 1.0  # the least time between retries, in which the other topics are read


class TopicFailure(NamedTuple):
    error: BaseException
    reported: PipelineError
    trace: str


class HeldTopics:
    """The topics that have failed one task. `failures` is replaced and never changed, because other threads read it."""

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
        """Note a failure that one of these topics has caused. Return whether the next run can get further."""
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
        """Let the next held topic be read. The wait begins with the first call, so joining the group does not count."""
        now_s = self._clock()
        self._due_s = min(self._due_s, now_s + self._wait_s)
        if now_s >= self._due_s:
            self._forget(self._retried)  # it had no records for this task
            self._retried, self._due_s = next(iter(self.failures), None), math.inf

    def release(self, topic: str) -> None:
        """Note that a suspect's records were written. The same repair may have helped the next held topic."""
        self.suspects.discard(topic)
        if topic in self.failures:
            self._forget(topic)
            self._backoff.succeeded()
            self._due_s = -math.inf

    def _forget(self, topic: str | None) -> None:
        self.failures = {name: failure for name, failure in self.failures.items() if name != topic}
