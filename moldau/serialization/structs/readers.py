"""Reads what any version of a schema wrote as a value of a Python type.

Fields are matched by name. One that the writer lacks gets its default, or None if it may be None; one that the type
lacks is skipped. msgspec then checks the types and constraints.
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
    """`validate`: check JSON against its schema. The reader raises ValueError, and whatever `__post_init__` does."""
    if writer.kind == "JSON":
        return _json_reader(writer, kind, validate=validate)
    info = mi.type_info(kind)
    adapt = _Adapters(is_protobuf=writer.kind == "PROTOBUF").of(info)
    # Without `builtin_types`, a string would be taken for Base64.
    convert = partial(msgspec.convert, type=described(kind), builtin_types=(bytes, bytearray))
    if isinstance(writer, AvroSchema) and writer.type.kind != "bytes":  # a whole value of bytes has no length
        read = compile_reader(writer.type, _pruned(writer.type, info, {}), ReadOptions())
        if captured := captured_fields(from_avro(writer.type), info):
            return lambda data, start: convert(adapt(captured(read(data, start))))
    else:
        read = writer.typed_reader(ReadOptions())
    if writer.kind == "PROTOBUF" and not isinstance(info, mi.StructType):
        return lambda data, start: convert(adapt(_only_field(read(data, start))))
    return lambda data, start: convert(adapt(read(data, start)))


def check_readable(kind: Any) -> None:
    """Raises SchemaError for a type that no Avro or Protobuf value can be read as."""
    _Adapters(is_protobuf=False).of(mi.type_info(kind))


def _json_reader(writer: ParsedSchema, kind: Any, *, validate: bool) -> TypedReader:
    decode, check = msgspec.json.Decoder(described(kind)).decode, writer.typed_reader(ReadOptions(validate=True))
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
    return message.get(shapes.VALUE_FIELD, message) if isinstance(message, dict) else message


def _pruned(writer: AvroType, info: mi.Type, known: dict[tuple[int, type], AvroRecord]) -> AvroType:
    """The writer's type without the fields that `info` lacks, so that their dates and decimals cannot fail."""
    others, _ = shapes.alternatives(info)
    wanted = shapes.bare(others[0]) if len(others) == 1 else None
    if isinstance(writer, AvroUnion):
        return replace(writer, branches=[_pruned(each, info, known) for each in writer.branches])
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
            replace(each, type=_pruned(each.type, types[each.name], known))
            for each in writer.fields
            if each.name in types
        ]
    return known[key]


def _same(value: Any) -> Any:
    return value


def _as_int(value: Any) -> Any:
    is_timestamp = isinstance(value, datetime) and value.tzinfo is not None
    return shapes.epoch_milliseconds(value) if is_timestamp else value


def _as_str(value: Any) -> Any:
    return value.decode() if isinstance(value, bytes) else str(value) if isinstance(value, UUID) else value


def _as_bytes(value: Any) -> Any:
    return value.encode() if isinstance(value, str) else value


def _as_datetime(value: Any) -> Any:
    return datetime.combine(value.date(), value.timetz()) if isinstance(value, NanoDatetime) else value


# With the type of the values that need no adapter.
_SCALARS: dict[type, tuple[type, Adapter]] = {
    mi.IntType: (int, _as_int),
    mi.StrType: (str, _as_str),
    mi.BytesType: (bytes, _as_bytes),
    mi.DateTimeType: (datetime, _as_datetime),
}


class _Adapters:
    """Builds the functions that bring decoded values into the form that `msgspec.convert` accepts for a type."""

    def __init__(self, *, is_protobuf: bool) -> None:
        self._is_protobuf = is_protobuf
        self._structs: dict[type, Adapter] = {}

    def of(self, info: mi.Type) -> Adapter:
        others = [shapes.bare(each) for each in shapes.alternatives(info)[0]]
        if len(others) == 1:
            return self._one(others[0])
        # In a union, a scalar selects its member by its own type.
        inner = [self._one(each) for each in others if type(each) not in _SCALARS]
        return lambda value: reduce(lambda found, adapt: adapt(found), inner, value)

    def _one(self, info: mi.Type) -> Adapter:
        if isinstance(info, mi.StructType):
            return self._structs.get(info.cls) or self._struct(info)
        if isinstance(info, mi.CollectionType) and (item := self.of(info.item_type)) is not _same:
            return lambda value: list(map(item, value)) if type(value) is list else value
        if isinstance(info, mi.DictType) and (entry := self.of(info.value_type)) is not _same:
            return lambda value: {key: entry(each) for key, each in value.items()} if type(value) is dict else value
        return _SCALARS[type(info)][1] if type(info) in _SCALARS else _same

    def _struct(self, info: mi.StructType) -> Adapter:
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
                found = value.get(name)
                if type(found) is not usual and found is not None:
                    value[name] = inner(found)
            for name in nulls:
                value.setdefault(name)
            return value

        self._structs[info.cls] = adapt
        for member in shapes.members(info):
            others, nullable = shapes.alternatives(member.type)
            only = shapes.bare(others[0]) if len(others) == 1 else member.type
            if (inner := self.of(member.type)) is not _same:
                adapted.append((member.name, _SCALARS.get(type(only), (None,))[0], inner))
            if nullable and member.required:
                nulls.append(member.name)
            if self._is_protobuf:
                unset.append((member.name, _unset_test(only), nullable))
        return adapt


def _unset_test(info: mi.Type) -> Callable[[Any], bool]:
    """Whether a Protobuf field is not set. Its zero value counts as set, unless the Python type has no such value."""
    if values := shapes.choices(info):
        return lambda value: value not in values and (not value or str(value).endswith(shapes.UNSPECIFIED))
    if isinstance(info, mi.UUIDType | mi.DateType | mi.TimeType | mi.DateTimeType | mi.DecimalType):
        return lambda value: value is None or value == ""
    return partial(is_, None)
