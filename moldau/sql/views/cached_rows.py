"""Holds the decoded rows of one view, and brings them up to date with the new records of the view's topic."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property, partial

import numpy as np
import pyarrow as pa

from moldau.client.consumer.fingerprints import RecordIdentity
from moldau.client.views.declaration import ViewDeclaration
from moldau.sql.filters import Mask
from moldau.sql.tables import Scan
from moldau.sql.topics.snapshots import TopicSnapshot
from moldau.sql.topics.table import TopicBatch, TopicReader
from moldau.sql.views import record_index
from moldau.sql.views.new_records import NotCacheable, new_records
from moldau.sql.views.record_index import EMPTY_INDEX, GROUP, ID, PARTITION, compacted, index_of, places_of, record_ids
from moldau.sql.views.rows import ViewRows
from moldau.streams.columnar.records import Numbers, RecordColumns

_HELD_RECORDS = 10_000  # If a refresh finds more new records, it fetches them a second time to decode them.
_REPEATS_MIN = 20  # a text column is dictionary-encoded if its average value occurs this often
_APPENDED_SHARE = 0.25  # the cached rows are compacted when their index has grown by this fraction


@dataclass(frozen=True)
class CachedRows:
    """The masked rows of a view at one snapshot.

    Removing a row would copy all the others, so a refresh only appends. Outdated rows are removed later, by
    `compacted`. `index` and `tables` each have two parts: the result of the last such compaction, and the data that was
    appended since.

    For each row of `tables`, `ids` has the record id, and `are_current` says whether the row still belongs to the view.
    `last_records` identifies the record before each partition's end offset.
    """

    snapshot: TopicSnapshot = field(default_factory=lambda: TopicSnapshot(b"", 0, 0))
    last_records: Mapping[int, RecordIdentity] = field(default_factory=dict)
    index: tuple[Numbers, Numbers] = (EMPTY_INDEX, EMPTY_INDEX)
    tables: tuple[pa.Table, ...] = ()
    ids: Numbers = field(default_factory=lambda: np.zeros(0, np.int64))
    are_current: Mask = field(default_factory=lambda: np.zeros(0, np.bool_))

    @cached_property
    def size_bytes(self) -> int:
        return sum(part.nbytes for part in (*self.tables, *self.index, self.ids, self.are_current))

    def scan(self, scan: Scan) -> Iterator[pa.Table]:
        if self.tables:
            yield pa.concat_tables(self.tables).select(scan.columns).filter(self.are_current)

    def compacted(self, *, has_row_keys: bool) -> CachedRows:
        """Return a copy without the replaced rows and records."""
        tables = (_packed(pa.concat_tables(self.tables).filter(self.are_current)),) if self.tables else ()
        index = compacted(np.hstack(self.index), has_row_keys=has_row_keys)
        ids = self.ids[self.are_current]
        return replace(self, index=(index, EMPTY_INDEX), tables=tables, ids=ids, are_current=np.ones(len(ids), bool))


def _packed(table: pa.Table) -> pa.Table:
    """Join a table's chunks, and dictionary-encode text that repeats often. DuckDB groups such text faster."""
    columns = dict(zip(table.column_names, table.combine_chunks().columns, strict=True))
    for name, column in columns.items():
        if column.type == pa.large_string() or pa.types.is_dictionary(column.type):
            texts = column.cast(pa.large_string())
            columns[name] = texts.dictionary_encode() if len(texts.unique()) * _REPEATS_MIN <= len(texts) else texts
    return pa.table(columns)


def _starts(snapshot: TopicSnapshot) -> Numbers:
    """Return the log start offset of each partition."""
    return np.array([offsets.start for _, offsets in sorted(snapshot.ranges.items())])


