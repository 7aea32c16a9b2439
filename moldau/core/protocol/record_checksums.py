"""Computes the checksums by which a dead letter identifies its original record.

An offset alone is not enough. After a topic is recreated, restored or truncated, the same offset can belong to a
different record.

The checksums are stored in dead letters, so the formulas must not change.
"""

from __future__ import annotations

import hashlib
import struct

from moldau.core.protocol.batch import Record, RecordBatch

_NUMBER = struct.Struct(">q")


def record_checksum(record: Record) -> str:
    """Hash a record's timestamp, key, value and headers to 16 hexadecimal digits. The hash survives compaction."""
    digest = hashlib.sha256(b"%d;" % record.timestamp)
    fields = [record.key, record.value]
    for name, value in record.headers:
        fields += (name.encode(), value)
    for field in fields:
        digest.update(_NUMBER.pack(-1 if field is None else len(field)))
        digest.update(field or b"")
    return digest.hexdigest()[:16]


def batch_checksum(batch: RecordBatch, offset: int) -> str:
    """Identify a record without decoding its batch, by the batch's CRC and the record's offset within it."""
    return f"{batch.crc:08x}+{offset - batch.base_offset}"
