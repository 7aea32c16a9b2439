"""Checks a value against its Connect schema, and prepares the value for a format's serializer.

A value that does not fit its schema is a bad record, and nothing is rounded. The serializers alone would be too
lenient: for example, they take any number for a timestamp.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from datetime import datetime, time
from decimal import Decimal
from types import NoneType
from typing import Any

from moldau.connect.converters.inference import CLASSES_OF_TYPE
from moldau.connect.converters.logical_types import to_text
from moldau.connect.converters.registry.names import field_names
from moldau.connect.records import Schema
from moldau.serialization.schemas.errors import excerpt

Mapper = Callable[[Any], Any]

_CLASSES = CLASSES_OF_TYPE | {"decimal": (Decimal, int), "array": (list, tuple), "map": (dict,), "struct": (dict,)}


def has_string_keys(schema: Schema) -> bool:
    """Return whether a map's keys suit an Avro map or a JSON object. Other maps are written as arrays of entries."""
    return schema.keys is None or (schema.keys.type == "string" and not schema.keys.optional)


class FieldMismatch(ValueError):
    """A value does not match its schema. `path` is the dotted name of the field that holds the value."""

    def __init__(self, problem: str, path: str = "") -> None:
        super().__init__(f"{path}: {problem}" if path else problem)
        self.problem = problem
        self.path = path


class ValueMapper(ABC):
    """Builds functions that check values and prepare them for a serializer. Each format has a subclass."""

    def __init__(self, *, scrubs: bool | None, replaces_nulls: bool) -> None:
        """Set the options.

        `scrubs` says whether to replace invalid field names. It is None for a format that accepts any name.
        """
        self._scrubs = scrubs
        self._replaces_nulls = replaces_nulls

    def mapper(self, schema: Schema) -> Mapper:
        """Return a function that prepares a value for the serializer. A schema mismatch raises ValueError."""
        convert = self._converter(schema)
        classes = _CLASSES[schema.type]
        if schema.scale is None:
            classes = (*classes, str)  # PostgreSQL's NaN and infinite decimals arrive as text
        optional = schema.optional
        default = schema.default if self._replaces_nulls or not optional else None

        def mapped(value: Any) -> Any:
            if value is None:
                if default is None:
                    if optional:
                        return None
                    raise FieldMismatch("the value is null, but its schema is not optional")
                value = default
            # bool subclasses int and datetime subclasses date, but neither may pass as its base class.
            if type(value) not in classes and (isinstance(value, bool | datetime) or not isinstance(value, classes)):
                raise FieldMismatch(f"{excerpt(repr(value))} is not of type {schema.type}")
            return value if convert is None else convert(value)

        return mapped

    @abstractmethod
    def union(self, schema: Schema) -> Callable[[str, Any], Any] | None:
        """Return the function that writes a union, or None if the struct does not represent a union.

        The function takes the name of the field that is set, and that field's mapped value.
        """

    def map_of(self, schema: Schema, pairs: list[tuple[Any, Any]]) -> Any:
        """Return a map's key-value pairs in the form that the serializer expects."""
        del schema
        return dict(pairs)

    def struct(self, schema: Schema) -> Mapper | None:
        """Return a function to apply to a struct after its fields are mapped, or None if none is needed."""
        del schema
        return None

    def scalar(self, schema: Schema) -> Mapper | None:
        """Return the function that checks and converts a scalar of this schema, or None if none is needed."""
        if schema.type in ("int8", "int16", "int32", "int64"):
            return _in_range(int(schema.type.removeprefix("int")))
        if schema.type == "decimal":
            return _decimal_text if schema.scale is None else Decimal
        return _whole_milliseconds if schema.type in ("time", "timestamp") and not schema.micros else None

    def _converter(self, schema: Schema) -> Mapper | None:
        """Return the function that prepares a non-null value for the serializer, or None if none is needed."""
        if schema.type == "struct":
            choose = self.union(schema)
            return self._struct(schema) if choose is None else self._union(schema, choose)
        if schema.type not in ("array", "map"):
            return self.scalar(schema)
        item = self.mapper(schema.items or Schema("string", optional=True))
        if schema.type == "array":
            return lambda value: list(map(item, value))
        key = self.mapper(schema.keys or Schema("string"))
        return lambda value: self.map_of(schema, [(key(name), item(entry)) for name, entry in value.items()])

    def _ready_classes(self, schema: Schema) -> tuple[type, ...]:
        """Return the classes of values that `mapper` would return unchanged. Skipping that call saves much time."""
        is_plain = schema.type in CLASSES_OF_TYPE and self.scalar(schema) is None
        classes = _CLASSES[schema.type] if is_plain else ()
        return (*classes, NoneType) if schema.optional and schema.default is None else classes

    def _struct(self, schema: Schema) -> Mapper:
        """Return a function that checks and maps each field of a struct, and names the field in errors."""
        written = {} if self._scrubs is None else field_names(schema.fields, self._scrubs)
        fields = {
            name: (written.get(name, name), self._ready_classes(field), self.mapper(field))
            for name, field in schema.fields.items()
        }
        nulls = dict.fromkeys(target for target, _, _ in fields.values())
        finish = self.struct(schema)
        # Required fields and fields with a default are processed even if the value lacks them. Other missing fields are
        # skipped. This saves time with inferred schemas, whose records lack most fields.
        always = {
            name: None for name, field in schema.fields.items() if not field.optional or field.default is not None
        }

        def mapped(value: dict[str, Any]) -> Any:
            row = nulls.copy()
            for name, item in (always | value if always else value).items():
                if name not in fields:
                    raise FieldMismatch("the schema has no such field", str(name))
                target, ready, convert = fields[name]
                try:
                    row[target] = item if type(item) in ready else convert(item)
                except FieldMismatch as error:
                    raise FieldMismatch(error.problem, f"{name}.{error.path}".rstrip(".")) from None
                except ValueError as error:
                    raise FieldMismatch(str(error), name) from None
            return row if finish is None else finish(row)

        return mapped

    def _union(self, schema: Schema, choose: Callable[[str, Any], Any]) -> Mapper:
        """Return a function that maps a union's value. The function requires exactly one branch to be set."""
        branches = {name: self.mapper(branch) for name, branch in schema.fields.items()}

        def mapped(value: Mapping[str, Any]) -> Any:
            chosen = [name for name, item in value.items() if item is not None]
            if len(chosen) != 1 or chosen[0] not in branches:
                raise FieldMismatch(f"a union must set exactly one of the fields {', '.join(branches)}")
            return choose(chosen[0], branches[chosen[0]](value[chosen[0]]))

        return mapped


def _in_range(bits: int) -> Mapper:
    limit = 1 << (bits - 1)

    def checked(value: int) -> int:
        if not -limit <= value < limit:
            raise FieldMismatch(f"{excerpt(value)} is out of range for int{bits}")
        return value

    return checked


def _decimal_text(value: Any) -> Any:
    try:
        return to_text(Decimal(value))
    except ArithmeticError:
        raise FieldMismatch(f"{excerpt(repr(value))} is not of type decimal") from None


def _whole_milliseconds(value: datetime | time) -> datetime | time:
    if value.microsecond % 1000:
        raise FieldMismatch(f"{value} has microseconds, but its schema has milliseconds; give the schema micros=True")
    return value
