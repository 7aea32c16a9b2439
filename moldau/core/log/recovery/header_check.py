"""Finds a corrupt base offset or leader epoch among the batches that recovery has scanned. Pure.

A batch's CRC covers neither. A raised offset would make the log look longer than those of the intact replicas, and a
raised epoch would hide where it differs from them. Nothing is truncated on this evidence, because a follower may also
have copied a gap from a compacted leader. The replica counts as damaged, and is copied again if another one can lead.
"""

from __future__ import annotations

from moldau.core.log.segments.batch_scan import BASE_OFFSET, LAST_OFFSET_DELTA, LEADER_EPOCH, BatchHeader
from moldau.core.log.segments.damage import Damage, DamageKind


class HeaderCheck:
    """Takes the batch headers of each scanned segment in order. Only the last segment's count for the offsets."""

    __slots__ = ("_epoch", "_epoch_drop", "_expected", "_gap_start")

    def __init__(self) -> None:
        self._expected = 0  # the highest base offset that leaves no gap
        self._gap_start: int | None = None  # of the gap before the latest batch
        self._epoch = -1
        self._epoch_drop: int | None = None  # the first offset whose leader epoch is lower than the one before

    def begin(self, expected_offset: int) -> None:
        """Start on a segment, whose first scanned batch begins at or before `expected_offset`."""
        self._expected, self._gap_start, self._epoch = expected_offset, None, -1

    def add(self, header: BatchHeader) -> None:
        base_offset, epoch = header[BASE_OFFSET], header[LEADER_EPOCH]
        self._gap_start = self._expected if base_offset > self._expected else None
        self._expected = base_offset + header[LAST_OFFSET_DELTA] + 1
        if epoch < self._epoch and self._epoch_drop is None:
            self._epoch_drop = base_offset
        self._epoch = epoch

    def damage(self, end_offset: int) -> Damage | None:
        """What is doubtful in a log that ends at `end_offset`.

        Recovery stops at the first batch whose offset goes back, so a batch with a raised offset is always the last.
        """
        if self._gap_start is not None:
            reason = f"its last batch does not continue at offset {self._gap_start}"
            return Damage(DamageKind.TAIL, self._gap_start, end_offset, reason)
        if self._epoch_drop is not None:
            reason = f"the leader epoch goes back at offset {self._epoch_drop}"
            return Damage(DamageKind.TAIL, self._epoch_drop, end_offset, reason)
        return None
