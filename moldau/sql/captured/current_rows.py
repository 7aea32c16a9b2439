"""Holds the current rows of a captured table, and brings them up to date with the new records of its topic."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from moldau.client.consumer.fingerprints import RecordIdentity
from moldau.client.views.captured_tables import TableDeclaration
from moldau.serialization.changes.column_values import dump_json, load_json
from moldau.serialization.changes.coverage import Coverage
from moldau.serialization.changes.snapshot_command import snapshot_command
from moldau.serialization.changes.snapshot_marks import find_mark
from moldau.sql.captured.changes import PROBLEM, ChangeReader
from moldau.sql.captured.columns import KEY, TableColumns
from moldau.sql.run import QueryRun
from moldau.sql.topics.snapshots import TopicSnapshot
from moldau.sql.views.new_records import new_records
from moldau.streams.columnar.headers import unpack_headers
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.state.captured_rows import CapturedRows, IncompleteRow
from moldau.streams.state.formats.captured_format import REMOVALS_KEY, ROW_PREFIX, ChangeMessage, RowChange, decode_row
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.memory_budget import MemoryBudget

_ROWS_AT_ONCE = 10_000
_OMITTED = {
    PROBLEM: "an update has omitted this large value, and the topic has no earlier record of the row; "
    f"set REPLICA IDENTITY FULL on the table, and run {snapshot_command()}"
}


class CurrentRows:
    """The rows of a captured table at one snapshot of its topic. Discard the object if an update fails.

    A table that fits into the cache also keeps its rows as Arrow columns. A larger table is decoded by each scan.
    """

    def __init__(self, run: QueryRun, table: TableDeclaration, columns: TableColumns) -> None:
        self.coverage = Coverage()
        self._topic = table.topic
        self._columns = columns
        self._reader = ChangeReader(run, table)
        self._memory = MemoryBudget()
        self._store = KeyedStore(self._memory, logged=False)
        self._snapshot = TopicSnapshot(b"", 0, 0)
        self._last_records: dict[int, RecordIdentity] = {}
        self._decoded: pa.Table | None = None

    def __del__(self) -> None:
        """Free the rows at once. The store and its budget refer to each other, and would wait for a collection."""
        if hasattr(self, "_store"):
            self._store.close()
            self._memory.close()

    @property
    def size_bytes(self) -> int:
        return self._memory.used_bytes + (0 if self._decoded is None else int(self._decoded.nbytes))

    @property
    def is_cacheable(self) -> bool:
        """Whether a later query can continue from these rows. It cannot if a transaction was skipped."""
        return self._decoded is not None and not any(self._snapshot.skipped.values())

    def update(self, run: QueryRun) -> None:
        """Apply the records up to the query's end offsets. Raise NotCacheable if the topic's history has changed."""
        changed: dict[bytes, bytes | None] = {}

        def note_change(key: bytes, _time_ms: int, _old: bytes | None, row: bytes | None) -> None:
            if self._decoded is not None:
                changed[key] = row

        rows = CapturedRows(self._store, note_change, check=len)
        log = run.topic(self._topic)
        last_records: dict[int, RecordIdentity] = {}
        is_online = len(log.ranges) == log.snapshot.partition_count
        chunks = new_records(log, self._snapshot, self._last_records, last_records) if is_online else log.read()
        for partition, records in chunks:
            run.check()
            self._note_snapshots(partition, records)
            for key, message in self._reader.messages(run, partition, records):
                _apply(rows, key, message)
            self._finish_step(run, rows)
        rows.stop_waiting(())
        self._finish_step(run, rows)
        self._snapshot = log.snapshot
        self._last_records = last_records
        self._decode(run, changed)

    def scan(self, fields: Sequence[str]) -> Iterator[pa.Table]:
        """Yield all rows, with at least the given columns."""
        if self._decoded is not None:
            yield self._decoded
            return
        entries = self._store.range(ROW_PREFIX, REMOVALS_KEY)
        rows = ((key.removeprefix(ROW_PREFIX), decode_row(stored).row) for key, stored in entries)
        while part := list(islice(rows, _ROWS_AT_ONCE)):
            yield self._columns.decode(part, fields)

    def _note_snapshots(self, partition: int, records: RecordColumns) -> None:
        cells, indexes = records.header_runs()
        for cell, count in zip(cells, np.bincount(indexes, minlength=len(cells)).tolist(), strict=True):
            if count:
                self.coverage.add(partition, find_mark(unpack_headers(cell)), int(records.timestamps[0]), count)

    def _finish_step(self, run: QueryRun, rows: CapturedRows) -> None:
        """Delete the rows that a truncate or a snapshot has removed. Spill to disk, if the query may use files."""
        while rows.is_sweeping:
            run.check()
            rows.sweep(_ROWS_AT_ONCE)
        self._memory.committed()
        if not run.limits.is_locked:
            self._memory.enforce()

    def _decode(self, run: QueryRun, changed: dict[bytes, bytes | None]) -> None:
        """Bring the Arrow columns up to date, or drop them if the table is too large for the cache."""
        fields = list(self._columns.names)
        if self._memory.is_tight or self._memory.used_bytes >= run.limits.view_cache_bytes // 2:
            self._decoded = None
        elif self._decoded is None:
            self._decoded = pa.concat_tables([self._columns.decode([], fields), *self.scan(fields)])
        elif changed:
            are_outdated = pc.is_in(self._decoded[KEY], pa.array(list(changed), pa.binary()))
            added = self._columns.decode([(key, row) for key, row in changed.items() if row is not None], fields)
            self._decoded = pa.concat_tables([self._decoded.filter(pc.invert(are_outdated)), added]).combine_chunks()


def _apply(rows: CapturedRows, key: bytes, message: ChangeMessage) -> None:
    """Apply a message. A large value that is unknown fails only the queries that read its column."""
    try:
        rows.apply(key, message)
    except IncompleteRow:
        assert isinstance(message, RowChange)
        row = load_json(message.row or b"") | dict.fromkeys(message.unchanged, _OMITTED)
        rows.apply(key, msgspec.structs.replace(message, row=dump_json(row), unchanged=()))
