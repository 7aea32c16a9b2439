"""Generates an example value of an Avro type, as JSON input for the codec."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from moldau.serialization.schemas.avro.codec import AvroCodec, AvroValueMismatch, default_bytes, is_unambiguous
from moldau.serialization.schemas.avro.types import (
    AvroArray,
    AvroEnum,
    AvroField,
    AvroFixed,
    AvroMap,
    AvroRecord,
    AvroType,
    AvroUnion,
)
from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.schemas.example_values import UUID, ExampleBudget, text_for, timestamp_text

_PLAIN: Final = {"null": None, "boolean": True, "int": 1, "long": 1, "float": 1.5, "double": 1.5, "bytes": "bytes"}
_BIG_DECIMAL: Final = "\x02\x0f\x02"  # 1.5: the unscaled value as bytes, then the scale


class _NoAvroValue(Exception):
    """No example can be built, because a record contains itself or an enum or union is empty."""


def example(type_: AvroType, now_ms: int) -> Any:
    """Return an example JSON value for an Avro type.

    A field's default is used if it is neither null nor empty. A recursive type ends with null or an empty list.
    """
    try:
        return _AvroExample(now_ms).value(type_, "")
    except _NoAvroValue:
        raise SchemaError("no value fits the schema: a record is endlessly recursive, or a type is empty") from None


class _AvroExample:
    """Builds one example value of limited size for an Avro schema."""

    def __init__(self, now_ms: int) -> None:
        self._now = timestamp_text(now_ms)
        self._budget = ExampleBudget()
        # Used to detect recursion. It holds the id() of each record type whose example is being built.
        self._open: set[int] = set()

    def value(self, type_: AvroType, name: str) -> Any:
        """Return an example value of a type. The field's `name` determines the text of a string."""
        self._budget.spend()
        match type_:
            case AvroRecord():
                return self._record(type_)
            case AvroUnion():
                return self._union(type_, name)
            case AvroArray():
                return self._items(type_.items, name)
            case AvroMap():
                return dict(zip(["key"], self._items(type_.values, name), strict=False))
            case AvroEnum() if not type_.symbols:
                raise _NoAvroValue
            case AvroEnum():
                return type_.symbols[0]
        if type_.logical:
            return self._logical(type_, type_.logical)
        if isinstance(type_, AvroFixed):
            self._budget.spend(type_.size)
            return "x" * type_.size
        return text_for(name) if type_.kind == "string" else _PLAIN[type_.kind]

    def _record(self, record: AvroRecord) -> dict[str, Any]:
        """Build an example value for an Avro record. Raise _NoAvroValue if the record is nested in itself."""
        if id(record) in self._open:
            raise _NoAvroValue
        self._open.add(id(record))
        try:
            return {field.name: self._field(field) for field in record.fields}
        finally:
            self._open.remove(id(record))

    def _field(self, field: AvroField) -> Any:
        """Return an example value for an Avro field, preferring its default if that is not empty."""
        if field.has_default and field.default not in (None, "", [], {}):
            with suppress(AvroValueMismatch, SchemaError):  # ignore an invalid default, which a stored schema may have
                return AvroCodec(field.type).decode(default_bytes(field))
        return self.value(field.type, field.name)

    def _union(self, union: AvroUnion, name: str) -> Any:
        """Return an example of the first usable branch. Prefer null only if the example is already large."""
        for branch in sorted(union.branches, key=lambda option: (option.kind == "null") != self._budget.is_low):
            with suppress(_NoAvroValue):
                value = self.value(branch, name)
                return value if branch.kind == "null" or is_unambiguous(union) else {branch.label: value}
        raise _NoAvroValue

    def _items(self, type_: AvroType, name: str) -> list[Any]:
        """Return a list with one example item, or [] if there is no such item or the example is already large."""
        with suppress(_NoAvroValue):
            return [] if self._budget.is_low else [self.value(type_, name)]
        return []

    def _logical(self, type_: AvroType, logical: str) -> str:
        """Return the example text for a logical type, such as a decimal or a date."""
        if logical == "decimal":
            precision = type_.properties["precision"]
            scale = type_.properties.get("scale", 0)
            self._budget.spend(scale)
            whole = "1" if precision > scale else "0"
            return f"{whole}.{'5'.ljust(scale, '0')}" if scale else whole
        return {
            "uuid": UUID,
            "date": self._now[:10],
            "time": self._now[11:19],
            "timestamp": self._now,
            "local-timestamp": self._now.removesuffix("Z"),
            "duration": "\0" * 12,
            "big": _BIG_DECIMAL,
        }[logical.rpartition("-")[0] or logical]
