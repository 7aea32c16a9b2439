"""Checks whether one Protobuf schema can read the messages of another.

Fields are matched by number, so they can be renamed. The kinds of difference have the same names as in Confluent's
registry. That registry allows reading `bytes` as `string`. Moldau does not, because not all bytes are text.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from google.protobuf import descriptor_pb2 as pb

from moldau.serialization.schemas import limits
from moldau.serialization.schemas.differences import SchemaDifference
from moldau.serialization.schemas.errors import SchemaError, excerpt
from moldau.serialization.schemas.protobuf.linker import LinkedFile, messages

Field = pb.FieldDescriptorProto

_SAME_WIRE_TYPE: Final = (
    ("int32", "int64", "uint32", "uint64", "bool", "enum"),
    ("sint32", "sint64"),
    ("fixed32", "sfixed32"),
    ("fixed64", "sfixed64"),
)
# Types with the same wire encoding are compatible. This maps each type to one representative of its group.
_WIRE: Final = {name: names[0] for names in _SAME_WIRE_TYPE for name in names}
_LEGACY_REQUIRED: Final = 3


def differences(reader: LinkedFile, writer: LinkedFile) -> list[SchemaDifference]:
    """Return the reasons, if any, why the schema `reader` cannot read messages of `writer`."""
    return list(_ProtobufComparison(reader, writer).differences())


class _ProtobufComparison:
    """Compares a reader's Protobuf file ("ours") with a writer's ("theirs")."""

    def __init__(self, reader: LinkedFile, writer: LinkedFile) -> None:
        self._reader = reader
        self._writer = writer
        self._ours, self._theirs = messages(reader.files), messages(writer.files)
        self._packages = [
            sorted({f".{file.package}." for file in side.files.values() if file.package}, key=len, reverse=True)
            for side in (reader, writer)
        ]
        self._seen: set[tuple[str, str]] = set()

    def differences(self) -> Iterator[SchemaDifference]:
        """Yield the incompatibilities in all messages of the writer's file, and in the messages they use."""
        package = self._reader.file.package
        before = self._writer.file.package
        if package != before:
            written = repr(excerpt(before))
            read = repr(excerpt(package))
            why = f"the package is {written} in the data and {read} in this schema; keep the package"
            yield SchemaDifference(kind="PACKAGE_CHANGED", path="#/", why=why, field="", written=written, read=read)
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
                why = "the data may have messages of this type; keep the type"
                yield SchemaDifference("MESSAGE_REMOVED", f"#/{excerpt(short)}", why, written=excerpt(short))
        while self._waiting:
            pair = self._waiting.pop()
            if pair not in self._seen:
                self._seen.add(pair)
                yield from self._messages(*pair)
            if len(self._seen) > limits.MAX_COMPARISONS:
                raise SchemaError(f"the schemas are too large to compare: over {limits.MAX_COMPARISONS:,} messages")

    def _short(self, name: str, side: int) -> str:
        """Return a message's name without its package. `side` is 0 for the reader and 1 for the writer.

        Messages are matched by these short names, so that a changed package is reported once instead of for each
        message.
        """
        package = next((package for package in self._packages[side] if name.startswith(package)), ".")
        return name[len(package) :]

    def _messages(self, our_name: str, their_name: str) -> Iterator[SchemaDifference]:
        """Yield the incompatibilities between the reader's and the writer's version of a message."""
        ours, theirs = self._ours[our_name], self._theirs[their_name]
        message = excerpt(self._short(our_name, 0))
        written = {field.number: field for field in theirs.field}
        read = {field.number: field for field in ours.field}
        for number, field in read.items():
            before = written.get(number)
            if _is_required(field) and (before is None or not _is_required(before)):
                why = f"the data may lack {excerpt(field.name)}, which this schema requires; make it optional"
                yield _difference("REQUIRED_FIELD_ADDED", message, field, why)
            if before is not None:
                yield from self._fields(field, before, message)
        for number, field in written.items():
            if number not in read and _is_required(field):
                why = f"{excerpt(field.name)} is required in the data; make it optional first"
                yield _difference("REQUIRED_FIELD_REMOVED", message, field, why)
        yield from _oneofs(ours, theirs, message)

    def _fields(self, field: Any, before: Any, message: str) -> Iterator[SchemaDifference]:
        """Yield the incompatibilities between the reader's `field` and the writer's field `before`."""
        kind, old_kind = (Field.Type.Name(side.type).removeprefix("TYPE_").lower() for side in (field, before))
        name = excerpt(field.name)
        if _WIRE.get(kind, kind) != _WIRE.get(old_kind, old_kind) and (kind, old_kind) != ("bytes", "string"):
            change = "FIELD_KIND_CHANGED" if {"message", "group"} & {kind, old_kind} else "FIELD_SCALAR_KIND_CHANGED"
            why = f"{name} is {old_kind} in the data and {kind} in this schema; give the new field a number of its own"
            yield _difference(kind=change, message=message, field=field, why=why, written=old_kind, read=kind)
        elif kind in ("message", "group"):
            yield from self._named(field, before, message)
        elif kind not in ("string", "bytes") and _is_repeated(field) != _is_repeated(before):
            one, other = ("one value", "many") if _is_repeated(field) else ("many values", "one")
            why = f"{name} has {one} in the data and {other} in this schema"
            types = (old_kind, f"repeated {kind}") if _is_repeated(field) else (f"repeated {old_kind}", kind)
            yield _difference("FIELD_NUMERIC_LABEL_CHANGED", message, field, why, *types)

    def _named(self, field: Any, before: Any, message: str) -> Iterator[SchemaDifference]:
        """Yield a difference if a field now has another message type.

        Otherwise queue the type for a later comparison.
        """
        ours = self._ours[field.type_name]
        theirs = self._theirs[before.type_name]
        new = self._short(field.type_name, 0)
        old = self._short(before.type_name, 1)
        if ours.options.map_entry != theirs.options.map_entry or (not ours.options.map_entry and new != old):
            why = (
                f"{excerpt(field.name)} is {excerpt(old)} in the data and {excerpt(new)} in this schema; "
                "give the new field a number of its own"
            )
            yield _difference(
                kind="FIELD_NAMED_TYPE_CHANGED",
                message=message,
                field=field,
                why=why,
                written=excerpt(old),
                read=excerpt(new),
            )
        else:
            self._waiting.append((field.type_name, before.type_name))


