"""Avro compatibility follows `SchemaCompatibility` of Apache Avro, which Confluent's registry also uses.

| Writer's schema | Reader's schema | Compatible |
|---|---|---|
| no field `f` | `f` with a default | yes |
| no field `f` | `f` without a default | no |
| a field `f` | no field `f` | yes |
| `int` | `long`, `float`, `double` | yes |
| `string` or `bytes` | the other one | yes |
| an enum with more symbols | an enum with a `default` | yes |
| a record, enum or fixed with another name | the old name in its `aliases` | yes |

Logical types are not compared. Unlike in Confluent's registry, a field whose alias is its own name is compatible with
itself.

Implementation:
This is the specification's schema resolution. Each message starts with Apache Avro's name for the kind of difference.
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
    """Why `reader` cannot read what `writer` wrote, each with its path in the reader's schema; empty where it can."""
    return _AvroComparison().differences(reader, writer, _AvroPlace("", ""))


class _AvroPlace(NamedTuple):
    """A path in the reader's schema, and the same place as a field of a record."""

    path: str
    field: str

    def inside(self, path: str, field: str = "") -> _AvroPlace:
        return _AvroPlace(f"{self.path}/{path}", f"{self.field}{field}".removeprefix("."))

    def difference(self, kind: str, why: str, written: str = "", read: str = "") -> SchemaDifference:
        return SchemaDifference(kind, self.path or "/", why, self.field, written, read)


class _AvroComparison:
    """Pairs of types are compared once. A pair that is met again while it is compared counts as compatible: what is
    wrong with it is found where it was met first."""

    def __init__(self) -> None:
        self._found: dict[tuple[int, int], list[SchemaDifference]] = {}
        self._branches: dict[int, dict[str | AvroName | None, list[AvroType]]] = {}

    def differences(self, reader: AvroType, writer: AvroType, place: _AvroPlace) -> list[SchemaDifference]:
        pair = (id(reader), id(writer))
        known = self._found.get(pair)
        if known is not None:
            # One reason is enough the second time: types that share types would repeat them without end.
            return known[:1]
        if len(self._found) >= limits.MAX_COMPARISONS:
            raise SchemaError(f"the schemas are too large to compare: over {limits.MAX_COMPARISONS:,} pairs of types")
        self._found[pair] = []
        self._found[pair] = found = list(self._compare(reader, writer, place))
        return found

    def _compare(self, reader: AvroType, writer: AvroType, place: _AvroPlace) -> Iterable[SchemaDifference]:
        if isinstance(writer, AvroUnion):
            whole = excerpt(" or ".join(branch.label for branch in writer.branches), 200)
            for branch in writer.branches:
                for each in self.differences(reader, branch, place):
                    is_own = each.kind == "TYPE_MISMATCH" and each.field == place.field
                    yield each._replace(written=whole) if is_own else each
            return
        written, read = excerpt(writer.label), excerpt(reader.label)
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
                why = f"the data has {written}, this schema reads {read}"
                yield place.difference("TYPE_MISMATCH", why, written, read)

    def _compare_union(self, reader: AvroUnion, writer: AvroType, place: _AvroPlace) -> Iterable[SchemaDifference]:
        causes: list[SchemaDifference] = []
        for branch in self._candidates(reader, writer):
            found = self.differences(branch, writer, place)
            if not found:
                return
            if branch.kind == writer.kind:
                causes = found
        written, offered = excerpt(writer.label), excerpt(", ".join(branch.label for branch in reader.branches), 200)
        why = f"the data may have {written}, which no branch of the union [{offered}] reads"
        yield place.difference("MISSING_UNION_BRANCH", why, written, offered)._replace(causes=tuple(causes))

    def _candidates(self, reader: AvroUnion, writer: AvroType) -> list[AvroType]:
        """The branches that may read it. A union has many records only where they have different names."""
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
        name = excerpt(reader.name.full)
        # As in Java, the namespace is not compared; an alias is, with its namespace.
        if reader.name.short != writer.name.short and writer.name not in reader.aliases:
            other = excerpt(writer.name.full)
            why = (
                f"the data has {other}, this schema has {name}; if they are the same type, add the old name to its "
                "aliases"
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
        sources = [written[name] for name in dict.fromkeys((field.name, *field.aliases)) if name in written]
        if len(sources) > 1:
            names = excerpt(", ".join(source.name for source in sources), 200)
            yield place.difference("NAME_MISMATCH", f"{excerpt(field.name)} could be any of {names} in the data", names)
        elif sources:
            yield from self.differences(field.type, sources[0].type, place.inside("type"))
        elif not field.has_default:
            why = f'the data has no field {excerpt(field.name)}, and this schema no default for it; give it a "default"'
            yield place.difference("READER_FIELD_MISSING_DEFAULT_VALUE", why)
