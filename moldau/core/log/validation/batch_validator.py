"""Validates a produced batch, reporting errors in the same order as Kafka.

This is the slow path: it runs only when the combined check in `PartitionLog.append` fails, to find the reason.
"""

from __future__ import annotations

import google_crc32c

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.files import Buffer
from moldau.core.log.segments.batch_scan import CODEC_LAST, PREFIX
from moldau.core.protocol.batch import (
    CODEC_MASK,
    CONTROL,
    CRC_FROM,
    HEADER,
    HEADER_SIZE,
    LENGTH_FROM,
    MAGIC,
    TRANSACTIONAL,
)

_MAGIC_AT = 16
_MINIMUM_LENGTH = 14


def validate_batch(
    batch: Buffer, max_bytes: int, segment_bytes: int, *, internal: bool, transactional: bool = False
) -> Refusal | int:
    """Validate the header and checksum of a produced batch. Return its size in bytes, or a Refusal.

    Fewer than 12 trailing bytes are ignored. `internal` skips the checks that apply only to clients.
    """
    verdict = single_batch_size(batch)
    if isinstance(verdict, Refusal):
        return verdict
    size = verdict
    base_offset, _, _, _, crc, attributes, delta, _, _, producer_id, _, sequence, count = HEADER.unpack_from(batch)
    if base_offset != 0 and not internal:
        return _invalid(f"The base offset of a batch in a request must be 0, not {base_offset}")
    if size > max_bytes and not internal:
        return Refusal(
            ErrorCode.MESSAGE_TOO_LARGE, f"The batch has {size} bytes; the topic's max.message.bytes is {max_bytes}"
        )
    if google_crc32c.value(bytes(batch[CRC_FROM:size])) != crc:
        return Refusal(ErrorCode.CORRUPT_MESSAGE, "The batch does not match its CRC")
    if count <= 0 or delta != count - 1:
        return _invalid(f"The batch claims {count} records and a last offset delta of {delta}")
    if attributes & CODEC_MASK > CODEC_LAST:
        return Refusal(ErrorCode.UNKNOWN_SERVER_ERROR)
    if not internal:
        if attributes & CONTROL:
            return _invalid("Clients are not allowed to write control records")
        if attributes & TRANSACTIONAL and not transactional:
            # Kafka's error for a transactional batch in a request without a transactional id.
            return Refusal(ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
    if producer_id >= 0 and sequence < 0 and not internal:
        return _invalid(f"A batch with a producer id has the sequence {sequence}")
    if size > segment_bytes:
        return Refusal(
            ErrorCode.RECORD_LIST_TOO_LARGE, f"The batch has {size} bytes; the topic's segment.bytes is {segment_bytes}"
        )
    return size


def single_batch_size(batch: Buffer) -> Refusal | int:
    """Return the batch's size if `batch` holds exactly one complete batch of version 2, or else a Refusal."""
    if (
        len(batch) >= HEADER_SIZE
        and batch[_MAGIC_AT] == MAGIC
        and PREFIX.unpack_from(batch)[1] + LENGTH_FROM == len(batch)
    ):
        return len(batch)
    size = _batch_size(batch, 0)
    if isinstance(size, Refusal):
        return size
    if size == 0:
        return _invalid("There is no complete record batch")
    if batch[_MAGIC_AT] != MAGIC:
        return _invalid(f"Only batches of format {MAGIC} are accepted, not {batch[_MAGIC_AT]}")
    if size < HEADER_SIZE:
        return Refusal(ErrorCode.CORRUPT_MESSAGE, f"A batch of {size} bytes does not hold its header")
    following = 0 if size == len(batch) else _batch_size(batch, size)
    if isinstance(following, Refusal):
        return following
    if following:
        return _invalid("There is more than one record batch")
    return size


def _batch_size(batch: Buffer, start: int) -> Refusal | int:
    """Return the size of the batch at `start`.

    Return 0 for an incomplete batch, and a Refusal for a malformed batch.
    """
    available = len(batch) - start
    if available < LENGTH_FROM:
        return 0
    _, length = PREFIX.unpack_from(batch, start)
    if length < _MINIMUM_LENGTH:
        text = f"Record size {length} is less than the minimum record overhead ({_MINIMUM_LENGTH})"
        return Refusal(ErrorCode.CORRUPT_MESSAGE, text)
    if available <= _MAGIC_AT:
        return 0
    magic = batch[start + _MAGIC_AT]
    if magic > MAGIC:
        signed = magic - 256 if magic > 127 else magic
        return Refusal(ErrorCode.CORRUPT_MESSAGE, f"Invalid magic found in record: {signed}")
    size: int = length + LENGTH_FROM
    return size if size <= available else 0


def _invalid(message: str) -> Refusal:
    return Refusal(ErrorCode.INVALID_RECORD, message)
