"""Appends a leader's batches to a follower's log, byte for byte.

The leader has validated them, so offsets, epochs and sequences are accepted as they are. The follower checks only that
each batch is intact and follows its log end offset.
"""

from __future__ import annotations

import google_crc32c

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.files import Buffer
from moldau.core.base.options import INT_MAX
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.segments.batch_scan import BatchHeader
from moldau.core.protocol.batch import CRC_FROM, HEADER, HEADER_SIZE, LENGTH_FROM, MAGIC, pack_batch

GAP_MAX = 1 << 40  # a wider gap between two batches is taken for a corrupt offset


def append_replicated(log: PartitionLog, records: Buffer, leader_epoch: int) -> Refusal | None:
    """Append the complete batches in `records` to a follower's log. Return a Refusal at an invalid batch.

    Batches before the invalid batch stay appended, and a partial last batch is ignored. `leader_epoch` is the epoch of
    the Fetch request. Batches of a later epoch may conflict with this log, so they are skipped and fetched again.
    """
    position = 0
    end = len(records)
    while end - position >= HEADER_SIZE:
        header: BatchHeader = HEADER.unpack_from(records, position)
        base, length, epoch, magic, crc, _, delta, _, _, _, _, _, _ = header
        size = length + LENGTH_FROM
        if magic != MAGIC or size < HEADER_SIZE or delta < 0:
            return _corrupt(log, base, "its header is invalid")
        if position + size > end or epoch > leader_epoch:
            return None
        tail = bytes(records[position + CRC_FROM : position + size])
        if google_crc32c.value(tail) != crc:
            return _corrupt(log, base, "it does not match its checksum")
        if base < log.end_offset:
            return _corrupt(log, base, f"the log ends at offset {log.end_offset}")
        if base + delta - log.end_offset > INT_MAX and (refusal := _fill_gap(log, header)):
            return refusal
        refusal = log.append_checked(header, bytes(records[position : position + CRC_FROM]), tail)
        if refusal is not None:
            return refusal
        position += size
    return None


def _fill_gap(log: PartitionLog, following: BatchHeader) -> Refusal | None:
    """Cover the offsets before the batch `following` with empty batches. Return a Refusal on failure.

    A new segment starts at the log end offset, and can span only 2**31 offsets. Compaction can leave wider gaps.
    """
    end, _, epoch, _, _, _, _, _, timestamp, *_ = following
    if end - log.end_offset > GAP_MAX:
        return _corrupt(log, end, f"the log ends at offset {log.end_offset}")
    for base in range(log.end_offset, end, INT_MAX):
        delta = min(end - base, INT_MAX) - 1
        empty = pack_batch(b"", count=0, timestamp=timestamp, last_delta=delta, base_offset=base, leader_epoch=epoch)
        if refusal := log.append_checked(HEADER.unpack_from(empty), empty[:CRC_FROM], empty[CRC_FROM:]):
            return refusal
    return None


def first_offsets(records: Buffer) -> tuple[int, int] | None:
    """Return the first and last offset of the first batch in `records`, or None if there is no batch."""
    if len(records) < HEADER_SIZE:
        return None
    header = HEADER.unpack_from(records)
    return header[0], header[0] + header[6]


def lacks_offsets(records: Buffer, next_offset: int) -> bool:
    """Return whether `records` skip any offset from `next_offset` on, as compacted batches do."""
    position = 0
    while len(records) - position >= HEADER_SIZE:
        base, length, _, _, _, _, delta, _, _, _, _, _, count = HEADER.unpack_from(records, position)
        if base > next_offset or count <= delta:
            return True
        next_offset = base + delta + 1
        position += max(length + LENGTH_FROM, HEADER_SIZE)
    return False


def _corrupt(log: PartitionLog, offset: int, why: str) -> Refusal:
    """Return the refusal of a replicated batch that is corrupt."""
    text = f"{log.topic}-{log.partition}: the batch at offset {offset} cannot be appended: {why}"
    return Refusal(ErrorCode.CORRUPT_MESSAGE, text)
