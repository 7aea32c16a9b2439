"""Whether messages of one Protobuf schema can be read with another.

Fields count by number, as on the wire, where changes of some types and all changes of names are harmless. The words for
the kinds of difference are those of Confluent's registry.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from google.protobuf import descriptor_pb2 as pb

from moldau.serialization.schemas import limits
from moldau.serialization.schemas.errors import SchemaError, excerpt
from moldau.serialization.schemas.protobuf.linker import LinkedFile, messages

Field = pb.FieldDescriptorProto

_SAME_WIRE_TYPE: Final = (
    *(("int32", "int64", "uint32", "uint64", "bool", "enum"), ("sint32", "sint64")),
    *(("fixed32", "sfixed32"), ("fixed64", "sfixed64")),
)
# Types by the way their values are written.
_WIRE: Final = {name: names[0] for names in _SAME_WIRE_TYPE for name in names}
_LEGACY_REQUIRED: Final = 3


def incompatibilities(reader: LinkedFile, writer: LinkedFile) -> list[str]:
    """Why `reader` cannot read messages of `writer`; empty where it can."""
    return list(dict.fromkeys(_ProtobufComparison(reader, writer).differences()))


class _ProtobufComparison:
    def __init__(self, reader: LinkedFile, writer: LinkedFile) -> None:
        self._reader, self._writer = reader, writer
        self._ours, self._theirs = messages(reader.files), messages(writer.files)
        self._packages = [
            sorted({f".{file.package}." for file in side.files.values() if file.package}, key=len, reverse=True)
            for side in (reader, writer)
        ]
        self._seen: set[tuple[str, str]] = set()

    def differences(self) -> Iterator[str]:
        """Follow every message of the writer's own file, and what its fields lead to."""
        package, before = self._reader.file.package, self._writer.file.package
        if package != before:
            yield (
                f"PACKAGE_CHANGED at #/: the package is {excerpt(before)!r} in the data and {excerpt(package)!r} in "
                "this schema; keep the package"
            )
        theirs, ours = (messages({"": side.file}) for side in (self._writer, self._reader))
        by_short_name = {self._short(name, 0): name for name in ours}
        self._waiting = []
        for name, message in theirs.items():
            if message.options.map_entry:
                continue
            short = self._short(name, 1)
            if short in by_short_name:
                self._waiting.append((by_short_name[short], name))
            else:
                yield f"MESSAGE_REMOVED at #/{excerpt(short)}: the data may have messages of this type; keep it"
        while self._waiting:
            pair = self._waiting.pop()
            if pair not in self._seen:
                self._seen.add(pair)
                yield from self._messages(*pair)
            if len(self._seen) > limits.MAX_COMPARISONS:
                raise SchemaError(f"the schemas are too large to compare: over {limits.MAX_COMPARISONS:,} messages")

    def _short(self, name: str, side: int) -> str:
        """A message's name inside its package. A changed package is reported once, not for each message."""
        package = next((package for package in self._packages[side] if name.startswith(package)), ".")
        return name[len(package) :]

    def _messages(self, our_name: str, their_name: str) -> Iterator[str]:
        ours, theirs = self._ours[our_name], self._theirs[their_name]
        path = f"#/{excerpt(self._short(our_name, 0))}"
        written = {field.number: field for field in theirs.field}
        read = {field.number: field for field in ours.field}
        for number, field in read.items():
            place = f"{path}/{number}"
            before = written.get(number)
            if _is_required(field) and (before is None or not _is_required(before)):
                yield (
                    f"REQUIRED_FIELD_ADDED at {place}: the data may lack {excerpt(field.name)}, which this "
                    "schema requires; make it optional"
                )
            if before is not None:
                yield from self._fields(field, before, place)
        for number, field in written.items():
            if number not in read and _is_required(field):
                yield (
                    f"REQUIRED_FIELD_REMOVED at {path}/{number}: {excerpt(field.name)} is required in the data; "
                    "make it optional first"
                )
        yield from _oneofs(ours, theirs, path)

    def _fields(self, field: Any, before: Any, place: str) -> Iterator[str]:
        kind, old_kind = (Field.Type.Name(each.type).removeprefix("TYPE_").lower() for each in (field, before))
        name = excerpt(field.name)
        if _WIRE.get(kind, kind) != _WIRE.get(old_kind, old_kind) and (kind, old_kind) != ("bytes", "string"):
            change = "FIELD_KIND_CHANGED" if {"message", "group"} & {kind, old_kind} else "FIELD_SCALAR_KIND_CHANGED"
            yield (
                f"{change} at {place}: {name} is {old_kind} in the data and {kind} in this schema; "
                "give the new field a number of its own"
            )
        elif kind in ("message", "group"):
            yield from self._named(field, before, place)
        elif kind not in ("string", "bytes") and _is_repeated(field) != _is_repeated(before):
            one, other = ("one value", "many") if _is_repeated(field) else ("many values", "one")
            yield f"FIELD_NUMERIC_LABEL_CHANGED at {place}: {name} has {one} in the data and {other} in this schema"

    def _named(self, field: Any, before: Any, place: str) -> Iterator[str]:
        ours, theirs = self._ours[field.type_name], self._theirs[before.type_name]
        new, old = self._short(field.type_name, 0), self._short(before.type_name, 1)
        if ours.options.map_entry != theirs.options.map_entry or (not ours.options.map_entry and new != old):
            yield (
                f"FIELD_NAMED_TYPE_CHANGED at {place}: {excerpt(field.name)} is {excerpt(old)} in the data and "
                f"{excerpt(new)} in this schema; give the new field a number of its own"
            )
        else:
            self._waiting.append((field.type_name, before.type_name))


def _is_repeated(field: Any) -> bool:
    return bool(field.label == Field.LABEL_REPEATED)


def _is_required(field: Any) -> bool:
    if field.label == Field.LABEL_REQUIRED:
        return True
    return "features" in field.options.DESCRIPTOR.fields_by_name and (
        field.options.features.field_presence == _LEGACY_REQUIRED
    )


def _groups(message: Any) -> dict[int, tuple[int, str]]:
    """The oneof of each field that is in one: its index and name."""
    return {
        field.number: (field.oneof_index, message.oneof_decl[field.oneof_index].name)
        for field in message.field
        if field.HasField("oneof_index") and not field.proto3_optional
    }


def _oneofs(ours: Any, theirs: Any, path: str) -> Iterator[str]:
    new, old = _groups(ours), _groups(theirs)
    known = {field.number for field in theirs.field}
    kept = {field.number for field in ours.field}
    for index, name in dict.fromkeys(new.values()):
        members = [number for number in known if new.get(number) == (index, name)]
        before = {old.get(number) for number in members}
        if len(members) > 1 and (None in before or len(before) > 1):
            yield (
                f"MULTIPLE_FIELDS_MOVED_TO_ONEOF at {path}/{excerpt(name)}: the data may have more than one of these "
                "fields; only the last one would be kept"
            )
    for number, (_, name) in old.items():
        if number not in kept:
            yield (
                f"ONEOF_FIELD_REMOVED at {path}/{number}: the data may have this field as its value of "
                f"{excerpt(name)}; keep the field"
            )
