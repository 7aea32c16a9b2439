"""Checks whether one Avro schema can read the data of another, by Avro's rules of schema resolution.

The check follows Apache Avro's `SchemaCompatibility`, which Confluent's registry also uses. Each message starts with
Apache Avro's name for the kind of difference. Logical types are not compared. Unlike in Confluent's registry, a field
whose alias is its own name is compatible with itself.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from moldau.serialization.schemas import limits
from moldau.serialization.schemas.avro.types import (
    AvroArray,
    AvroEnum,
    AvroField,
    AvroFixed,
    AvroMap,
    AvroName,
    AvroRecord,
    AvroType,
    AvroUnion,
    NamedType,
)
from moldau.serialization.schemas.differences import SchemaDifference
from moldau.serialization.schemas.errors import SchemaError, excerpt

PROMOTIONS: Final = {
    "long": ("int",),
    "float": ("int", "long"),
    "double": ("int", "long", "float"),
    "bytes": ("string",),
    "string": ("bytes",),
}


def differences(reader: AvroType, writer: AvroType) -> list[SchemaDifference]:
    """Return the reasons, if any, why the schema `reader` cannot read data written with `writer`."""
    return _AvroComparison().differences(reader, writer, _AvroPlace("", ""))


class _AvroPlace(NamedTuple):
    """A location, given both as a path in the reader's schema and as a field path in the data."""

    path: str
    field: str

    def inside(self, path: str, field: str = "") -> _AvroPlace:
        return _AvroPlace(f"{self.path}/{path}", f"{self.field}{field}".removeprefix("."))

    def difference(self, kind: str, why: str, written: str = "", read: str = "") -> SchemaDifference:
        return SchemaDifference(kind, self.path or "/", why, self.field, written, read)


