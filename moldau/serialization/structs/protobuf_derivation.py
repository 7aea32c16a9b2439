"""Derives a Protobuf schema from a Python type, by editing the subject's latest version.

An existing field keeps its number, a new field gets an unused number, and the number of a removed field is reserved.
For compatibility, the package and the message names never change, and unused messages are not removed.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec
from google.protobuf import descriptor_pb2 as pb
from msgspec import inspect as mi

from moldau.serialization.schemas.protobuf.linker import messages
from moldau.serialization.schemas.protobuf.parser import entry_name
from moldau.serialization.schemas.protobuf.printer import print_file
from moldau.serialization.structs import shapes

Field = pb.FieldDescriptorProto

_TIMESTAMP = ".google.protobuf.Timestamp"
_DECIMAL = ".confluent.type.Decimal"
_DATE = ".google.type.Date"
_TIME = ".google.type.TimeOfDay"
_IMPORTS = {
    _DATE: "google/type/date.proto",
    _TIME: "google/type/timeofday.proto",
    _TIMESTAMP: "google/protobuf/timestamp.proto",
    _DECIMAL: "confluent/type/decimal.proto",
}
_INTEGERS = [
    Field.Type.Value(f"TYPE_{kind}{bits}") for bits in (64, 32) for kind in ("INT", "UINT", "SINT", "FIXED", "SFIXED")
]
# The Protobuf types that suit each Python type. A new field gets the first type. An existing field keeps its type if
# that type is listed.
_TYPES: dict[type, tuple[int | str, ...]] = {
    mi.BoolType: (Field.TYPE_BOOL, ".google.protobuf.BoolValue"),
    mi.IntType: (*_INTEGERS, _TIMESTAMP, ".google.protobuf.Int64Value", ".google.protobuf.Int32Value"),
    mi.FloatType: (Field.TYPE_DOUBLE, Field.TYPE_FLOAT, ".google.protobuf.DoubleValue"),
    mi.StrType: (Field.TYPE_STRING, ".google.protobuf.StringValue"),
    mi.BytesType: (Field.TYPE_BYTES,),
    mi.ByteArrayType: (Field.TYPE_BYTES,),
    mi.DateTimeType: (_TIMESTAMP,),
    mi.DecimalType: (_DECIMAL,),
    mi.DateType: (_DATE,),
    mi.TimeType: (_TIME,),
    mi.UUIDType: (Field.TYPE_STRING,),
}
_INTERNAL_NUMBERS = range(19_000, 20_000)


def protobuf_schema(kind: Any, latest: Any = None) -> str:
    """Derive a Protobuf schema's text from a Python type. Raise SchemaError for an unsupported type.

    `latest` is the resolved file descriptor of the subject's latest version, whose field numbers are kept.
    """
    file = pb.FileDescriptorProto(syntax="proto3")
    if latest is not None:
        file.CopyFrom(latest)
    info = mi.type_info(kind)
    if not isinstance(info, mi.StructType):
        info = mi.type_info(msgspec.defstruct("Value", [(shapes.VALUE_FIELD, kind)]))
    assert isinstance(info, mi.StructType)
    _ProtobufDerivation(file).message(info, root_message(file, kind), info.cls.__name__)
    return print_file(file)


def root_message(file: Any, kind: Any) -> str:
    """Return the full name of the message to use for a Python type, or "" if the file has no messages.

    This is the message with the same name as the type, or else the file's first message.
    """
    names = [message.name for message in file.message_type]
    wanted = shapes.type_name(kind.__name__)
    space = f".{file.package}" if file.package else ""
    return f"{space}.{wanted if wanted in names else names[0]}" if names else ""


class _ProtobufDerivation:
    """Edits a Protobuf file descriptor in place, so that its messages match Python types."""

    def __init__(self, file: Any) -> None:
        """Index the messages and enums of a Protobuf file, which will be edited to match Python types."""
        self._file = file
        self._space = f".{file.package}" if file.package else ""
        self._messages = messages({"": file})
        self._enums = {f"{self._space}.{enum.name}": enum for enum in file.enum_type}
        self._enums |= {
            f"{name}.{enum.name}": enum for name, owner in self._messages.items() for enum in owner.enum_type
        }
        self._classes: dict[str, type] = {}  # the Python class of each derived message, by message name

    def message(self, info: mi.StructType, before: str, path: str) -> str:
        """Derive the message for a struct, and return its full name.

        `before` is the name of the message that the schema's latest version uses for the same field.
        """
        name = before
        if name and name not in self._messages and name not in self._enums:
            return name  # the type is defined in an imported file, which cannot be changed here
        if name not in self._messages or self._classes.get(name, info.cls) is not info.cls:
            known = (derived for derived, cls in self._classes.items() if cls is info.cls)
            name = next(known, None) or self._new_message(info.cls.__name__)
        if name not in self._classes:
            self._classes[name] = info.cls
            self._set_fields(self._messages[name], shapes.members(info), path)
        return name

    def _new_message(self, wanted: str) -> str:
        name = shapes.type_name(wanted, {item.name for item in (*self._file.message_type, *self._file.enum_type)})
        self._messages[f"{self._space}.{name}"] = self._file.message_type.add(name=name)
        return f"{self._space}.{name}"

    def _set_fields(self, message: Any, members: list[shapes.StructMember], path: str) -> None:
        """Make a message's fields match the struct's. Keep existing numbers, and reserve removed ones."""
        earlier = {field.name: Field.FromString(field.SerializeToString()) for field in message.field}
        numbers = _unused_numbers(message)
        del message.field[:]
        for member in members:
            place = f"{path}.{member.attribute}"
            field = earlier.pop(shapes.checked_field_name(member.name, place, "Protobuf"), None)
            if field is None:
                field = Field(name=member.name, number=next(numbers), label=Field.LABEL_OPTIONAL)
                if member.name in message.reserved_name:
                    message.reserved_name.remove(member.name)
            self._set_field(message, field, member.type, place)
            message.field.append(field)
        for field in earlier.values():
            message.reserved_range.add(start=field.number, end=field.number + 1)

    def _set_field(self, message: Any, field: Any, info: mi.Type, path: str) -> None:
        """Set a Protobuf field's label and type from a Python type, which may be a dict or a list."""
        inner, nullable = _only_type(info, path)
        if isinstance(inner, mi.DictType) and isinstance(shapes.bare(inner.key_type), mi.StrType):
            entry = _map_entry(message, field.name)
            self._set_item(entry.field[1], inner.value_type, path)
            field.label = Field.LABEL_REPEATED
            field.type = Field.TYPE_MESSAGE
            field.type_name = entry.name
        elif isinstance(inner, mi.CollectionType):
            self._set_item(field, inner.item_type, path)
            field.label = Field.LABEL_REPEATED
        else:
            self._set_type(field, inner, path)
            if field.label == Field.LABEL_REPEATED:
                field.label = Field.LABEL_OPTIONAL
            if nullable and field.type != Field.TYPE_MESSAGE and not field.HasField("oneof_index"):
                field.proto3_optional = self._file.syntax == "proto3"

    def _set_item(self, field: Any, info: mi.Type, path: str) -> None:
        """Set the type of a list's items or a map's values. Raise SchemaError if they may be None."""
        inner, nullable = _only_type(info, path)
        if nullable:
            raise shapes.unsupported(info, path, "Protobuf")
        self._set_type(field, inner, path)

    def _set_type(self, field: Any, info: mi.Type, path: str) -> None:
        """Set a Protobuf field's type from a Python type. Keep the existing type if it is suitable."""
        before = field.type_name or (field.type if field.HasField("type") else None)
        named = "" if field.type_name.startswith((".google.", ".confluent.")) else field.type_name
        values = shapes.choices(info)
        if isinstance(info, mi.StructType):
            field.type, field.type_name = Field.TYPE_MESSAGE, self.message(info, named, path)
        elif values and _are_enum_values(values) and before != Field.TYPE_STRING:
            wanted = info.cls.__name__ if isinstance(info, mi.EnumType) else path.rpartition(".")[2]
            field.type, field.type_name = Field.TYPE_ENUM, self._enum(values, named, wanted)
        else:
            kinds = set(map(type, values))
            if kinds == {str}:
                known = _TYPES.get(mi.StrType)
            elif kinds == {int}:
                known = _TYPES.get(mi.IntType)
            else:
                known = _TYPES.get(type(info))
            if known is None or (isinstance(info, mi.DateTimeType) and info.tz is False):
                raise shapes.unsupported(info, path, "Protobuf")
            if before not in known:
                self._set_known(field, known[0])

    def _set_known(self, field: Any, kind: int | str) -> None:
        """Give a field a scalar type or a well-known message type, and import that message's file."""
        if isinstance(kind, int):
            field.type = kind
            field.ClearField("type_name")
            return
        field.type = Field.TYPE_MESSAGE
        field.type_name = kind
        if _IMPORTS[kind] not in self._file.dependency:
            self._file.dependency.append(_IMPORTS[kind])

    def _enum(self, symbols: list[str], name: str, wanted: str) -> str:
        """Add missing symbols to the enum `name`, or to a new enum, and return the enum's full name."""
        if name and name not in self._enums and name not in self._messages:
            return name  # the enum is defined in an imported file, which cannot be changed here
        if name not in self._enums:
            # Wrap each new enum in its own message. Enum values belong to the enclosing scope, so two enums could
            # otherwise clash.
            holder = self._new_message(wanted)
            name = f"{holder}.{shapes.type_name('Enum', symbols)}"
            self._enums[name] = self._messages[holder].enum_type.add(name=name.rpartition(".")[2])
            self._enums[name].value.add(name=shapes.UNSPECIFIED, number=0)
        enum = self._enums[name]
        for symbol in symbols:
            if all(value.name != symbol for value in enum.value):
                used = [*(value.number for value in enum.value), *(span.end for span in enum.reserved_range)]
                enum.value.add(name=symbol, number=max(used) + 1)
        return name


