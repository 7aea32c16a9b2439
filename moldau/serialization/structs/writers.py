"""Encodes values of a Python type with a given schema, which may differ from the type's derived schema."""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from functools import cache
from typing import Any
from uuid import UUID

import msgspec

from moldau.serialization.schemas import ParsedSchema
from moldau.serialization.schemas.avro import AvroSchema
from moldau.serialization.schemas.avro.types import AvroArray, AvroMap, AvroRecord, AvroType, AvroUnion
from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.schemas.values import EPOCH
from moldau.serialization.structs import connect_json, shapes

# Describes where a schema has timestamps. A timestamp is True, another scalar is False, and a record is a dict by field
# name. A list, map or union is described like the type that it contains.
TimestampPlaces = dict[str, "TimestampPlaces"] | bool

_UNCHANGED = frozenset((str, float, bool, bytes, type(None)))


def struct_writer(schema: ParsedSchema, kind: Any, *, validate: bool = False) -> Callable[[Any], bytes]:
    """Return a function that encodes values of the type `kind` as the payload after the schema id.

    `validate` checks JSON against its schema. Raise SchemaError if the schema lacks a field of the type. The returned
    function raises ValueError, TypeError or OverflowError.
    """
    if schema.kind == "JSON":
        as_json = schema.typed_writer(validate=validate)
        translate = connect_json.translator(schema, kind, writes=True) or (lambda value: value)
        return lambda value: as_json(translate(msgspec.to_builtins(value, str_keys=True)))
    is_struct = isinstance(kind, type) and issubclass(kind, msgspec.Struct)
    if isinstance(schema, AvroSchema):
        write, places = schema.typed_writer(), _avro_timestamps(schema.type, {})
    else:
        from moldau.serialization.structs.protobuf_derivation import root_message

        linked = schema.linked  # type: ignore[attr-defined]
        name = root_message(linked.file, kind).removeprefix(".")
        write = schema.typed_writer(name)
        places = _protobuf_timestamps(linked.pool.FindMessageTypeByName(name), {})
        if not is_struct:
            return lambda value: write({shapes.VALUE_FIELD: value})
    known = places if isinstance(places, dict) else {}
    if is_struct and (lacking := [name for _, name in _names(kind) if name not in known]):
        raise SchemaError(f"the schema lacks these fields of {kind.__name__}: {', '.join(lacking)}")
    return lambda value: write(_plain(value, places))


@cache
def _names(struct: Any) -> list[tuple[str, str]]:
    """Return (attribute name, serialized name) for each field of a struct."""
    return [(field.name, field.encode_name) for field in msgspec.structs.fields(struct)]


def _plain(value: Any, places: TimestampPlaces) -> Any:
    """Convert structs, enums and UUIDs to builtin values. Where `places` marks a timestamp, ints become datetimes."""
    kind: type = type(value)
    if kind in _UNCHANGED:
        return value
    if kind is int:
        return EPOCH + value * shapes.MILLISECOND if places is True else value
    if isinstance(value, msgspec.Struct):
        inner = places if isinstance(places, dict) else {}
        fields = ((name, getattr(value, attribute)) for attribute, name in _names(kind))
        return {name: _plain(item, inner.get(name, False)) for name, item in fields if item is not msgspec.UNSET}
    if isinstance(value, list | tuple | set | frozenset):
        return [_plain(item, places) for item in value]
    if isinstance(value, dict):
        return {key: _plain(item, places) for key, item in value.items()}
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, UUID):
        return str(value)
    return bytes(value) if kind is bytearray else value


def _avro_timestamps(kind: AvroType, known: dict[int, dict[str, TimestampPlaces]]) -> TimestampPlaces:
    """Return where an Avro type has timestamps: a boolean for a scalar, or a dict by field name."""
    if isinstance(kind, AvroUnion):
        return next((inner for arm in kind.branches if (inner := _avro_timestamps(arm, known)) is not False), False)
    if isinstance(kind, AvroArray | AvroMap):
        return _avro_timestamps(kind.items if isinstance(kind, AvroArray) else kind.values, known)
    if not isinstance(kind, AvroRecord):
        return "timestamp" in (kind.logical or "")
    if id(kind) not in known:
        places = known[id(kind)] = {}
        places.update({field.name: _avro_timestamps(field.type, known) for field in kind.fields})
    return known[id(kind)]


def _protobuf_timestamps(message: Any, known: dict[str, dict[str, TimestampPlaces]]) -> TimestampPlaces:
    """Return where a Protobuf message has timestamps: a boolean, or a dict by field name."""
    if message is None or message.full_name == "google.protobuf.Timestamp":
        return message is not None
    if message.GetOptions().map_entry:
        return _protobuf_timestamps(message.fields_by_name["value"].message_type, known)
    if message.full_name not in known:
        places = known[message.full_name] = {}
        places.update({field.name: _protobuf_timestamps(field.message_type, known) for field in message.fields})
    return known[message.full_name]
