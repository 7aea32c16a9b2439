"""Fits a batch of records to the table. It adds missing columns, and sets aside the odd values of log records."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

import pyarrow as pa
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.schema import Schema
from pyiceberg.types import StringType, StructType

from moldau.connect.batching import TargetUnavailable
from moldau.connect.columnar.arrays import field_values
from moldau.connect.columnar.lake_records import WHOLE_FIELDS
from moldau.connect.columnar.values import UNFIT, unfit_json
from moldau.connect.connector import BadRecords
from moldau.connect.iceberg.new_columns import NewColumns, declared_type
from moldau.connect.iceberg.renames import stored_steps
from moldau.connect.iceberg.retyped_columns import TYPES_SNAPSHOT
from moldau.connect.iceberg.settings import CREATED, TIME_TRANSFORMS, IcebergSettings
from moldau.connect.iceberg.table import SinkTable
from moldau.connect.iceberg.values import (
    UnfitPart,
    cast_array,
    fitted_column,
    is_empty,
    is_in_seconds,
    unfit_part,
    without_nanoseconds,
)
from moldau.connect.log_records import OmissionWarnings, is_log_record
from moldau.connect.records import SinkRecord
from moldau.connect.revision_marks import MARK_SCHEMAS

logger = logging.getLogger("moldau.connect")

# The order matters: after a rename, a running task at once creates the column again.
_RETYPE = "name the field's new type in moldau.column.types, and then rename the column in the table"

Misfits = dict[int, list[str]]  # the names of the fields that do not fit, by the index of their record


class RowFitter:
    """Converts records whose values are objects to Arrow columns with the table's schema."""

    def __init__(self, table: SinkTable, settings: IcebergSettings) -> None:
        self._table = table
        self._settings = settings
        self._schema_id: int | None = None
        self._fields: dict[str, pa.Field] = {}
        self._omissions = OmissionWarnings(f"add the string column {UNFIT} to keep such values", "cannot hold")
        self._moves = OmissionWarnings(
            f"if the column has the wrong type, {_RETYPE}", "cannot always hold", f", so it may be in {UNFIT}"
        )
        self._truncated_times = 0  # in the last result of `_columns`

    def fit(self, records: Sequence[SinkRecord], rows: Sequence[dict[str, Any]]) -> pa.Table:
        """Return the records' values, `rows`, as columns. Raise BadRecords for records that the table cannot hold."""
        if self._table.loaded is None:
            self.create(records)
        columns, misfits = self._columns(rows)
        # A batch with several schemas may need a round for each of them.
        while misfits and self._update_schema([records[index] for index in sorted(misfits)]):
            columns, misfits = self._columns(rows)
        if misfits:
            self._reject(records, misfits)
            self._set_aside(rows, misfits, columns)
        self._report_truncated_times()
        return pa.table(columns, pa.schema(self._fields.values()))

    def fit_arrays(self, arrays: Sequence[pa.Array]) -> pa.Table | None:
        """Return arrays of objects as the table's columns, or None if some value needs `fit`."""
        if self._table.loaded is None:
            return None
        self._follow_schema()
        row = pa.field("row", pa.struct(list(self._fields.values())))
        try:
            return pa.Table.from_batches([pa.RecordBatch.from_struct_array(cast_array(array, row)) for array in arrays])
        except ValueError:
            return None

    def add_declared_columns(self, records: Sequence[SinkRecord]) -> None:
        """Give an existing table the columns in the records' schemas. `fit` adds only those that have a value."""
        typed = {id(record.value_schema): record for record in records if record.value_schema is not None}
        if typed and self._table.loaded is not None and self._adds_columns:
            self._add_columns(list(typed.values()))

    def takes_marks(self) -> bool:
        """Return whether the table has the columns for the marks of revisions, or can get them."""
        if self._adds_columns or (self._table.loaded is not None and self._has_marks()):
            return True
        self._table.refresh()  # A user may have added the columns, or another task may have created the table.
        return self._table.loaded is None or self._has_marks()

    @property
    def _adds_columns(self) -> bool:
        return self._settings.adds_columns(self._table.loaded.properties if self._table.loaded else {})

    def _has_marks(self) -> bool:
        self._follow_schema()
        return self._fields.keys() >= MARK_SCHEMAS.keys()

    def _follow_schema(self) -> None:
        schema = self._table.current.schema()
        if schema.schema_id != self._schema_id:
            self._fields = {field.name: field for field in schema_to_pyarrow(schema, include_field_ids=False)}
            self._schema_id = schema.schema_id

    def create(self, records: Sequence[SinkRecord], properties: Mapping[str, str] = {}) -> None:
        """Create the table for these records, unless another task has done so."""
        self._table.refresh()
        if self._table.loaded is None:
            new = self._new_columns(records)
            if not new.found:
                raise BadRecords(dict.fromkeys(range(len(records)), "it has no values from which to create the table"))
            # A new table needs its partition columns, even if the first records lack them. A name with a dot is left
            # out, because only a record shows whether it is nested.
            absent = {rule.column: None for rule in self._settings.partition_rules if "." not in rule.column}
            new.search(StructType(), [absent], None)
            mark = {CREATED: "true"} if self._settings.stable_columns else {}
            self._table.create(new.as_schema(), {**properties, **mark})

    def _update_schema(self, records: Sequence[SinkRecord]) -> bool:
        """Add the columns that the records need, if that is allowed. Return whether the schema has changed."""
        if not (self._adds_columns and self._add_columns(records)) and not all(map(is_log_record, records)):
            self._refresh()  # Before records are rejected, see whether a user has changed the table for them.
        return self._table.current.schema().schema_id != self._schema_id

    def _add_columns(self, records: Sequence[SinkRecord]) -> bool:
        """Add the columns that the table lacks for these records, and return whether it lacked any."""
        if not self._new_columns(records).found:
            return False
        self._refresh()  # Another task may have added the columns.
        self._table.add_columns(self._new_columns(records).found)
        return True

    def _refresh(self) -> None:
        """Load the table again. If its columns were renamed, the batch has outdated names and must be repeated."""
        before = self._table.current.properties
        self._table.refresh()
        after = self._table.current.properties
        if stored_steps(after) != stored_steps(before) or after.get(TYPES_SNAPSHOT) != before.get(TYPES_SNAPSHOT):
            raise TargetUnavailable(f"another task has renamed a column of table {self._settings.table_name}", 0)

    def _new_columns(self, records: Sequence[SinkRecord]) -> NewColumns:
        """Return the columns that the table lacks for these records."""
        schema = self._table.loaded.schema() if self._table.loaded else Schema()
        has_logs = any(map(is_log_record, records))
        times = {rule.column for rule in self._settings.partition_rules if rule.transform in TIME_TRANSFORMS}
        new = NewColumns(schema, times | {"timestamp"} if has_logs else times, self._settings.columns_max)
        new.declare(self._settings.column_types)
        if self._settings.stable_columns:  # Iceberg's partition functions do not apply to doubles.
            new.prefer_doubles(WHOLE_FIELDS | {rule.column for rule in self._settings.partition_rules})
        if self._table.loaded:
            new.reserve(field.name for field in self._table.loaded.spec().fields)
        by_schema: dict[int, list[SinkRecord]] = {}
        for record in records:
            by_schema.setdefault(id(record.value_schema), []).append(record)
        for group in reversed(by_schema.values()):
            new.search(schema.as_struct(), [record.value for record in group], group[0].value_schema)
        if has_logs and UNFIT not in schema.column_names:
            new.found[(UNFIT,)] = StringType()
        return new

    def _columns(self, rows: Sequence[dict[str, Any]]) -> tuple[dict[str, pa.Array], Misfits]:
        """Return an array for each column of the table, and the fields that the arrays do not contain."""
        self._follow_schema()
        names: set[str] = set().union(*rows)
        columns = {}
        misfits: Misfits = {}
        self._truncated_times = 0
        for name, field in self._fields.items():
            if name in names or not field.nullable:
                columns[name], unfit = self._column(field_values(rows, name), field)
                for index in unfit:
                    misfits.setdefault(index, []).append(name)
            else:
                columns[name] = pa.nulls(len(rows), field.type)
        if unknown := names - columns.keys():
            for index, row in enumerate(rows):
                for name in unknown.intersection(row):
                    if not is_empty(row[name]):
                        misfits.setdefault(index, []).append(name)
        return columns, misfits

    def _column(self, values: Sequence[Any], field: pa.Field) -> tuple[pa.Array, list[int]]:
        """Return the values as an array, and the indexes of unfit ones. Nanoseconds are truncated and counted."""
        column, unfit = fitted_column(values, field)
        if not unfit or not pa.types.is_temporal(field.type):
            return column, unfit
        column, still_unfit = fitted_column(list(map(without_nanoseconds, values)), field)
        self._truncated_times += len(unfit) - len(still_unfit)
        return column, still_unfit

    def _report_truncated_times(self) -> None:
        if not self._truncated_times:
            return
        counts = self._settings.counts
        if not counts["truncated_times"]:
            logger.warning(
                "table %s stores times in microseconds, so finer digits are dropped; a string column would keep them",
                self._settings.table_name,
            )
        counts["truncated_times"] += self._truncated_times

    def _reject(self, records: Sequence[SinkRecord], misfits: Misfits) -> None:
        """Raise BadRecords, unless all unfit values belong to log records and their columns may be null."""
        reasons = {}
        for index, names in misfits.items():
            required = [name for name in names if name in self._fields and not self._fields[name].nullable]
            if required or not is_log_record(records[index]):
                name = min(required or names, key=str)
                part = unfit_part((name,), records[index].value.get(name), self._fields.get(name))
                reasons[index] = self._reason(part)
        if reasons:
            raise BadRecords(reasons)

    def _reason(self, part: UnfitPart) -> str:
        """Return why a field does not fit, and what to do. The text does not show the value."""
        name = ".".join(part.path)
        if part.field is None:
            advice = "add it, or set iceberg.tables.evolve-schema-enabled=true"
            if self._adds_columns:
                advice = "rename the field if a column has a similar name, or raise moldau.columns.max"
            return f"table {self._settings.table_name} has no column {name!r:.200}; {advice}"
        column = self._table.current.schema().find_field(name)
        kind = f"{'required ' * column.required}{column.field_type}"
        declared = declared_type(self._settings.column_types, part.path)
        advice = f"convert it, or {_RETYPE}"
        if part.value is None:
            advice = "give it a value, or make the column optional"
        elif pa.types.is_timestamp(part.field.type) and is_in_seconds(part.value):
            advice = "it seems to be in seconds, so add a TimestampConverter with unix.precision=seconds"
        elif declared and declared != column.field_type:
            advice = f"rename the column in the table, so that the sink can create a new one of type {declared}"
        return f"the field {name!r} does not fit its column ({kind:.200}); {advice}"

    def _set_aside(self, rows: Sequence[dict[str, Any]], misfits: Misfits, columns: dict[str, pa.Array]) -> None:
        """Put the unfit values of log records into the column UNFIT if it exists, and report them."""
        is_kept = UNFIT in columns and pa.types.is_large_string(columns[UNFIT].type)
        if is_kept:
            texts = columns[UNFIT].to_pylist()
            for index, names in misfits.items():
                moved = {*names, UNFIT}
                texts[index] = unfit_json({name: value for name, value in rows[index].items() if name in moved})
            columns[UNFIT] = pa.array(texts, pa.large_string())
        fields = Counter(name for names in misfits.values() for name in names)
        self._settings.counts["unfit_log_values" if is_kept else "omitted_log_fields"] += fields.total()
        (self._moves if is_kept else self._omissions).warn(f"table {self._settings.table_name}", fields)
