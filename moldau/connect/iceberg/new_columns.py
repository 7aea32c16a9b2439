"""Chooses the columns that a table needs for new fields, and their types."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import date, datetime, time
from decimal import Decimal
from itertools import chain, count
from typing import Any

from pyiceberg import types
from pyiceberg.schema import Schema as TableSchema
from pyiceberg.schema import index_by_name

from moldau.connect.columnar.column_types import DEPTH_MAX, EXACT_IN_DOUBLE, is_double
from moldau.connect.columnar.lake_types import LOCAL_TIMESTAMP
from moldau.connect.records import Schema
from moldau.connect.transforms.data import parsed

Path = tuple[str, ...]

# Numbers always get 64 bits, so that a wider type at the source needs no change of the table.
_BY_SCHEMA: dict[str, types.IcebergType] = {
    **dict.fromkeys(("int8", "int16", "int32", "int64"), types.LongType()),
    "boolean": types.BooleanType(),
    "bytes": types.BinaryType(),
    "timestamp": types.TimestamptzType(),
    "date": types.DateType(),
    "time": types.TimeType(),
}
_BY_CLASS: dict[type, types.IcebergType] = {
    bool: types.BooleanType(),
    bytes: types.BinaryType(),
    datetime: types.TimestamptzType(),
    date: types.DateType(),
    time: types.TimeType(),
}
_NUMBERS = (int, float, Decimal)
_DECIMAL_DIGITS = 38


class NewColumns:
    """Collects the missing columns of a table in `found`, by path.

    Text and integers in the columns named by `times` are timestamps. A field gets no column if the table is full, or if
    query engines could not tell its name from another one.
    """

    def __init__(self, table: TableSchema, times: Collection[str], columns_max: int) -> None:
        self.found: dict[Path, types.IcebergType] = {}
        self._names = {name.lower() for name in index_by_name(table)}
        self._reserved: set[str] = set()
        self._declared: Mapping[str, str] = {}
        self._whole: Collection[str] | None = None
        self._times = times
        self._columns_max = columns_max
        self._ids = count(1)

    def reserve(self, names: Iterable[str]) -> None:
        """Give no column to fields with these names."""
        self._reserved.update(map(str.lower, names))

    def declare(self, type_names: Mapping[str, str]) -> None:
        """Give the columns with these names the types that the user has chosen."""
        self._declared = type_names

    def prefer_doubles(self, whole: Collection[str]) -> None:
        """Use doubles for declared floats, and for undeclared integers that they hold exactly, except in `whole`."""
        self._whole = whole

    def search(self, kind: types.IcebergType, values: Sequence[Any], schema: Schema | None, path: Path = ()) -> None:
        """Find the fields of the values that the existing type `kind` lacks."""
        if isinstance(kind, types.ListType):
            self.search(kind.element_type, _items(values), schema and schema.items, (*path, "element"))
        elif isinstance(kind, types.StructType):
            existing = {field.name: field.field_type for field in kind.fields}
            for name, children in _by_field(values, schema).items():
                child_schema = schema.fields.get(name) if schema else None
                if name in existing:
                    self.search(existing[name], children, child_schema, (*path, name))
                elif new := self._column((*path, name), children, child_schema):
                    self.found[(*path, name)] = new.field_type

    def as_schema(self) -> TableSchema:
        """Return the found columns as the schema of a new table."""
        return TableSchema(*(types.NestedField(next(self._ids), path[0], kind) for path, kind in self.found.items()))

    def _column(self, path: Path, values: Sequence[Any], schema: Schema | None) -> types.NestedField | None:
        """Return a new column, or None if the field cannot have one yet."""
        name = ".".join(path).lower()
        is_taken = name in self._names or name in self._reserved
        if not path[-1] or not name.isprintable() or is_taken or len(self._names) >= self._columns_max:
            return None
        self._names.add(name)
        if declared := declared_type(self._declared, path):
            return types.NestedField(next(self._ids), path[-1], declared)
        kind = self._type(path, [parsed(value) for value in values if value is not None], schema)
        if kind is None:
            self._names.remove(name)
            return None
        if ".".join(path) in self._times and isinstance(kind, types.LongType | types.StringType):
            kind = types.TimestamptzType()
        elif schema is None and isinstance(kind, types.LongType) and self._may_have_fractions(path, values):
            kind = types.DoubleType()
        return types.NestedField(next(self._ids), path[-1], kind)

    def _scalar_type(self, schema: Schema) -> types.IcebergType:
        if schema.type in ("float", "double") and self._whole is not None:  # Version 0.6 has stored these as text.
            return types.DoubleType()
        if schema.name == LOCAL_TIMESTAMP:
            return types.TimestampType()
        return _BY_SCHEMA.get(schema.type, types.StringType())

    def _may_have_fractions(self, path: Path, values: Sequence[Any]) -> bool:
        if self._whole is None or ".".join(path) in self._whole:
            return False
        return all(abs(value) < EXACT_IN_DOUBLE for value in map(parsed, values) if type(value) is int)

    def _type(self, path: Path, values: Sequence[Any], schema: Schema | None) -> types.IcebergType | None:
        """Return the type that the schema declares, or else the type of most values."""
        if len(path) >= DEPTH_MAX:
            return types.StringType()
        if schema is None and not values:
            return None
        usual = schema.type if schema else Counter(map(type, values)).most_common(1)[0][0]
        if usual in ("struct", dict):
            schemas = schema.fields if schema else {}
            fields = _by_field(values, schema)
            columns = [self._column((*path, name), fields[name], schemas.get(name)) for name in fields]
            return types.StructType(*filter(None, columns)) if any(columns) else None
        if usual in ("array", list, tuple):
            item = self._column((*path, "element"), _items(values), schema and schema.items)
            return types.ListType(item.field_id, item.field_type, element_required=False) if item else None
        if schema is not None and usual == "map":
            key = self._column((*path, "key"), [], schema.keys)
            item = self._column((*path, "value"), [], schema.items)
            if key and item:
                return types.MapType(key.field_id, key.field_type, item.field_id, item.field_type, value_required=False)
        if schema is not None and usual == "decimal" and schema.scale in range(_DECIMAL_DIGITS + 1):
            return types.DecimalType(_DECIMAL_DIGITS, schema.scale or 0)
        if schema is not None:
            return self._scalar_type(schema)
        assert isinstance(usual, type)
        if usual in _NUMBERS:
            return _number_type([value for value in values if type(value) in _NUMBERS])
        return _BY_CLASS.get(usual, types.StringType())


def declared_type(type_names: Mapping[str, str], path: Path) -> types.IcebergType | None:
    """Return the type that the user has chosen for a column. `items.price` may stand for `items.element.price`."""
    parents = [name for name in path[:-1] if name != "element"]
    type_name = type_names.get(".".join(path)) or type_names.get(".".join([*parents, path[-1]]))
    return types.IcebergType.model_validate(type_name) if type_name else None


def _number_type(numbers: Sequence[Any]) -> types.IcebergType:
    """Return a type that keeps all digits of the numbers."""
    if all(type(number) is int and -(2**63) <= number < 2**63 for number in numbers):
        return types.LongType()
    if all(type(number) is float or is_double(Decimal(number)) for number in numbers):
        return types.DoubleType()
    return types.StringType()


def _items(values: Sequence[Any]) -> list[Any]:
    return list(chain.from_iterable(value for value in values if isinstance(value, list | tuple)))


def _by_field(values: Sequence[Any], schema: Schema | None) -> dict[str, list[Any]]:
    """Return the values of each field of the objects among `values`."""
    fields: dict[str, list[Any]] = {name: [] for name in (schema.fields if schema else ())}
    for value in values:
        for name, child in value.items() if isinstance(value, dict) else ():
            fields.setdefault(str(name), []).append(child)
    return fields
