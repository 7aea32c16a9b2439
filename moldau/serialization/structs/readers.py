"""Decodes data that was written with any version of a schema into a given Python type.

Fields are matched by name. A field that the data lacks gets its default, or None if it is optional. A field that the
type lacks is skipped. msgspec then checks the types and constraints.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import datetime
from functools import partial, reduce
from operator import is_
from typing import Any
from uuid import UUID

import msgspec
from msgspec import inspect as mi

from moldau.core.base.decoding import described
from moldau.serialization.changes.column_types import from_avro
from moldau.serialization.changes.column_values import captured_fields
from moldau.serialization.schemas import ParsedSchema, exact_json
from moldau.serialization.schemas.avro import AvroSchema
from moldau.serialization.schemas.avro.typed_reader import compile_reader
from moldau.serialization.schemas.avro.types import AvroArray, AvroMap, AvroRecord, AvroType, AvroUnion
from moldau.serialization.schemas.values import NanoDatetime, ReadOptions, TypedReader
from moldau.serialization.structs import connect_json, shapes

Adapter = Callable[[Any], Any]


def struct_reader(writer: ParsedSchema, kind: Any, *, validate: bool = False) -> TypedReader:
    """Return a function that decodes data of the schema `writer` into the Python type `kind`.

    `validate` checks JSON against its schema. The returned function raises ValueError for invalid data, and passes on
    any error from the type's `__post_init__`.
    """
    if writer.kind == "JSON":
        return _json_reader(writer, kind, validate=validate)
    info = mi.type_info(kind)
    adapt = _Adapters(is_protobuf=writer.kind == "PROTOBUF").of(info)
    # Without `builtin_types`, msgspec would decode a string for a bytes field as Base64.
    convert = partial(msgspec.convert, type=described(kind), builtin_types=(bytes, bytearray))
    # A top-level `bytes` value has no length prefix, which only `typed_reader` handles.
    if isinstance(writer, AvroSchema) and writer.type.kind != "bytes":
        read = compile_reader(writer.type, _pruned(writer.type, info, {}), ReadOptions())
        if captured := captured_fields(from_avro(writer.type), info):
            return lambda data, start: convert(adapt(captured(read(data, start))))
    else:
        read = writer.typed_reader(ReadOptions())
    if writer.kind == "PROTOBUF" and not isinstance(info, mi.StructType):
        return lambda data, start: convert(adapt(_only_field(read(data, start))))
    return lambda data, start: convert(adapt(read(data, start)))


def check_readable(kind: Any) -> None:
    """Raise SchemaError if Avro and Protobuf values cannot be decoded into this Python type."""
    _Adapters(is_protobuf=False).of(mi.type_info(kind))


def _json_reader(writer: ParsedSchema, kind: Any, *, validate: bool) -> TypedReader:
    decode = msgspec.json.Decoder(described(kind)).decode
    check = writer.typed_reader(ReadOptions(validate=True))
    translate = connect_json.translator(writer, kind, writes=False)

    def read(data: bytes, start: int) -> Any:
        if validate:
            check(data, start)
        if translate is None:
            return decode(data[start:])
        try:
            return decode(exact_json.dumps(translate(exact_json.loads(data[start:]))))
        except ArithmeticError as error:
            raise ValueError(str(error)) from None

    return read


def _only_field(message: Any) -> Any:
    """Return the `value` field of a Protobuf message that wraps a single value."""
    return message.get(shapes.VALUE_FIELD, message) if isinstance(message, dict) else message


def _pruned(writer: AvroType, info: mi.Type, known: dict[tuple[int, type], AvroRecord]) -> AvroType:
    """Return the writer's Avro type without unused fields. A field is unused if the Python type (`info`) lacks it.

    An unconvertible date or decimal in an unused field then causes no error.
    """
    wanted = shapes.single_type(info)
    if isinstance(writer, AvroUnion):
        return replace(writer, branches=[_pruned(branch, info, known) for branch in writer.branches])
    if isinstance(writer, AvroArray) and isinstance(wanted, mi.CollectionType):
        return replace(writer, items=_pruned(writer.items, wanted.item_type, known))
    if isinstance(writer, AvroMap) and isinstance(wanted, mi.DictType):
        return replace(writer, values=_pruned(writer.values, wanted.value_type, known))
    if not isinstance(writer, AvroRecord) or not isinstance(wanted, mi.StructType) or wanted.forbid_unknown_fields:
        return writer
    if (key := (id(writer), wanted.cls)) not in known:
        known[key] = replace(writer, fields=[])
        types = {member.name: member.type for member in shapes.members(wanted)}
        known[key].fields = [
            replace(field, type=_pruned(field.type, types[field.name], known))
            for field in writer.fields
            if field.name in types
        ]
    return known[key]


def _same(value: Any) -> Any:
    return value


def _as_int(value: Any) -> Any:
    is_timestamp = isinstance(value, datetime) and value.tzinfo is not None
    return shapes.epoch_milliseconds(value) if is_timestamp else value


def _as_str(value: Any) -> Any:
    if isinstance(value, bytes):
        return value.decode()
    return str(value) if isinstance(value, UUID) else value


def _as_bytes(value: Any) -> Any:
    return value.encode() if isinstance(value, str) else value


def _as_datetime(value: Any) -> Any:
    return datetime.combine(value.date(), value.timetz()) if isinstance(value, NanoDatetime) else value


# For each scalar type: the Python type whose values need no adapter, and the adapter for other values.
_SCALARS: dict[type, tuple[type, Adapter]] = {
    mi.IntType: (int, _as_int),
    mi.StrType: (str, _as_str),
    mi.BytesType: (bytes, _as_bytes),
    mi.DateTimeType: (datetime, _as_datetime),
}


class _Adapters:
    """Builds functions that prepare decoded values for `msgspec.convert`."""

    def __init__(self, *, is_protobuf: bool) -> None:
        self._is_protobuf = is_protobuf
        self._structs: dict[type, Adapter] = {}

    def of(self, info: mi.Type) -> Adapter:
        """Return a function that prepares decoded values for `msgspec.convert` to the given type."""
        others = [shapes.bare(member) for member in shapes.alternatives(info)[0]]
        if len(others) == 1:
            return self._one(others[0])
        # Scalars in a union are not adapted, because msgspec uses a value's original type to select the union's member.
        inner = [self._one(member) for member in others if type(member) not in _SCALARS]
        return lambda value: reduce(lambda result, adapt: adapt(result), inner, value)

    def _one(self, info: mi.Type) -> Adapter:
        """Return a function that prepares decoded values for `msgspec.convert`. The target type must not be a union."""
        if isinstance(info, mi.StructType):
            return self._structs.get(info.cls) or self._struct(info)
        if isinstance(info, mi.CollectionType) and (item := self.of(info.item_type)) is not _same:
            return lambda value: list(map(item, value)) if type(value) is list else value
        if isinstance(info, mi.DictType) and (entry := self.of(info.value_type)) is not _same:
            return lambda value: {key: entry(item) for key, item in value.items()} if type(value) is dict else value
        return _SCALARS[type(info)][1] if type(info) in _SCALARS else _same

    def _struct(self, info: mi.StructType) -> Adapter:
        """Return a function that prepares a decoded dict, in place, for conversion to a struct.

        It clears unset Protobuf fields, adapts the values, and adds None for missing nullable fields without a default.
        """
        adapted: list[tuple[str, type | None, Adapter]] = []
        unset: list[tuple[str, Callable[[Any], bool], bool]] = []
        nulls: list[str] = []

        def adapt(value: Any) -> Any:
            if type(value) is not dict:
                return value
            for name, is_unset, nullable in unset:
                if name in value and is_unset(value[name]):
                    value[name] = None
                    if not nullable:
                        del value[name]
            for name, usual, inner in adapted:
                item = value.get(name)
                if type(item) is not usual and item is not None:
                    value[name] = inner(item)
            for name in nulls:
                value.setdefault(name)
            return value

        self._structs[info.cls] = adapt
        for member in shapes.members(info):
            _, nullable = shapes.alternatives(member.type)
            only = shapes.single_type(member.type)
            if (inner := self.of(member.type)) is not _same:
                adapted.append((member.name, _SCALARS.get(type(only), (None,))[0], inner))
            if nullable and member.required:
                nulls.append(member.name)
            if self._is_protobuf:
                unset.append((member.name, _unset_test(only), nullable))
        return adapt


def _unset_test(info: mi.Type) -> Callable[[Any], bool]:
    """Return a function that tests whether a Protobuf field's value means "not set".

    Protobuf reads an unset field as a zero value, such as 0 or "". A zero value counts as "not set" only if the Python
    type cannot hold it. For example, "" is not a valid UUID.
    """
    if values := shapes.choices(info):
        return lambda value: value not in values and (not value or str(value).endswith(shapes.UNSPECIFIED))
    if isinstance(info, mi.UUIDType | mi.DateType | mi.TimeType | mi.DateTimeType | mi.DecimalType):
        return lambda value: value is None or value == ""
    return partial(is_, None)
