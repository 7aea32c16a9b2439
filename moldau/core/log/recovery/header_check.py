"""Finds a corrupt base offset or leader epoch among the batches that recovery has scanned.

A batch's CRC covers neither field. An offset that is too high makes the log look longer than the logs of the intact
replicas. An epoch that is too high prevents replication from finding where the log diverges from the leader's log.

A suspicious log is not truncated, because an offset gap may also be valid: a follower can copy a gap from a compacted
leader. Instead, the replica is marked as damaged. If another replica can be the leader, the log is copied from there.
"""

from __future__ import annotations

from moldau.core.log.segments.batch_scan import BASE_OFFSET, LAST_OFFSET_DELTA, LEADER_EPOCH, BatchHeader
from moldau.core.log.segments.damage import Damage, DamageKind


def final_gap(start: int, end: int) -> Damage:
    """Return the suspected damage of a log whose last batch follows a gap that begins at `start`."""
    return Damage(DamageKind.TAIL, start, end, f"its last batch does not start at the expected offset {start}")


class HeaderCheck:
    """Watches batch headers for a falling leader epoch, and for an offset gap before the last batch."""

    __slots__ = ("_epoch", "_epoch_drop", "_expected", "_gap_start")

    def __init__(self) -> None:
        self._expected = 0  # the highest base offset that leaves no gap
        self._gap_start: int | None = None  # where the gap before the latest batch begins, if there is a gap
        self._epoch = -1
        self._epoch_drop: int | None = None  # the first offset whose leader epoch is lower than the one before

    def begin(self, expected_offset: int) -> None:
        """Start checking a segment. Its first scanned batch should begin at or before `expected_offset`."""
        self._expected = expected_offset
        self._gap_start = None
        self._epoch = -1

    def add(self, header: BatchHeader) -> None:
        """Note whether the next batch leaves an offset gap or lowers the leader epoch."""
        base_offset = header[BASE_OFFSET]
        epoch = header[LEADER_EPOCH]
        self._gap_start = self._expected if base_offset > self._expected else None
        self._expected = base_offset + header[LAST_OFFSET_DELTA] + 1
        if epoch < self._epoch and self._epoch_drop is None:
            self._epoch_drop = base_offset
        self._epoch = epoch

    def damage(self, end_offset: int) -> Damage | None:
        """Return the suspected damage in a log that ends at `end_offset`, or None.

        Only a gap directly before the last batch is suspicious. Recovery itself detects a wrong offset in an earlier
        batch, because the batch after it then has a lower offset.
        """
        if self._gap_start is not None:
            return final_gap(self._gap_start, end_offset)
        if self._epoch_drop is not None:
            reason = f"the leader epoch decreases at offset {self._epoch_drop}"
            return Damage(DamageKind.TAIL, self._epoch_drop, end_offset, reason)
        return None