class _AvroComparison:
    """Compares a reader's Avro schema with a writer's, visiting each pair of types once.

    In recursive schemas, a pair can be reached again while it is still being compared. That second visit reports
    nothing, because the first visit reports the differences.
    """

    def __init__(self) -> None:
        self._found: dict[tuple[int, int], list[SchemaDifference]] = {}
        self._branches: dict[int, dict[str | AvroName | None, list[AvroType]]] = {}

    def differences(self, reader: AvroType, writer: AvroType, place: _AvroPlace) -> list[SchemaDifference]:
        pair = (id(reader), id(writer))
        known = self._found.get(pair)
        if known is not None:
            # This pair was already compared. Return only its first difference, or types that are used in many places
            # would make the list grow exponentially.
            return known[:1]
        if len(self._found) >= limits.MAX_COMPARISONS:
            raise SchemaError(f"the schemas are too large to compare: over {limits.MAX_COMPARISONS:,} pairs of types")
        self._found[pair] = []
        self._found[pair] = reasons = list(self._compare(reader, writer, place))
        return reasons

    def _compare(self, reader: AvroType, writer: AvroType, place: _AvroPlace) -> Iterable[SchemaDifference]:
        """Yield the reasons why the type `reader` cannot read values of the type `writer`."""
        if isinstance(writer, AvroUnion):
            whole = excerpt(" or ".join(branch.label for branch in writer.branches), 200)
            for branch in writer.branches:
                for reason in self.differences(reader, branch, place):
                    is_own = reason.kind == "TYPE_MISMATCH" and reason.field == place.field
                    yield reason._replace(written=whole) if is_own else reason
            return
        written = excerpt(writer.label)
        read = excerpt(reader.label)
        match reader:
            case AvroUnion():
                yield from self._compare_union(reader, writer, place)
            case AvroArray() if isinstance(writer, AvroArray):
                yield from self.differences(reader.items, writer.items, place.inside("items", "[]"))
            case AvroMap() if isinstance(writer, AvroMap):
                yield from self.differences(reader.values, writer.values, place.inside("values", ".*"))
            case NamedType() if reader.kind == writer.kind and isinstance(writer, NamedType):
                yield from self._compare_named(reader, writer, place)
            case _ if reader.kind != writer.kind and writer.kind not in PROMOTIONS.get(reader.kind, ()):
                why = f"the data has {written}, but this schema reads {read}"
                yield place.difference("TYPE_MISMATCH", why, written, read)

    def _compare_union(self, reader: AvroUnion, writer: AvroType, place: _AvroPlace) -> Iterable[SchemaDifference]:
        """Yield a difference if no branch of the reader's union can read the writer's type."""
        causes: list[SchemaDifference] = []
        for branch in self._candidates(reader, writer):
            reasons = self.differences(branch, writer, place)
            if not reasons:
                return
            if branch.kind == writer.kind:
                causes = reasons
        written = excerpt(writer.label)
        offered = excerpt(", ".join(branch.label for branch in reader.branches), 200)
        why = f"the data may have {written}, but no branch of the union [{offered}] can read that type"
        yield place.difference("MISSING_UNION_BRANCH", why, written, offered)._replace(causes=tuple(causes))

    def _candidates(self, reader: AvroUnion, writer: AvroType) -> list[AvroType]:
        """Return the union's branches that may read `writer`. An index by name keeps large unions fast."""
        if id(reader) not in self._branches:
            by_name = self._branches[id(reader)] = {}
            for branch in reader.branches:
                names: list[str | AvroName | None] = [None]
                if isinstance(branch, NamedType):
                    names = [branch.name.short, *branch.aliases]
                for name in names:
                    by_name.setdefault(name, []).append(branch)
        by_name = self._branches[id(reader)]
        if not isinstance(writer, NamedType):
            return by_name.get(None, [])
        return by_name.get(writer.name.short, []) + by_name.get(writer.name, [])

    def _compare_named(self, reader: NamedType, writer: NamedType, place: _AvroPlace) -> Iterable[SchemaDifference]:
        """Yield the incompatibilities between two records, two enums or two fixed types."""
        name = excerpt(reader.name.full)
        # As in Java, namespaces are ignored when two names are compared. An alias must match the full name.
        if reader.name.short != writer.name.short and writer.name not in reader.aliases:
            other = excerpt(writer.name.full)
            why = (
                f"the data has {other}, but this schema has {name}; if the type was renamed, add the old name to the "
                "type's aliases"
            )
            yield place.inside("name").difference("NAME_MISMATCH", why, other, name)
        match reader, writer:
            case AvroRecord(), AvroRecord():
                written = {field.name: field for field in writer.fields}
                for index, field in enumerate(reader.fields):
                    inner = place.inside(f"fields/{index}", f".{excerpt(field.name)}")
                    yield from self._compare_field(field, written, inner)
            case AvroEnum(), AvroEnum():
                lost = excerpt(", ".join(sorted(set(writer.symbols).difference(reader.symbols))), 200)
                if lost and reader.default is None:
                    why = f'{name} lacks {lost}; keep the symbols, or give the enum a "default"'
                    yield place.inside("symbols").difference("MISSING_ENUM_SYMBOLS", why, lost)
            case AvroFixed(), AvroFixed() if reader.size != writer.size:
                why = f"{name} has {writer.size} bytes in the data and {reader.size} in this schema"
                yield place.inside("size").difference("FIXED_SIZE_MISMATCH", why, str(writer.size), str(reader.size))

    def _compare_field(
        self, field: AvroField, written: dict[str, AvroField], place: _AvroPlace
    ) -> Iterable[SchemaDifference]:
        """Yield the reasons why a reader's field cannot be filled from the writer's fields or a default."""
        sources = [written[name] for name in dict.fromkeys((field.name, *field.aliases)) if name in written]
        if len(sources) > 1:
            names = excerpt(", ".join(source.name for source in sources), 200)
            yield place.difference("NAME_MISMATCH", f"{excerpt(field.name)} could be any of {names} in the data", names)
        elif sources:
            yield from self.differences(field.type, sources[0].type, place.inside("type"))
        elif not field.has_default:
            why = f'the data has no field {excerpt(field.name)}, and this schema has no default for it; add a "default"'
            yield place.difference("READER_FIELD_MISSING_DEFAULT_VALUE", why)
