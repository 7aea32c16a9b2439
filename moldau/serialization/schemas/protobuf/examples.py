"""Generates an example of a Protobuf file's first message, as JSON input for the codec."""

from __future__ import annotations

from base64 import b64encode
from contextlib import suppress
from typing import Any, Final

from google.protobuf.descriptor import FieldDescriptor

from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.schemas.example_values import ExampleBudget, text_for, timestamp_text
from moldau.serialization.schemas.protobuf.linker import LinkedFile
from moldau.serialization.schemas.protobuf.parser import is_map, is_repeated, is_required

# Fixed examples for messages that have a special JSON form, or whose fields must be consistent with each other.
_WELL_KNOWN: Final[dict[str, Any]] = {
    "google.protobuf.Any": {},
    "google.protobuf.Duration": "1.5s",
    "google.protobuf.FieldMask": "name",
    "google.protobuf.ListValue": ["text"],
    "google.protobuf.Struct": {"key": "text"},
    "google.protobuf.Value": "text",
    "confluent.type.Decimal": {"value": "AJY=", "precision": 3, "scale": 2},  # 1.50
}


class _RecursiveMessage(Exception):
    """The message would contain itself."""


def example(linked: LinkedFile, now_ms: int) -> Any:
    """Return an example of the file's first message, with one field per oneof and no recursive fields."""
    if not linked.file.message_type:
        raise SchemaError("the schema has no message")
    first = linked.descriptor.message_types_by_name[linked.file.message_type[0].name]
    try:
        return _ProtobufExample(now_ms).message(first, "")
    except _RecursiveMessage:
        raise SchemaError("no value fits the schema: a message contains itself through required fields") from None


class _ProtobufExample:
    """Builds one example value of limited size for a Protobuf message."""

    def __init__(self, now_ms: int) -> None:
        self._now = timestamp_text(now_ms)
        self._budget = ExampleBudget()
        # Used to detect recursion. It holds the name of each message type whose example is being built.
        self._open: set[str] = set()

    def message(self, descriptor: Any, name: str) -> Any:
        """Return an example value for a Protobuf message type."""
        full_name = descriptor.full_name
        if full_name in _WELL_KNOWN:
            return _WELL_KNOWN[full_name]
        if full_name == "google.protobuf.Timestamp":
            return self._now
        if full_name == "google.type.Date":
            return dict(zip(("year", "month", "day"), map(int, self._now[:10].split("-")), strict=True))
        if descriptor.file.name == "google/protobuf/wrappers.proto":
            return self._single(descriptor.fields_by_name["value"], name)
        if full_name in self._open:
            raise _RecursiveMessage
        self._open.add(full_name)
        try:
            return self._fields(descriptor)
        finally:
            self._open.remove(full_name)

    def _fields(self, descriptor: Any) -> dict[str, Any]:
        """Return example values for the fields of a Protobuf message."""
        value: dict[str, Any] = {}
        for field in descriptor.fields:
            oneof = field.containing_oneof
            if is_required(field):
                value[field.name] = self._field(field)
            elif not self._budget.is_low and not (oneof and any(other.name in value for other in oneof.fields)):
                with suppress(_RecursiveMessage):
                    value[field.name] = self._field(field)
        return value

    def _field(self, field: Any) -> Any:
        """Return an example value for a Protobuf field. A map or a repeated field gets one entry."""
        if is_map(field):
            entry = field.message_type.fields_by_name
            return {str(self._single(entry["key"], "key")).lower(): self._single(entry["value"], field.name)}
        value = self._single(field, field.name)
        return [value] if is_repeated(field) else value

    def _single(self, field: Any, name: str) -> Any:
        """Return one example value of a field's type, preferring the field's default."""
        self._budget.spend()
        if field.message_type is not None:
            return self.message(field.message_type, name)
        default = field.default_value if field.has_default_value else None
        if field.enum_type is not None:
            values = field.enum_type.values
            if default is not None:
                return field.enum_type.values_by_number[default].name
            # Prefer a value other than 0, which usually means "unspecified".
            return next((item for item in values if item.number), values[0]).name
        match field.type:
            case FieldDescriptor.TYPE_BYTES:
                return b64encode(default or b"bytes").decode()
            case FieldDescriptor.TYPE_STRING:
                return default or text_for(name)
            case FieldDescriptor.TYPE_BOOL:
                return default is not False
            case FieldDescriptor.TYPE_FLOAT | FieldDescriptor.TYPE_DOUBLE:
                # Skip a default that is infinite or NaN, because JSON cannot hold it.
                return default if default is not None and abs(default) < 1e38 else 1.5
        return 1 if default is None else default