def _difference(kind: str, message: str, field: Any, why: str, written: str = "", read: str = "") -> SchemaDifference:
    return SchemaDifference(
        kind,
        path=f"#/{message}/{field.number}",
        why=why,
        field=f"{message}.{excerpt(field.name)}",
        written=written,
        read=read,
    )


def _is_repeated(field: Any) -> bool:
    return bool(field.label == Field.LABEL_REPEATED)


def _is_required(field: Any) -> bool:
    if field.label == Field.LABEL_REQUIRED:
        return True
    return "features" in field.options.DESCRIPTOR.fields_by_name and (
        field.options.features.field_presence == _LEGACY_REQUIRED
    )


def _groups(message: Any) -> dict[int, tuple[int, str]]:
    """Map the number of each field in a oneof to that oneof's index and name."""
    return {
        field.number: (field.oneof_index, message.oneof_decl[field.oneof_index].name)
        for field in message.field
        if field.HasField("oneof_index") and not field.proto3_optional
    }


def _oneofs(ours: Any, theirs: Any, message: str) -> Iterator[SchemaDifference]:
    """Yield differences in oneofs. The reader's schema may have moved fields into a oneof, or removed them from it."""
    new, old = _groups(ours), _groups(theirs)
    known = {field.number for field in theirs.field}
    kept = {field.number for field in ours.field}
    for index, name in dict.fromkeys(new.values()):
        members = [number for number in known if new.get(number) == (index, name)]
        before = {old.get(number) for number in members}
        if len(members) > 1 and (None in before or len(before) > 1):
            why = "the data may have more than one of these fields; only the last one would be kept"
            names = excerpt(", ".join(field.name for field in ours.field if field.number in members), 200)
            path = f"#/{message}/{excerpt(name)}"
            yield SchemaDifference("MULTIPLE_FIELDS_MOVED_TO_ONEOF", path, why, f"{message}.{excerpt(name)}", names)
    for field in theirs.field:
        if field.number in old and field.number not in kept:
            oneof = excerpt(old[field.number][1])
            why = f"the data may use this field of the oneof {oneof}; keep the field"
            yield _difference("ONEOF_FIELD_REMOVED", message, field, why, oneof)