def _only_type(info: mi.Type, path: str) -> tuple[mi.Type, bool]:
    """Return a type's only non-None member, and whether it allows None. Raise SchemaError for other unions."""
    others, nullable = shapes.alternatives(info)
    if len(others) != 1:
        raise shapes.unsupported(info, path, "Protobuf")
    return shapes.bare(others[0]), nullable


def _are_enum_values(values: list[Any]) -> bool:
    """Return whether the values can form a Protobuf enum.

    protoc rejects values that differ only in case or underscores.
    """
    distinct = {*values, shapes.UNSPECIFIED}
    return shapes.are_symbols(values) and len({name.lower().replace("_", "") for name in distinct}) == len(distinct)


def _unused_numbers(message: Any) -> Iterator[int]:
    """Return an iterator of the free field numbers above the highest number ever used.

    Unused lower numbers are skipped, because they may have belonged to deleted fields.
    """
    ranges = (*message.reserved_range, *message.extension_range)
    barred = [_INTERNAL_NUMBERS, *(range(span.start, span.end) for span in ranges)]
    removed = (span.end - 1 for span in message.reserved_range if span.end < _INTERNAL_NUMBERS.start)
    first = max((0, *removed, *(field.number for field in message.field))) + 1

    def numbers(number: int) -> Iterator[int]:
        while True:
            stop = next((span.stop for span in barred if number in span), None)
            if stop is None:
                yield number
            number = stop or number + 1

    return numbers(first)


def _map_entry(message: Any, field: str) -> Any:
    name = entry_name(field)
    for entry in message.nested_type:
        if entry.name == name and entry.options.map_entry:
            return entry
    fields = [Field(name="key", number=1, type=Field.TYPE_STRING), Field(name="value", number=2)]
    return message.nested_type.add(name=name, field=fields, options=pb.MessageOptions(map_entry=True))
