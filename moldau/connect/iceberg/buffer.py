"""Buffers a task's rows as Arrow columns, and writes them as a data file for each partition of the table."""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg.io.pyarrow import write_file
from pyiceberg.manifest import DataFile
from pyiceberg.partitioning import PartitionFieldValue, PartitionKey
from pyiceberg.schema import Schema, index_by_id
from pyiceberg.table import Table, TableProperties, WriteTask

from moldau.connect.iceberg.table import TableChanged

_RECENT_MAX = 32  # Live input comes in tiny batches. They are merged, because each array has a fixed overhead.
_LARGE_ROWS = 2000  # Merging a batch of this size would only copy it.
# A column of distinct values gives up its dictionary at this size. Iceberg's default of 2 MiB is much slower.
_WRITE_DEFAULTS = {TableProperties.PARQUET_DICT_SIZE_BYTES: str(256 << 10)}
# A partition's values are part of its files' paths, unless they might exceed a file system's limit for a name.
_DIRECTORY_MAX = 255
_WITHOUT_DIRECTORY = {
    TableProperties.OBJECT_STORE_ENABLED: "true",
    TableProperties.WRITE_OBJECT_STORE_PARTITIONED_PATHS: "false",
}


@dataclass
class _Rows:
    """Rows that were fitted to one version of the table's schema."""

    schema: Schema
    merged: list[pa.Table] = field(default_factory=list)
    recent: list[pa.Table] = field(default_factory=list)
    partitions: set[tuple[Any, ...]] = field(default_factory=set)  # the table partitions that the rows belong to


class RowBuffer:
    """Holds the rows since the last commit. `size` is their size in bytes."""

    def __init__(self) -> None:
        self._by_schema: dict[int, _Rows] = {}
        self.size = 0

    @property
    def files(self) -> int:
        """The number of data files that `write` would create."""
        return sum(len(rows.partitions) for rows in self._by_schema.values())

    def add(self, batch: pa.Table, table: Table) -> None:
        """Buffer rows that have all columns of the table's schema."""
        schema = table.schema()
        partitions = _distinct(_partition_keys(batch, schema, table))
        rows = self._by_schema.setdefault(schema.schema_id, _Rows(schema))
        rows.partitions |= partitions
        rows.recent.append(batch)
        self.size += batch.nbytes
        if len(batch) >= _LARGE_ROWS:
            rows.merged += rows.recent
            rows.recent.clear()
        elif len(rows.recent) >= _RECENT_MAX:
            rows.merged.append(pa.concat_tables(rows.recent).combine_chunks())
            rows.recent.clear()

    def field_ids(self) -> set[int]:
        """Return the ids of all columns that the buffered rows have."""
        return {field_id for rows in self._by_schema.values() for field_id in index_by_id(rows.schema)}

    def write(self, table: Table) -> list[DataFile]:
        """Write the rows to new files, which are not yet part of the table."""
        files: list[DataFile] = []
        for rows in self._by_schema.values():
            columns = pa.concat_tables(rows.merged + rows.recent).combine_chunks()
            rows.merged = [columns]  # This frees the parts.
            rows.recent.clear()
            # A file keeps the schema of its rows. Columns that were added later would take memory, although null.
            update = {"current_schema_id": rows.schema.schema_id, "properties": _WRITE_DEFAULTS | table.properties}
            metadata = table.metadata.model_copy(update=update)
            for key, part in _by_partition(columns, rows.schema, table):
                task = WriteTask(uuid.uuid4(), 0, rows.schema, part.to_batches(), partition_key=key)
                is_long = key is not None and len(key.to_path()) > _DIRECTORY_MAX
                layout = {"properties": metadata.properties | _WITHOUT_DIRECTORY} if is_long else {}
                files += write_file(table.io, metadata.model_copy(update=layout), iter([task]))
        for file in files:
            file.spec_id = table.spec().spec_id
        return files


def _partition_keys(rows: pa.Table, schema: Schema, table: Table) -> dict[str, pa.ChunkedArray]:
    """Return the rows' values for each of the table's partition fields, by the field's id."""
    keys = {}
    for part in table.spec().fields:
        if schema.find_column_name(part.source_id) is None:
            raise TableChanged("the table is now partitioned by a new column, so the task reads its records again")
        accessor = schema.accessor_for_field(part.source_id)
        column = rows.column(accessor.position)
        while accessor.inner is not None:
            accessor = accessor.inner
            column = column.flatten()[accessor.position]
        keys[str(part.field_id)] = part.transform.pyarrow_transform(schema.find_type(part.source_id))(column)
    return keys


def _distinct(keys: dict[str, pa.ChunkedArray]) -> set[tuple[Any, ...]]:
    """Return the distinct combinations of partition values. A table without partition fields has one."""
    if not keys:
        return {()}
    groups = pa.table(keys).group_by(list(keys), use_threads=False).aggregate([])
    return set(zip(*groups.to_pydict().values(), strict=True))


def _by_partition(rows: pa.Table, schema: Schema, table: Table) -> Iterator[tuple[PartitionKey | None, pa.Table]]:
    """Split rows by the table's partitioning."""
    spec = table.spec()
    if not spec.fields:
        yield None, rows
        return
    keys = _partition_keys(rows, schema, table)
    numbered = pa.table(keys | {"row": pc.indices_nonzero(pa.repeat(True, len(rows)))})
    groups = numbered.group_by(list(keys), use_threads=False).aggregate([("row", "list")])
    for index, numbers in enumerate(groups["row_list"]):
        values = [PartitionFieldValue(part, groups[str(part.field_id)][index].as_py()) for part in spec.fields]
        yield PartitionKey(values, spec, schema), rows if len(groups) == 1 else rows.take(numbers.values)
