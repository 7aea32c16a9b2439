"""Checksums with which a dead letter identifies its record. An offset alone does not: after a topic is recreated,
restored or truncated, another record has it.

They are stored in dead letters, so the formulas must not change.
"""

from __future__ import annotations

import hashlib
import struct

from moldau.core.protocol.batch import Record, RecordBatch

_NUMBER = struct.Struct(">q")


def record_checksum(record: Record) -> str:
    """16 hexadecimal digits for the timestamp, key, value and headers. Compaction does not change them."""
    digest = hashlib.sha256(b"%d;" % record.timestamp)
    fields = [record.key, record.value]
    for name, value in record.headers:
        fields += (name.encode(), value)
    for field in fields:
        digest.update(_NUMBER.pack(-1 if field is None else len(field)))
        digest.update(field or b"")
    return digest.hexdigest()[:16]


def batch_checksum(batch: RecordBatch, offset: int) -> str:
    """For a record whose batch is not decoded: the batch's CRC, and the record's index in it."""
    return f"{batch.crc:08x}+{offset - batch.base_offset}"
