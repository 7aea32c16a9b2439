"""Batches of another replica's log, on their way into this one: checked, and kept byte for byte.

A leader decided on them when they were appended there. So nothing is decided again here: offsets, epochs and sequences
are taken over. What is checked is that the bytes are whole and follow the end of this log.
"""

from __future__ import annotations

import google_crc32c

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.files import Buffer
from moldau.core.log.headers import Header
from moldau.core.log.partition_log import PartitionLog
from moldau.core.protocol.batch import CRC_FROM, HEADER, HEADER_SIZE, LENGTH_FROM, MAGIC


def append_replicated(log: PartitionLog, records: Buffer, leader_epoch: int) -> Refusal | None:
    """Take the whole batches in `records` into this loop turn's write; a batch that is cut at the end is left out.

    `leader_epoch` is that of the leader when it was asked: batches of a later epoch may contradict what this log holds,
    and are asked for again. On a refusal the batches ahead of the broken one stay.
    """
    position, end = 0, len(records)
    while end - position >= HEADER_SIZE:
        header: Header = HEADER.unpack_from(records, position)
        base, length, epoch, magic, crc, _, delta, _, _, _, _, _, _ = header
        size = length + LENGTH_FROM
        if magic != MAGIC or size < HEADER_SIZE or delta < 0:
            return _corrupt(log, base, "its header is not one of a batch")
        if position + size > end or epoch > leader_epoch:
            return None
        tail = bytes(records[position + CRC_FROM : position + size])
        if google_crc32c.value(tail) != crc:
            return _corrupt(log, base, "it does not match its checksum")
        if base < log.end_offset:
            return _corrupt(log, base, f"the log ends at offset {log.end_offset}")
        refusal = log.append_checked(header, bytes(records[position : position + CRC_FROM]), tail)
        if refusal is not None:
            return refusal
        position += size
    return None


def first_offsets(records: Buffer) -> tuple[int, int] | None:
    """First and last offset of the first batch; None when there is none."""
    if len(records) < HEADER_SIZE:
        return None
    header = HEADER.unpack_from(records)
    return header[0], header[0] + header[6]


def _corrupt(log: PartitionLog, offset: int, why: str) -> Refusal:
    text = f"{log.topic}-{log.partition}: the batch at offset {offset} cannot be taken over: {why}"
    return Refusal(ErrorCode.CORRUPT_MESSAGE, text)
