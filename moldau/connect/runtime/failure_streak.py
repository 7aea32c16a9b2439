"""Tracks a task's consecutive failures. Decides when the task has recovered, and when to reset its restart delay.

A task has recovered when it commits past the record that failed. If that record is unknown, committing any record is
enough. Such a commit does not reset the delay if the failure was permanent, that is, one that a user must fix. A task
has also recovered after running for `moldau.restart.reset.ms`.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass

from moldau.client.pipeline.model import RecordPosition
from moldau.connect.records import Offsets, TopicPartition
from moldau.core.base.backoff import Backoff

STABLE_S = 30.0


@dataclass
class FailureStreak:
    """The failures of one task since it last recovered. Running for `stable_s` always counts as a recovery."""

    backoff: Backoff
    stable_s: float = STABLE_S
    clock: Callable[[], float] = time.monotonic
    _working_since_s: float | None = None  # None until the connector has started
    _note: str = ""
    _record: RecordPosition | None = None
    _is_permanent: bool = False

    @property
    def note(self) -> str:
        """The last failure, to show in the status of a restarted task. It is empty once the task has recovered."""
        return "" if self._is_stable() else self._note

    def working(self) -> None:
        """Note that the task's connector has started."""
        if self._working_since_s is None:
            self._working_since_s = self.clock()

    def failed(self, why: str, record: RecordPosition | None, *, is_permanent: bool) -> None:
        """Note that the task has failed.

        `record` is the record that caused the failure, if known. `is_permanent` means that the failure repeats until a
        user acts.
        """
        if self._is_stable():
            self.backoff.succeeded()
        # A failure during startup needs no note, because the next successful start resolves it.
        self._note = "" if self._working_since_s is None else f"restarted after a failure: {why}"
        self._record = record
        self._is_permanent = is_permanent
        self._working_since_s = None

    def committed(self, records: int, offsets: Offsets) -> bool:
        """Note a commit, and return whether the task has recovered from its last failure.

        `offsets` are the offsets that a sink committed. A commit alone proves nothing: a stuck task still commits the
        records before its bad record, and records of other partitions or files.
        """
        if (record := self._record) is not None:
            is_past = offsets.get(TopicPartition(record.topic, record.partition), -1) > record.offset
        else:
            is_past = records > 0
        if not (is_past or self._is_stable()):
            return False
        if record is not None or not self._is_permanent:
            self.backoff.succeeded()
        self._note = ""
        self._record = None
        return True

    def _is_stable(self) -> bool:
        """Return whether the task has run for `stable_s` without a failure."""
        since_s = self._working_since_s
        return since_s is not None and self.clock() - since_s >= self.stable_s
