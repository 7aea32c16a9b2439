"""Reads the original record of a dead letter, and verifies that the record has not been replaced."""

from __future__ import annotations

import time
from typing import NamedTuple

from moldau.client.consumer.bulk_reader import BulkReader, FetchedPartition, OffsetOutOfRange
from moldau.client.model import LATEST, PartitionKey
from moldau.core.base.errors import CorruptData, MoldauError
from moldau.core.protocol.batch import Record, RecordBatch
from moldau.core.protocol.record_checksums import batch_checksum, record_checksum

RECORD_BYTES_MAX = 1_000_000_000  # effectively unlimited, so that only the topic's limit applies
ABORTED = "its transaction was aborted"

_READ_S = 0.05
_DELETED = "the original was deleted"


class Unrecoverable(Exception):
    """The original record of a dead letter cannot be recovered, and trying again later would not help."""


class _DecodedBatch(NamedTuple):
    key: PartitionKey
    batch: RecordBatch
    records: dict[int, Record]
    is_aborted: bool


class OriginalRecords:
    """Looks up the original records of dead letters.

    If `reader` uses read_committed, the lookup also verifies that the record's transaction was committed.
    """

    def __init__(self, reader: BulkReader, timeout_s: float) -> None:
        self._reader = reader
        self._timeout_s = timeout_s
        self._last: _DecodedBatch | None = None  # cached, because the records of a batch often fail together

    def find(self, key: PartitionKey, offset: int, checksum: str) -> Record:
        """Return the record at `offset`, after checking it against the dead letter's `checksum`.

        Raise Unrecoverable if the record was deleted, replaced or aborted. Raise MoldauError if a later run may
        succeed.
        """
        last = self._last
        if last is None or last.key != key or offset not in last.records:
            last = self._last = self._decode(key, offset)
        if (record := last.records.get(offset)) is None:
            raise Unrecoverable(_DELETED)
        if checksum not in (record_checksum(record), batch_checksum(last.batch, offset)):
            if not checksum:
                raise Unrecoverable("there is no checksum to verify that the record at its offset is the original")
            raise Unrecoverable("the record at its offset is not the original: the topic was recreated or rewritten")
        if last.is_aborted:
            raise Unrecoverable(ABORTED)
        return record

    def _decode(self, key: PartitionKey, offset: int) -> _DecodedBatch:
        """Fetch and decode the batch at `offset`. Raise Unrecoverable if it is deleted or damaged."""
        part = self._fetch(key, offset)
        batch = part.all_batches[0]
        if batch.is_control:
            raise Unrecoverable(_DELETED)
        try:
            records = {record.offset: record for record in batch.records(RECORD_BYTES_MAX)}
        except CorruptData as error:
            raise Unrecoverable(f"the original cannot be decoded: {error}") from error
        return _DecodedBatch(key, batch, records, is_aborted=not part.batches or part.batches[0] is not batch)

    def _fetch(self, key: PartitionKey, offset: int) -> FetchedPartition:
        """Fetch a partition's data at `offset`. Raise Unrecoverable if it is gone, and MoldauError on a timeout."""
        reader = self._reader
        deadline_s = time.monotonic() + self._timeout_s
        reason = ""
        reader.seek({key: offset})
        try:
            while not (parts := reader.read(_READ_S)):
                if not reason and key in reader.drained():
                    if offset >= reader.offsets([key], LATEST, with_open=True)[key]:
                        raise Unrecoverable(_DELETED)
                    reason = "a transaction is still open (see `moldau txn list`)"
                if time.monotonic() > deadline_s:
                    raise MoldauError(reader.problem or reason or "its leader does not respond")
        except OffsetOutOfRange as error:
            raise Unrecoverable(_DELETED) from error
        finally:
            reader.forget([key])
        return parts[0]
