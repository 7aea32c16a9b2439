"""Reads the columns of a SQL table from batches in a registry's formats, with the same result as `SqlRows.row`."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import date, datetime
from decimal import Decimal
from functools import partial
from typing import Any
from uuid import UUID

import msgspec

from moldau.serialization.changes.column_types import from_avro, from_json_schema
from moldau.serialization.schema_cache import CachedSchema
from moldau.serialization.schemas.avro.types import AvroEnum, AvroRecord, AvroType, AvroUnion
from moldau.serialization.structs.registry import StructRegistry
from moldau.streams.columnar.kernel_loading import load_kernels
from moldau.streams.columnar.projections.projection_protocol import Columns, Projection
from moldau.streams.columnar.projections.schema_projection import SchemaProjection, binary_projection, written_type
from moldau.streams.columnar.records import ValueSpans
from moldau.streams.dsl.values.field_types import FieldType
from moldau.streams.sql.topics.column_projection import ColumnLimits, ColumnProjection, DeclaredRows, is_flat
from moldau.streams.sql.topics.value_readers import ENCODED, folded
from moldau.streams.sql.values.types import field_type

# SQL converts these Avro types to a column's class in the same way as Python programs do.
_AVRO_TYPES = {
    bool: ("boolean",),
    int: ("int", "long"),
    float: ("int", "long", "float", "double"),
    str: ("string", "enum"),
    datetime: ("Timestamp", "MicroTimestamp"),
    date: ("Date",),
    Decimal: ("Decimal",),
    UUID: ("string",),
}


def schema_projection(rows: DeclaredRows, needed: Sequence[str], registry: StructRegistry) -> Projection | None:
    """Return a reader of a table's needed fields, or None if its records must be decoded one by one."""
    if not is_flat(rows) or load_kernels("avro_kernels") is None:
        return None
    return SchemaProjection(registry.schema_of, partial(_projection, rows, needed))


def _projection(
    rows: DeclaredRows, needed: Sequence[str], writer: CachedSchema, indexes: tuple[int, ...]
) -> Projection | None:
    """Return the reader for the values of one schema."""
    if writer.kind == "JSON":
        parsed: Any = writer.parsed
        types = from_json_schema(parsed.document.root).fields.values()
        return None if any(column.name in ENCODED for column in types) else ColumnProjection(rows, needed)
    written = _resolved_type(writer, rows.schema, indexes)
    fields = {field.name: field for field in getattr(written, "fields", ())}
    spellings = {folded(name): name for name in fields}
    # The full decoder reports change events, and values that have none of the columns.
    if {"op", "source"} <= fields.keys() or spellings.keys().isdisjoint(map(folded, rows.columns)):
        return None
    declared: list[Any] = []
    names = {}
    kinds = {}
    for column, attribute in rows.attributes.items():
        names[attribute] = column if column in fields else spellings.get(folded(column), column)
        field = fields.get(names[attribute])
        kind = field_type(rows.columns[column])
        if kind is FieldType.DATETIME and field is not None and _is_number(field):
            kind = FieldType.INT
        python = Decimal if kind.family == "decimal" else kind.python
        if isinstance(written, AvroRecord) and field and from_avro(field.type).name not in _AVRO_TYPES[python]:
            return None
        kinds[attribute] = kind
        declared.append((attribute, python if column in rows.required else python | None))
    limits = ColumnLimits(rows, needed)
    struct = msgspec.defstruct("Row", declared, rename=names)
    # All columns but text are built, because a class accepts larger and more precise numbers than SQL does.
    checked = {name: kind for name, kind in kinds.items() if name in needed or kind is not FieldType.STR}
    projection = binary_projection(written, struct, checked)
    return projection and _LimitedProjection(projection, limits)


class _LimitedProjection:
    """Applies the limits of a table's SQL types to the columns of another projection."""

    def __init__(self, projection: Projection, limits: ColumnLimits) -> None:
        self._projection = projection
        self._limits = limits

    def read(self, values: ValueSpans) -> Columns | None:
        columns = self._projection.read(values)
        return None if columns is None else self._limits.checked(columns)

    def unusual(self, values: ValueSpans) -> list[int] | None:
        return self._projection.unusual(values)


def _is_number(field: Any) -> bool:
    """Return whether an Avro or Protobuf field can hold a time only as epoch milliseconds."""
    if isinstance(field.type, AvroType):
        return from_avro(field.type).name in _AVRO_TYPES[int]
    return field.message_type is None


def _resolved_type(writer: CachedSchema, reader: CachedSchema | None, indexes: tuple[int, ...]) -> Any:
    """Return the type by which `registry_payload` reads a value, or None if Avro's resolution may change the value."""
    if reader is None or reader.kind != writer.kind or reader.parsed.incompatibilities(writer.parsed):
        return written_type(writer, indexes)
    wanted = written_type(reader, indexes)
    if writer.kind == "PROTOBUF":
        return wanted
    written = written_type(writer, indexes)
    if not isinstance(written, AvroRecord) or not isinstance(wanted, AvroRecord):
        return None
    types = {field.name: _meaning(field.type) for field in written.fields}
    dropped = set(map(folded, types.keys() - {field.name for field in wanted.fields}))
    for field in wanted.fields:
        is_same = types[field.name] == _meaning(field.type) if field.name in types else field.default is None
        if not is_same or folded(field.name) in dropped or not types.keys().isdisjoint(field.aliases):
            return None
    return written


def _meaning(avro: AvroType) -> list[Any]:
    """Return what determines the non-null values of a scalar Avro type."""
    return [
        (branch.kind, branch.properties, branch.symbols if isinstance(branch, AvroEnum) else None)
        for branch in (avro.branches if isinstance(avro, AvroUnion) else [avro])
        if branch.kind != "null"
    ]