class Refresh:
    """Reads a view for the cache during one query. `columns` names the columns that `decoder` must return."""

    def __init__(self, view: ViewDeclaration, reader: TopicReader, decoder: ViewRows, columns: list[str]) -> None:
        self._has_row_keys = view.has_row_keys
        self._reader = reader
        self._unmasked = TopicReader(reader.run, view.topic, None)
        self._decode = partial(decoder.decode, names=columns)
        self._snapshot = reader.log.snapshot
        self._bytes_max = reader.run.limits.view_cache_bytes // 2  # compaction needs memory for copies of the view

    def updated(self, old: CachedRows) -> CachedRows:
        """Return the rows at the query's snapshot, without changing `old`. Raise NotCacheable if that is impossible."""
        last_records: dict[int, RecordIdentity] = {}
        added, held = self._indexed(self._new_batches(old, last_records))
        index = old.index[0], np.hstack([old.index[1], added])
        starts = _starts(self._snapshot)
        if np.array_equal(starts, _starts(old.snapshot)):
            affected = np.hstack([part[:, places_of(part[GROUP], added[GROUP])] for part in index])
            places = places_of(old.ids, affected[ID])
        else:  # this is the first read, or retention has deleted records
            records = np.hstack(index)
            affected = records[:, records[ID] // len(starts) >= starts[records[PARTITION]]]
            index = (EMPTY_INDEX, affected)
            places = np.arange(len(old.ids))
        current = record_index.current_ids(affected, has_row_keys=self._has_row_keys)
        are_current = old.are_current.copy()
        are_current[places] = np.isin(old.ids[places], current)
        new = CachedRows(self._snapshot, last_records, index, old.tables, old.ids, are_current)
        new = self._with_rows(new, np.setdiff1d(current, old.ids[places]), held)
        if index[1].size >= _APPENDED_SHARE * index[0].size or new.size_bytes > self._bytes_max:
            new = new.compacted(has_row_keys=self._has_row_keys)
        self._require_room(new.size_bytes)
        return new

    def _new_batches(self, old: CachedRows, last_records: dict[int, RecordIdentity]) -> Iterator[TopicBatch]:
        """Yield the records that `old` lacks, and fill `last_records`. Raise NotCacheable if `old` is not valid."""
        for partition, records in new_records(self._reader.log, old.snapshot, old.last_records, last_records):
            if self._has_row_keys and records.keys.null_count():
                raise NotCacheable
            yield TopicBatch(self._unmasked, partition, records)

    def _indexed(self, batches: Iterable[TopicBatch]) -> tuple[Numbers, list[TopicBatch]]:
        """Return the index of some batches. Also return the last batches, up to `_HELD_RECORDS` records."""
        parts = [EMPTY_INDEX]
        held = []
        for batch in batches:
            held.append(batch)
            if sum(map(len, held)) > _HELD_RECORDS:
                parts = [*parts, index_of(held, has_row_keys=self._has_row_keys)]
                held = []
            if sum(part.nbytes for part in parts[1:]) > min(parts[0].nbytes, _APPENDED_SHARE * self._bytes_max):
                parts = [compacted(np.hstack(parts), has_row_keys=self._has_row_keys)]
                self._require_room(2 * parts[0].nbytes)  # assume that the rows need as much as the index
        return np.hstack([*parts, index_of(held, has_row_keys=self._has_row_keys)]), held

    def _with_rows(self, rows: CachedRows, wanted: Numbers, held: list[TopicBatch]) -> CachedRows:
        """Decode the records with the sorted ids `wanted`, and add them to `rows`.

        `held` has batches that were just fetched. If they lack a wanted record, the records are fetched again.
        """
        if not len(wanted):
            return rows
        chunks: Iterable[tuple[int, RecordColumns]] = [(batch.partition, batch.records) for batch in held]
        if not held or not np.isin(wanted, np.concatenate(list(map(record_ids, held)))).all():
            offsets, partitions = np.divmod(wanted, self._snapshot.partition_count)
            spans = {int(partition): offsets[partitions == partition] for partition in np.unique(partitions)}
            ranges = {partition: range(span[0], span[-1] + 1) for partition, span in spans.items()}
            chunks = self._reader.log.read_ranges(ranges)
        tables = []
        ids = [rows.ids]
        size_bytes = 0
        for chunk in chunks:
            numbers = record_ids(batch := TopicBatch(self._reader, *chunk))
            if (are_wanted := wanted.take(np.searchsorted(wanted, numbers), mode="clip") == numbers).any():
                tables.append(self._decode(batch.only(are_wanted)))
                ids.append(numbers[are_wanted])
                self._require_room(size_bytes := size_bytes + tables[-1].nbytes)
        if sum(map(len, tables)) < len(wanted):  # some records are unreadable, or were removed meanwhile
            raise NotCacheable
        are_current = np.concatenate([rows.are_current, np.ones(len(wanted), np.bool_)])
        decoded = pa.concat_tables(tables).cast((rows.tables or tables)[0].schema)
        appended = pa.concat_tables([*rows.tables[1:], decoded]).combine_chunks()
        return replace(rows, tables=(*rows.tables[:1], appended), ids=np.concatenate(ids), are_current=are_current)

    def _require_room(self, size_bytes: int) -> None:
        if size_bytes > self._bytes_max:
            raise NotCacheable
