"""Finds out whether the records of a topic still cover all rows of its captured table."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

import numpy as np

from moldau.serialization.changes.snapshot_marks import SnapshotState, find_mark
from moldau.streams.columnar.headers import unpack_headers
from moldau.streams.columnar.records import RecordColumns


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

    def add(self, partition: int, records: RecordColumns) -> None:
        """Note the snapshot headers of a partition's next records."""
        cells, indexes = records.header_runs()
        for cell, count in zip(cells, np.bincount(indexes, minlength=len(cells)).tolist(), strict=True):
            if not count:
                continue
            if (mark := find_mark(unpack_headers(cell))) is None:
                self._whole_since.setdefault(partition, int(records.timestamps[0]))  # a snapshot's id is its start time
                continue
            is_part = mark.is_counted or mark.carrier
            self._whole_since.setdefault(partition, mark.id if is_part else mark.id + 1)
            if mark.is_counted:
                self._counts[mark.id] += count
                self._running = max(self._running, mark.id)
            if mark.state is not SnapshotState.READING:
                self._ended = max(self._ended, mark.id)
            if mark.state in (SnapshotState.LAST, SnapshotState.READ, SnapshotState.TRUNCATED):
                self._totals[mark.id] = mark.rows

    @property
    def is_being_read(self) -> bool:
        """Whether the connector has begun to read the table again, and has not finished."""
        return self._running > self._ended

    def may_lack_rows(self, ranges: Mapping[int, range]) -> bool:
        """Return whether the records before these offset ranges may have held current rows."""
        trimmed = {partition for partition, offsets in ranges.items() if offsets.start}
        if not trimmed:
            return False
        if not self._totals or not trimmed <= self._whole_since.keys():
            return True
        newest = max(self._totals)
        whole_since = max(self._whole_since[partition] for partition in trimmed)
        has_all_rows = self._counts[newest] >= self._totals[newest]
        return not (whole_since < newest or (whole_since == newest and has_all_rows))
