"""Finds out whether the records of a topic still cover all rows of its captured table."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from moldau.serialization.changes.snapshot_marks import SnapshotMark, SnapshotState


class Coverage:
    """Tracks the snapshots in a topic. A TRUNCATE counts as a snapshot without rows.

    Deleted records do not matter if the topic still has a whole snapshot, and everything after it.
    """

    def __init__(self) -> None:
        self._running = 0  # the id of the newest snapshot that has rows
        self._ended = 0  # the id of the newest snapshot that has finished or was stopped
        self._totals: dict[int, int] = {}  # the row count of each finished snapshot, by its id
        self._counts: Counter[int] = Counter()  # the rows of each snapshot that the topic has
        # For each partition, the lowest snapshot id after which the partition cannot have lost a record.
        self._whole_since: dict[int, int] = {}

    def add(self, partition: int, mark: SnapshotMark | None, time_ms: int, count: int = 1) -> None:
        """Note a partition's next records, which have the same snapshot header. `time_ms` is the first timestamp."""
        if mark is None:
            self._whole_since.setdefault(partition, time_ms)  # a snapshot's id is its start time
            return
        is_part = mark.is_counted or mark.carrier
        self._whole_since.setdefault(partition, mark.id if is_part else mark.id + 1)
        if mark.is_counted:
            self._counts[mark.id] += count
            self._running = max(self._running, mark.id)
        if mark.state is not SnapshotState.READING:
            self._ended = max(self._ended, mark.id)
        if mark.state in (SnapshotState.LAST, SnapshotState.READ, SnapshotState.TRUNCATED):
            self._totals[mark.id] = mark.rows

    def add_empty(self, partition: int, expired_ms: int) -> None:
        """Note a partition without records, after all other partitions. Its records were older than `expired_ms`."""
        self._whole_since[partition] = max(expired_ms, self.finished)

    @property
    def finished(self) -> int:
        """The id of the newest snapshot that has finished, or 0."""
        return max(self._totals, default=0)

    @property
    def newest(self) -> int:
        """The id of the newest snapshot, or 0."""
        return max(self._running, self._ended)

    @property
    def is_being_read(self) -> bool:
        """Whether the connector has begun to read the table again, and has not finished."""
        return self._running > self._ended

    def may_lack_rows(self, ranges: Mapping[int, range]) -> bool:
        """Return whether the records before these offset ranges may have held current rows."""
        if not any(offsets.start for offsets in ranges.values()):
            return False
        return not self._totals or self._loss_ends(ranges) > self.finished or self.lacks_counted_rows(ranges)

    def lacks_counted_rows(self, ranges: Mapping[int, range]) -> bool:
        """Return whether records were deleted up to the newest snapshot, and some of its rows were not added."""
        newest = self.finished
        return self._loss_ends(ranges) == newest and self._counts[newest] < self._totals.get(newest, 0)

    def whole_running_snapshot(self, ranges: Mapping[int, range], expired_ms: int) -> int:
        """Return the id of the running snapshot if it has lost no rows, or else 0.

        If the topic begins with rows of that snapshot, earlier rows are missing only if it began before `expired_ms`.
        """
        loss_ends = self._loss_ends(ranges)
        is_whole = loss_ends < self._running or expired_ms < loss_ends == self._running
        return self._running if self.is_being_read and is_whole else 0

    def _loss_ends(self, ranges: Mapping[int, range]) -> float:
        """Return the lowest snapshot id after which no partition has lost a record."""
        trimmed = (partition for partition, offsets in ranges.items() if offsets.start)
        return max((self._whole_since.get(partition, float("inf")) for partition in trimmed), default=0)
