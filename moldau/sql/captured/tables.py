"""Lets DuckDB scan the current rows of a captured table, and reports the rows and values that are missing."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress

import msgspec
import pyarrow as pa

from moldau.client.views.captured_tables import MASKED, TableDeclaration
from moldau.serialization.changes.incomplete_topics import missing_rows
from moldau.sql.captured.changes import PROBLEM
from moldau.sql.captured.columns import NOTES, ROUNDED, TableColumns
from moldau.sql.captured.current_rows import CurrentRows
from moldau.sql.documents.usage import FieldUsage
from moldau.sql.errors import QueryError
from moldau.sql.run import QueryRun
from moldau.sql.tables import Origin, Scan, ScannedTable
from moldau.sql.topics.decoding import RecordMask
from moldau.sql.views.cache import ViewCache
from moldau.sql.views.new_records import NotCacheable


class CapturedTable:
    """A captured table during one statement. Its topic is read at the first scan, so DESCRIBE reads no records.

    With `is_strict`, a query fails if retention may have removed rows. Dashboards do not show warnings.
    """

    def __init__(
        self, run: QueryRun, table: TableDeclaration, mask: RecordMask | None, cache: ViewCache, *, is_strict: bool
    ) -> None:
        self._run = run
        self._table = table
        self._name = f"{table.prefix}.{table.table}"
        self._mask = mask
        self._cache = cache
        self._is_strict = is_strict
        self._columns = TableColumns(table, mask)
        self._log = run.topic(table.topic)
        self._rows: CurrentRows | None = None

    def open(self) -> ScannedTable:
        """Return the table for DuckDB. Warn of the masked columns that the query names."""
        for name in filter(FieldUsage(self._run.text).names, self._columns.masked):
            self._run.warn(f"{self._name}: {name} is masked, so conditions, joins and aggregates use masked values")
        return ScannedTable(
            self._columns.schema, self._scan, self._columns.select, rows=self._log.offset_count, origin=self._origin()
        )

    def _origin(self) -> Origin:
        """Return the key and the source types. A masked column is plain text, and does not identify a row."""
        types = self._table.source_types | dict.fromkeys(self._columns.masked, MASKED)
        has_masked_key = any(types.get(name) == MASKED for name in self._table.key)
        return Origin(() if has_masked_key else self._table.key, tuple(types.items()))

    def _scan(self, scan: Scan) -> Iterator[pa.Table]:
        self._rows = self._rows or self._current_rows()
        self._check_coverage(self._rows)
        for part in self._rows.scan(scan.columns):
            self._run.check()
            self._check_notes(part, scan.columns)
            yield part

    def _current_rows(self) -> CurrentRows:
        """Return the rows at the query's end offsets. Read only the new records if the cache has the table."""
        snapshot = self._log.snapshot
        starts = {partition: offsets.start for partition, offsets in snapshot.ranges.items()}
        source = msgspec.json.encode(self._table), self._mask, snapshot.topic_id, snapshot.partition_count, starts
        is_online = len(starts) == snapshot.partition_count
        rows = self._updated(self._cache.take(self._table.topic, source))
        if rows.is_cacheable and is_online and not self._run.is_incomplete:
            self._cache.keep(self._table.topic, source, rows, self._run.limits.view_cache_bytes)
        return rows

    def _updated(self, cached: object) -> CurrentRows:
        """Bring cached rows up to date. Read the whole topic if there are none, or if they are no longer valid."""
        if isinstance(cached, CurrentRows):
            with suppress(NotCacheable):
                cached.update(self._run)
                return cached
        rows = CurrentRows(self._run, self._table, self._columns)
        rows.update(self._run)
        return rows

    def _check_coverage(self, rows: CurrentRows) -> None:
        """Report it if the topic may lack some of the table's rows."""
        if rows.coverage.may_lack_rows(self._log.ranges):
            problem = f"{self._name} may lack rows, because {missing_rows(self._table.topic, self._table)}"
            if self._is_strict:
                raise QueryError(problem)
            self._run.is_incomplete = True
            self._run.warn(problem)
        if rows.coverage.is_being_read:
            self._run.warn(f"{self._name} may have outdated rows, because its connector is reading the table again")
        if not self._table.has_snapshots:
            self._run.warn(f"{self._name} may lack rows, because its connector's settings skip or filter snapshots")

    def _check_notes(self, rows: pa.Table, fields: Sequence[str]) -> None:
        """Raise QueryError if a row, or a value in one of these columns, is unknown. Warn of rounded numbers."""
        for encoded in rows[NOTES].drop_null().unique().to_pylist():
            notes = msgspec.json.decode(encoded)
            if PROBLEM in notes:
                raise QueryError(f"{self._table.topic}: {notes[PROBLEM]}")
            for name in (self._columns.names[field] for field in fields):
                if notes.get(name) == ROUNDED:
                    self._run.warn(f"{self._name}: some values of {name} are rounded to {self._columns.types[name]}")
                elif name in notes:
                    raise QueryError(f"{self._name}: {name} cannot be read ({notes[name]}). Other columns are readable")
