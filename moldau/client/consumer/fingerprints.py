"""Computes fingerprints of records, to check that a stored offset still refers to the same record.

`position_check` uses them if leader epochs cannot reveal whether the log has lost records.
"""

from __future__ import annotations

import hashlib
import struct
import time
from collections.abc import Callable, Mapping
from typing import NamedTuple

from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader, FetchedPartition, OffsetOutOfRange
from moldau.client.model import PartitionKey
from moldau.core.base.errors import ErrorCode, KafkaError

_HEAD = struct.Struct(">?qq")
_READ_S = 0.1
_FETCH_BYTES = 16 << 10  # a batch that is larger than this limit is still returned in full


class RecordIdentity(NamedTuple):
    """The leader epoch and the fingerprint of a record."""

    epoch: int
    fingerprint: str


def fingerprint(timestamp: int, key: bytes | None, value: bytes | None, *, is_delivered: bool = True) -> str:
    """Return a hash of a record as 16 hexadecimal digits. The hash is stored, so the formula must not change.

    `is_delivered` is False for a transaction marker or an aborted record. It is part of the hash because a committed
    record can become an aborted one: restoring a backup aborts the transactions that were open when the backup was
    taken.
    """
    digest = hashlib.sha256(_HEAD.pack(is_delivered, timestamp, len(key or b"")))
    digest.update(key or b"")
    digest.update(value or b"")
    return digest.hexdigest()[:16]


def read_identities(
    reader: BulkReader, offsets: Mapping[PartitionKey, int], waiting: Callable[[], None]
) -> dict[PartitionKey, RecordIdentity]:
    """Return the epochs and fingerprints of the records at `offsets`. Omit records that are no longer in the log.

    The offsets must be before the high watermarks, and `reader` must have no other partitions. `waiting` is called
    while a broker is down or a transaction is open, and may raise to give up. Errors of `BulkReader.read` other than
    OffsetOutOfRange are raised.
    """
    records: dict[PartitionKey, RecordIdentity] = {}
    reader.seek(offsets)
    reader.prefetch_ends = offsets
    while reader.positions:
        try:
            parts = reader.read(_READ_S)
        except OffsetOutOfRange as deleted:
            reader.forget([deleted.key])
            continue
        for part in parts:
            reader.forget([(part.topic, part.partition)])
            if first := identity_at(part, part.position):
                records[part.topic, part.partition] = first
        if not parts:
            waiting()
    return records


def fetch_identities(
    connection: Connection, offsets: Mapping[PartitionKey, int], *, read_committed: bool = True
) -> dict[PartitionKey, RecordIdentity]:
    """Open a reader and call `read_identities`. Raise KafkaError on a timeout."""
    deadline_s = time.monotonic() + connection.timeout_s

    def waiting() -> None:
        if time.monotonic() > deadline_s:
            (topic, partition), offset = next(iter(reader.positions.items()))
            reason = reader.problem or "a transaction is still open"
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, f"cannot read {topic}-{partition}, offset {offset}: {reason}")

    with BulkReader(connection, read_committed=read_committed, partition_max_bytes=_FETCH_BYTES) as reader:
        return read_identities(reader, offsets, waiting)


def identity_at(part: FetchedPartition, offset: int) -> RecordIdentity | None:
    """Return the epoch and fingerprint of the record at an offset, or None if `part` lacks that record."""
    for batch in part.all_batches:
        for record in batch.records() if batch.base_offset <= offset < batch.next_offset else ():
            if record.offset == offset:
                is_delivered = any(delivered.base_offset == batch.base_offset for delivered in part.batches)
                digest = fingerprint(record.timestamp, record.key, record.value, is_delivered=is_delivered)
                return RecordIdentity(batch.epoch, digest)
    return None
