"""Tells `LakeRecords` what an Iceberg table can store, and keeps the table's column names up to date."""

from __future__ import annotations

from collections.abc import Collection, Hashable, Mapping, Sequence

from pyiceberg import types

from moldau.connect.columnar.lake_records import OFFSET, UNCHANGED, Names
from moldau.connect.columnar.lake_types import Path
from moldau.connect.iceberg.new_columns import declared_type
from moldau.connect.iceberg.renames import Step, follow, later_names, missing_steps, stored_steps
from moldau.connect.iceberg.settings import CREATED, IcebergSettings
from moldau.connect.iceberg.table import SinkTable
from moldau.connect.records import Schema, SinkRecord
from moldau.connect.runtime.sink.declarations import DeclaredRename

_TIMESTAMPS = (types.TimestampType, types.TimestamptzType)
# The existing columns that take converted values. Any other column was created for the form that is in the topic.
_COLUMNS: dict[str, tuple[type, ...]] = {
    "date": (types.DateType,),
    "time": (types.TimeType,),
    "timestamp": _TIMESTAMPS,
    "decimal": (types.DecimalType, types.StringType),
    "double": (types.DoubleType,),
    "string": (types.StringType,),
    "bytes": (types.BinaryType,),
}
_LABELS: dict[type, str] = {
    types.LongType: "long",
    types.DoubleType: "double",
    types.StringType: "text",
    types.BooleanType: "boolean",
    types.BinaryType: "bytes",
    types.DateType: "date",
    types.TimeType: "time",
    types.TimestampType: "timestamp",
    types.TimestamptzType: "timestamptz",
    types.StructType: "struct",
    types.MapType: "map",
}


class TableTarget:
    """The `LakeTarget` of the Iceberg sink. A table is a history if it is new, or has the column `moldau_offset`."""

    def __init__(self, table: SinkTable, settings: IcebergSettings) -> None:
        self._table = table
        self._settings = settings
        self._steps: list[Step] = []
        self._is_history = True
        self._version = -1
        self._planned: dict[Path, str] = {}  # the type labels of the columns that the table does not have yet

    def update(self) -> None:
        """Read what is needed from the table's last known version. Call this before a batch is prepared."""
        if table := self._table.loaded:
            schema = table.schema()
            self._steps = stored_steps(table.properties)
            self._is_history = any(field.name == OFFSET for field in schema.fields)
            if self._version != schema.schema_id:
                self._planned.clear()
            self._version = schema.schema_id

    def follow_renames(self, record: SinkRecord, renames: Sequence[DeclaredRename]) -> None:
        """Apply the renames in a record's header that the table lacks."""
        if missing_steps(self._steps, record, renames):
            self._table.refresh()  # Another task may have applied them.
            for step in missing_steps(stored_steps(self._table.current.properties), record, renames):
                follow(self._table.current, step)
            self.update()

    def keeps_history(self, topic: str) -> bool:
        del topic
        return self._is_history

    def version(self, topic: str) -> Hashable:
        del topic
        return self._version

    def takes(self, path: Path, schema: Schema) -> bool:
        column = self._column(path) or declared_type(self._settings.column_types, path)
        if column is None:
            return True
        # Debezium's struct for a decimal without a scale suits only the column that was created for it.
        is_digits = schema.type == "decimal" and schema.scale is None
        return column.is_primitive if is_digits else isinstance(column, _COLUMNS[schema.type])

    def owns_columns(self, topic: str) -> bool:
        del topic
        table = self._table.loaded
        return table is None or (CREATED in table.properties and self._settings.adds_columns(table.properties))

    def first_types(self, topic: str, row: Path, labels: Mapping[str, str]) -> Mapping[str, str]:
        del topic
        return {name: self._first_type((*row, name), label) for name, label in labels.items()}

    def _first_type(self, path: Path, label: str) -> str:
        """Return the label of a column's type. Return `label` if the user has chosen the type, or partitions by it."""
        is_partitioned = any(rule.column == ".".join(path) for rule in self._settings.partition_rules)
        if is_partitioned or declared_type(self._settings.column_types, path):
            return label
        column = self._column(path)
        return self._planned.setdefault(path, label) if column is None else _label(column) or label

    def has_outdated_plan(self) -> bool:
        """Return whether another task has given a column another type than this task had planned for it."""
        columns = ((self._column(path), label) for path, label in self._planned.items())
        return any(column is not None and _label(column) != label for column, label in columns)

    def takes_unchanged(self, row: Path, names: Collection[str]) -> bool:
        if (table := self._table.loaded) is None:
            return True
        struct = self._column(row)
        fields = struct.fields if isinstance(struct, types.StructType) else ()
        if any(field.required and field.name in names for field in fields):
            return False
        return self._settings.adds_columns(table.properties) or all(self._column((UNCHANGED, name)) for name in names)

    def _column(self, path: Path) -> types.IcebergType | None:
        """Return the type of the column at this path, or None if the table has no such column."""
        kind: types.IcebergType | None = self._table.loaded.schema().as_struct() if self._table.loaded else None
        for name in path:
            if isinstance(kind, types.ListType):
                kind = kind.element_type
            elif isinstance(kind, types.StructType):
                kind = next((field.field_type for field in kind.fields if field.name == name), None)
        return kind

    def names(self, record: SinkRecord, renames: Sequence[DeclaredRename]) -> Names:
        return later_names(self._steps, record, renames) if self._steps else ()


def _label(kind: types.IcebergType) -> str | None:
    """Return the `type_label` of a column's type, or None if the sink never chooses that type."""
    if isinstance(kind, types.ListType):
        item = _label(kind.element_type)
        return item and f"{item}_list"
    return f"decimal{kind.scale}" if isinstance(kind, types.DecimalType) else _LABELS.get(type(kind))
