"""Implements the SQL function `latest('topic')`, which returns the newest record of each key.

A first pass finds the offsets of these records. It compares the unmasked keys, but does not expose them to the query.
Scans then decode only the records at these offsets. So older values affect neither the query's conditions nor the
inferred column types.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Any, NamedTuple

import duckdb
import numpy as np
import pyarrow as pa

from moldau.serialization.retractions import RETRACTION_HEADER, REVISION_HEADER
from moldau.serialization.revised_keys import COARSE_KEYS, RevisedKeys
from moldau.sql.arrow_source import registered
from moldau.sql.documents.scalars import UNKNOWN
from moldau.sql.documents.table import DocumentTable
from moldau.sql.errors import QueryError
from moldau.sql.filters import OFFSET, PARTITION, TIMESTAMP, Mask
from moldau.sql.run import QueryRun
from moldau.sql.tables import Scan, ScannedTable
from moldau.sql.topics.captured_deletes import CapturedDeletes
from moldau.sql.topics.decoding import RecordMask
from moldau.sql.topics.revisions import REVISION, revisions
from moldau.sql.topics.table import KEY, RECORD_COLUMNS, TopicBatch, TopicReader

_DECODED_AT_ONCE = 2048
_KEY_COLUMNS = pa.schema(map(RECORD_COLUMNS.field, (KEY, TIMESTAMP, PARTITION, OFFSET))).append(REVISION)
# Finds the newest record of each key. Within a partition, the highest offset wins. Across partitions, the latest
# timestamp wins, and then the highest revision. The query uses digests and packed numbers, which need far less memory
# than strings and structs.
_NEWEST = """
SELECT arg_max(_partition, rank) AS partitions, arg_max(last_offset, rank) AS offsets FROM (
    SELECT md5_number(_key) AS digest, _partition, max(_offset) AS last_offset,
        arg_max(coalesce(epoch_ms(_timestamp), -1)::HUGEINT * 4294967296 + revision, _offset) * 4294967296
            + _partition AS rank
    FROM "keys of latest" WHERE hash(_key) % $passes = $number GROUP BY digest, _partition
) GROUP BY digest
"""
_PASSES_MAX = 64


def latest_table(run: QueryRun, topic: str, mask: RecordMask | None) -> ScannedTable:
    """Return the table with the newest record of each key in a topic, without deleted keys."""
    newest = NewestRecords(TopicReader(run, topic, None))
    reader = TopicReader(run, topic, mask)

    def batches(scan: Scan) -> Iterator[TopicBatch]:
        """Yield batches with the newest record of each key."""
        is_empty = True
        for batch in newest.batches(scan):
            is_empty = False
            yield from reader.visible(batch.partition, batch.records)
        if is_empty and scan.is_sample:  # if all rows are deleted, infer the columns from old records
            yield from reader.batches(scan)

    declared = UNKNOWN if reader.log.offset_count else reader.decoder.schemas.latest_shape()
    return DocumentTable(run, topic, RECORD_COLUMNS, batches).open(declared, newest.count)


class _Position(NamedTuple):
    partition: int
    offset: int
    timestamp: int
    revision: int

    def is_after(self, other: _Position) -> bool:
        if self.partition == other.partition:
            return self.offset > other.offset
        return (self.timestamp, self.revision) > (other.timestamp, other.revision)


class NewestRecords:
    """Finds the offset of each key's newest record in a topic, and then reads only those records."""

    def __init__(self, reader: TopicReader, *, may_be_captured: bool = True) -> None:
        """Read all keys. With `may_be_captured`, also apply the deletions that change events describe."""
        self._may_be_captured = may_be_captured
        self._reader = reader
        self._topic = reader.log.name
        self._captured = CapturedDeletes()
        # Maps the digest of a key and value to the position of its last retraction in each partition.
        self._retractions: dict[bytes, tuple[_Position, ...]] = {}
        partitions, offsets = map(np.concatenate, zip(*self._newest_positions(), strict=True))
        self._offsets = {partition: np.sort(offsets[partitions == partition]) for partition in reader.log.ranges}
        self.count = sum(map(len, self._offsets.values()))

    def batches(self, scan: Scan) -> Iterator[TopicBatch]:
        """Yield the current rows.

        Raise QueryError if compaction or retention has removed rows during the query. Only a scan without a filter
        checks this.
        """
        count = 0
        for batch in self._reader.batches(Scan((), scan.filter)):
            wanted = self._offsets[batch.partition]
            offsets = batch.records.offsets
            nearby = wanted[np.searchsorted(wanted, offsets[0]) : np.searchsorted(wanted, offsets[-1], "right")]
            batch = batch.only(np.isin(offsets, nearby))
            count += len(batch)
            if len(batch) and len(batch := batch.only(self._are_rows(batch))):
                yield batch
        if scan.filter is None and count < self.count:
            raise QueryError(
                f"{self._topic}: compaction or retention removed rows during the query; "
                "run it again, or set the topic's min.compaction.lag.ms above the query's duration"
            )

    def _newest_positions(self, passes: int = 1) -> list[Iterable[Any]]:
        """Return arrays with the partition and offset of each key's newest record, one pair per pass.

        If the keys do not fit in memory, retry with more passes that each handle a share of the keys.
        """
        engine = self._reader.run.engine
        try:
            with registered(engine, "keys of latest", ScannedTable(_KEY_COLUMNS, self._keys)):
                parts = ({"passes": passes, "number": number} for number in range(passes))
                return [engine.execute(_NEWEST, part).fetchnumpy().values() for part in parts]
        except duckdb.OutOfMemoryException:
            if passes >= _PASSES_MAX:
                raise
        return self._newest_positions(4 * passes)

    def _keys(self, scan: Scan) -> Iterator[pa.Table]:
        """Yield the keys and positions of the records that have a key and are not retractions.

        Also remember truncate events, snapshots, column renames and retractions.
        """
        keyless = 0
        revised_keys = RevisedKeys()
        for batch in self._reader.batches(scan):
            if _has_coarse_keys(batch, revised_keys):
                self._reader.run.warn(f"in latest('{self._topic}'), {COARSE_KEYS}")
            has_key = batch.records.keys.is_not_null().to_numpy()
            if not has_key.all():
                keyless += int((~has_key).sum()) - self._captured.note_truncates(batch.only(~has_key))
            if self._may_be_captured:
                self._captured.note_snapshots(batch)
                self._captured.note_renames(batch)
            batch = batch.only(has_key & ~self._note_retractions(batch))
            yield pa.table(
                {name: revisions(batch) if name == REVISION.name else batch.fixed(name) for name in scan.columns}
            )
        if keyless:
            self._reader.run.warn(f"latest('{self._topic}') skipped the records without a key: {keyless:,}")

    def _note_retractions(self, batch: TopicBatch) -> Mask:
        """Remember the retractions in a batch, and return a mask of those records."""
        if not (are_retractions := batch.are_retractions()).any():
            return are_retractions
        for identity, position in _identities(batch.only(are_retractions)):
            others = (other for other in self._retractions.get(identity, ()) if other.partition != batch.partition)
            self._retractions[identity] = (*others, position)
        return are_retractions

    def _is_retracted(self, identity: bytes, position: _Position) -> bool:
        return any(retraction.is_after(position) for retraction in self._retractions.get(identity, ()))

    def _are_rows(self, batch: TopicBatch) -> Mask:
        """Return a mask of the records that are live rows: not tombstones, retracted or deleted."""
        are_rows = np.array([value not in (None, b"null") for value in batch.records.values])
        if self._retractions:
            are_rows &= [not self._is_retracted(identity, position) for identity, position in _identities(batch)]
        indexes = np.flatnonzero(are_rows & self._may_be_captured)
        for start in range(0, len(indexes), _DECODED_AT_ONCE):
            part = indexes[start : start + _DECODED_AT_ONCE]
            are_rows[part] = ~self._captured.are_gone(replace(batch, records=batch.records.only(part.tolist())))
        return are_rows


def _has_coarse_keys(batch: TopicBatch, seen: RevisedKeys) -> bool:
    """Return whether a revision in a batch replaces another result than its own."""
    if not batch.may_have_header(REVISION_HEADER, RETRACTION_HEADER):
        return False
    names = list(map(dict, batch.headers))
    revised = {index for index, headers in enumerate(names) if REVISION_HEADER in headers}
    retracted = {index for index, headers in enumerate(names) if RETRACTION_HEADER in headers}
    return seen.are_coarse(batch.records.keys.to_list(), batch.records.timestamps.tolist(), revised, retracted)


def _identities(batch: TopicBatch) -> Iterator[tuple[bytes, _Position]]:
    """Yield (digest of key and value, position) for each record.

    A retraction has the same digest as the record that it retracts.
    """
    records = batch.records
    numbers = zip(records.offsets.tolist(), records.timestamps.tolist(), revisions(batch).to_pylist(), strict=True)
    for key, value, place in zip(records.keys, records.values, numbers, strict=True):
        yield hashlib.blake2b(repr((key, value)).encode(), digest_size=16).digest(), _Position(batch.partition, *place)
