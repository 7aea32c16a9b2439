"""Validates the timestamps of a produced batch, and applies LogAppendTime.

Only the timestamps in the batch header are checked, whereas Kafka checks every record. This deviation is documented. If
a batch is rejected, its records are read so that the error can list the invalid records.
"""

from __future__ import annotations

import struct

import google_crc32c

from moldau.core.base.clock import Clock
from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.files import Buffer
from moldau.core.base.options import KIB
from moldau.core.log.config import LogConfig
from moldau.core.log.segments.batch_scan import LENGTH, RECORD_COUNT
from moldau.core.log.validation import record_validator
from moldau.core.log.validation.record_validator import RecordRules
from moldau.core.protocol.batch import APPEND_TIME, CRC_FROM, HEADER, LENGTH_FROM, NO_TIMESTAMP
from moldau.core.protocol.compression import DecompressedSizeExceeded

_ATTRIBUTES = struct.Struct(">h")
_MAX_TIMESTAMP = struct.Struct(">q")
_MAX_TIMESTAMP_AT = 35 - CRC_FROM

# The error lists the invalid records only for batches within these limits.
LISTED_RECORDS_MAX = 256
LISTED_BYTES_MAX = 256 * KIB

# Lower than any possible timestamp. Using it as the fast path's limit turns the fast path off.
BELOW_ALL = -(1 << 63) - 1

_REJECTED = Refusal(ErrorCode.INVALID_TIMESTAMP, "One or more records have been rejected due to invalid timestamp")


def check_timestamps(
    config: LogConfig, clock: Clock, attributes: int, base: int, newest: int, batch: Buffer
) -> Refusal | None:
    """Return a Refusal if the batch's timestamps or timestamp type break the topic's rules, or else None."""
    if config.log_append_time or newest == NO_TIMESTAMP:
        return _rejection_with_records(config, clock.wall_ms(), batch) if attributes & APPEND_TIME else None
    now = clock.wall_ms()
    if newest - now > config.message_timestamp_after_max_ms:
        return _rejection_with_records(config, now, batch)
    if base != NO_TIMESTAMP and now - base > config.message_timestamp_before_max_ms:
        return _rejection_with_records(config, now, batch)
    return None


def _rejection_with_records(config: LogConfig, now_ms: int, batch: Buffer) -> Refusal:
    """Return the rejection for a batch with invalid timestamps, listing the records if the batch is small."""
    header = HEADER.unpack_from(batch)
    if header[RECORD_COUNT] > LISTED_RECORDS_MAX:
        return _REJECTED
    rules = RecordRules(
        before_ms=config.message_timestamp_before_max_ms,
        after_ms=config.message_timestamp_after_max_ms,
        append_time=config.log_append_time,
    )
    try:
        verdict = record_validator.validate_records(
            rules, batch[: LENGTH_FROM + header[LENGTH]], now_ms, "", LISTED_BYTES_MAX
        )
    except DecompressedSizeExceeded:
        return _REJECTED
    return verdict if isinstance(verdict, Refusal) and verdict.code == ErrorCode.INVALID_TIMESTAMP else _REJECTED


def rewrite_header(tail: Buffer, attributes: int, newest: int) -> tuple[int, Buffer]:
    """Set the attributes and max timestamp in a batch's CRC-covered part. Return the new CRC and bytes."""
    changed = bytearray(tail)
    _ATTRIBUTES.pack_into(changed, 0, attributes)
    _MAX_TIMESTAMP.pack_into(changed, _MAX_TIMESTAMP_AT, newest)
    renewed = bytes(changed)
    return google_crc32c.value(renewed), renewed
