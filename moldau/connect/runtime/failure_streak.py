"""A failed task restarts automatically, after a delay that doubles with each failure.

The task has recovered when it commits past the record that failed, or commits any record if that one is not known. It
has also recovered after running for `moldau.restart.reset.ms`. Until then, the `trace` in its status shows the failure.
Progress in other partitions or files does not reset the delay.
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
    """The failures of one task since it last recovered. A run that works for `stable_s` has recovered from any."""

    backoff: Backoff
    stable_s: float = STABLE_S
    clock: Callable[[], float] = time.monotonic
    _working_since_s: float | None = None  # None while a run starts
    _note: str = ""
    _record: RecordPosition | None = None
    _is_permanent: bool = False

    @property
    def note(self) -> str:
        """The last failure, for the status of a task that runs again. Empty once the task has got past it."""
        return "" if self._is_stable() else self._note

    def working(self) -> None:
        """The run has started its connector."""
        if self._working_since_s is None:
            self._working_since_s = self.clock()

    def failed(self, why: str, record: RecordPosition | None, *, is_permanent: bool) -> None:
        """End a run. `record` caused the failure, if it is known. A permanent failure repeats until a user acts."""
        if self._is_stable():
            self.backoff.succeeded()
        # A run that starts has got past a failure of the start.
        self._note = "" if self._working_since_s is None else f"restarted after a failure: {why}"
        self._record, self._is_permanent, self._working_since_s = record, is_permanent, None

    def committed(self, records: int, offsets: Offsets) -> bool:
        """Take note of a commit, with a sink's `offsets`. Return whether the task has got past its last failure.

        A stuck task commits too: the offsets before its bad record, and the records of other partitions or files.
        """
        if (record := self._record) is not None:
            is_past = offsets.get(TopicPartition(record.topic, record.partition), -1) > record.offset
        else:
            is_past = records > 0
        if not (is_past or self._is_stable()):
            return False
        if record is not None or not self._is_permanent:
            self.backoff.succeeded()
        self._note, self._record = "", None
        return True

    def _is_stable(self) -> bool:
        since_s = self._working_since_s
        return since_s is not None and self.clock() - since_s >= self.stable_s
