"""Decodes the records of a table that was declared with CREATE TABLE.

It uses the same converters as stream programs, so that a query and a program see the same rows.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from functools import cache, partial
from typing import Any

import polars as pl

from moldau.serialization.schema_cache import SchemaCache, wait_for_registry
from moldau.serialization.structs.registry import StructRegistry
from moldau.sql.errors import QueryError
from moldau.sql.filters import RecordFilter
from moldau.sql.run import QueryRun
from moldau.sql.topics.log import Chunks
from moldau.streams.columnar.columns import field_column
from moldau.streams.columnar.records import RecordColumns, from_lists
from moldau.streams.columnar.serde import Broken
from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.engine.repeated_rows import TableRows, repeated_kinds, without
from moldau.streams.engine.sources.change_events import StreamChanges, TableChanges
from moldau.streams.engine.sources.formatted_rows import AppendedRows, RowsWithKeys
from moldau.streams.engine.sources.source_records import RecordConverter
from moldau.streams.engine.topic_formats import TopicFormats
from moldau.streams.sql.topics.tables import DeclaredTable
from moldau.streams.state.captured_rows import CapturedRows, IncompleteRow
from moldau.streams.state.formats.captured_format import decode_message
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.memory_budget import MemoryBudget

_SWEPT_AT_ONCE = 10_000


class RowReader:
    """Reads the topic of a declared table once, and decodes its records into columns."""

    def __init__(self, run: QueryRun, table: DeclaredTable, plan: ExecutionPlan, schemas: SchemaCache | None) -> None:
        [[root]] = plan.sources.values()
        self._run = run
        self._table = table
        self._source = plan.stream_of(root)
        self._formats = TopicFormats(plan, None if schemas is None else StructRegistry(schemas))
        self._decoder = self._formats.row_decoder(self._source, table.rows.value)
        self._required_time = None if table.primary_key else table.time_column

    def read(
        self, names: list[str], filter: RecordFilter | None
    ) -> Iterator[tuple[int, RecordColumns, dict[str, pl.Series]]]:
        """Yield (partition, valid records, the columns in `names`) for each chunk of the topic.

        In a keyed table, a record with a null value deletes a row.
        """
        source = self._source
        is_keyed = bool(self._table.primary_key)
        if self._required_time and self._required_time not in names:
            names = [*names, self._required_time]
        needed = self._table.computed.with_inputs(set(names))
        fields = [field for column, field in self._table.rows.attributes.items() if column in needed]
        is_flat = source.format == "json" and not (is_keyed or source.changes)
        projection = self._table.rows.projection(fields, None) if is_flat and fields else None
        chunks = self._converted(filter)
        for partition, records in self._applied(chunks) if is_keyed and source.changes else chunks:
            spans = records.spans if records.is_from_kernels else None
            columns = None if projection is None or spans is None else projection.read(spans)
            if columns is None:
                records, columns = self._decoded(partition, records, fields)
            records, columns = self._named(partition, records, columns, names)
            if self._required_time is not None:
                is_valid = (columns[self._required_time].to_physical() >= 0).fill_null(False)
                for index in (~is_valid).arg_true():
                    self._reject(partition, records, index, f"{self._table.time_column} is null or before 1970")
                if not is_valid.all():
                    records = records.only(is_valid.arg_true().to_list())
                    columns = {name: column.filter(is_valid) for name, column in columns.items()}
            if len(records):
                yield partition, records, columns

    def _named(
        self, partition: int, records: RecordColumns, fields: dict[str, pl.Series], names: list[str]
    ) -> tuple[RecordColumns, dict[str, pl.Series]]:
        """Turn decoded fields into the columns in `names`. Reject the records for which a computed column fails."""
        columns = {}
        for name in names:
            if (computed := self._table.computed.fields.get(name)) is None:
                columns[name] = fields[self._table.rows.attributes[name]]
            elif (column := computed.of_columns(fields)) is not None:
                columns[name] = column
            else:
                kept = []
                for index, outcome in enumerate(computed.outcomes(pl.DataFrame(fields))):
                    if isinstance(outcome, ValueError):
                        self._reject(partition, records, index, outcome)
                    else:
                        kept.append(index)
                return self._named(partition, records.only(kept), pl.DataFrame(fields)[kept].to_dict(), names)
        return records, columns

    def _converted(self, filter: RecordFilter | None) -> Chunks:
        """Read the topic, fetch the needed schemas, and yield the converted records with their partition."""
        topic = self._source.topic
        run = self._run
        converter_of = cache(self._converter)
        rows_of = cache(partial(TableRows, topic))
        for partition, records in run.topic(topic).read(filter):
            converter = converter_of(partition)
            if ids := self._formats.schema_ids(topic, records):
                fetch = partial(self._formats.fetch, ids)
                wait_for_registry(fetch, timeout_s=run.connection.timeout_s, on_wait=lambda _: run.check())
            if not isinstance(converter, TableChanges) and (kinds := repeated_kinds(records)):
                keeps = self._source.repeated_rows
                records = rows_of(partition).taken(records, kinds) if keeps else without(records, list(kinds))
            if len(records := converter.convert(records, partial(self._reject, partition, records)).records):
                yield partition, records

    def _converter(self, partition: int) -> RecordConverter:
        """Create the converter that turns one partition's records into rows or change messages."""
        source = self._source
        rows = self._table.rows
        formats = self._formats
        if source.changes and rows.key_columns:
            return TableChanges(source, rows.value, formats, partition)
        if source.changes:
            return StreamChanges(source, rows.value, formats)
        if rows.key_columns:
            return RowsWithKeys(source, rows.value, rows, formats)
        return AppendedRows(source, rows.value, formats, is_table=False)

    def _applied(self, chunks: Chunks) -> Chunks:
        """Apply change events, and yield the resulting row versions in order, as records of partition 0."""
        versions: list[tuple[bytes, bytes | None, int]] = []
        with closing(MemoryBudget()) as memory:
            rows = CapturedRows(
                KeyedStore(memory, logged=False),
                lambda key, time, _, row: versions.append((key, row, time)),
                lambda row: self._decoder.decode([row]),
            )
            count = 0
            for _ in self._apply(rows, chunks):
                self._run.check()
                memory.committed()
                memory.enforce()
                if versions:
                    keys, values, times = map(list[Any], zip(*versions, strict=True))
                    yield 0, from_lists(keys, values, times, list(range(count, count := count + len(versions))))
                    versions.clear()

    def _apply(self, rows: CapturedRows, chunks: Chunks) -> Iterator[None]:
        """Apply change events to `rows`, and yield regularly so that the caller can collect the results."""
        for partition, messages in chunks:
            for index, (key, value) in enumerate(zip(messages.keys.to_list(), messages.values, strict=True)):
                try:
                    rows.apply(key, decode_message(value or b""))
                except (Broken, IncompleteRow) as error:
                    self._reject(partition, messages, index, error)
                yield from _sweep(rows)
            yield
        rows.stop_waiting(())
        yield from _sweep(rows)

    def _decoded(
        self, partition: int, records: RecordColumns, fields: list[str]
    ) -> tuple[RecordColumns, dict[str, pl.Series]]:
        """Decode records into columns for `fields`, and return the valid records with these columns."""
        kind = self._table.rows.value
        rows = self._decoder.decode_batch(records)
        if rows is None:
            deleted = kind.type(*[None] * len(kind.fields))
            by_index = {}
            for index, value in enumerate(records.values):
                try:
                    if value is not None or self._table.primary_key:
                        by_index[index] = deleted if value is None else self._decoder.decode([value])[0]
                except (Broken, ValueError) as error:
                    self._reject(partition, records, index, error)
            records = records.only(list(by_index))
            rows = list(by_index.values())
        return records, {name: field_column(name, rows, kind) for name in fields}

    def _reject(self, partition: int, records: RecordColumns, index: int, error: object) -> None:
        """Count a bad record as unreadable, or raise QueryError if the table does not tolerate errors.

        A query over stored records never writes dead letters.
        """
        topic = self._source.topic
        offset = int(records.offsets[index])
        reason = f"at offset {offset} of partition {partition}, {error}"
        if not self._source.tolerant:
            raise QueryError(f"{topic}: {reason}; to skip such records, declare the table WITH (errors = 'skip')")
        self._run.unreadable_offsets(topic, partition, [offset], reason)


def _sweep(rows: CapturedRows) -> Iterator[None]:
    """Delete the rows that are gone from the source table after a TRUNCATE or a new snapshot.

    Work in small steps, and yield after each.
    """
    while rows.is_sweeping:
        rows.sweep(_SWEPT_AT_ONCE)
        yield
