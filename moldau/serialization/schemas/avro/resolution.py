"""Whether data written with one Avro schema can be read with another: the specification's schema resolution.

The decisions are those of `SchemaCompatibility` in Apache Avro, which Confluent's registry uses; each message starts
with its name for the kind of difference. Logical types play no part in it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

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
from moldau.serialization.schemas.errors import SchemaError, excerpt

_PROMOTIONS: Final = {
    "long": ("int",),
    "float": ("int", "long"),
    "double": ("int", "long", "float"),
    "bytes": ("string",),
    "string": ("bytes",),
}


def incompatibilities(reader: AvroType, writer: AvroType) -> list[str]:
    """Why `reader` cannot read what `writer` wrote, each with its path in the reader's schema; empty where it can."""
    return list(dict.fromkeys(_AvroComparison().differences(reader, writer, "")))


class _AvroComparison:
    """Pairs of types are compared once. A pair that is met again while it is compared counts as compatible: what is
    wrong with it is found where it was met first."""

    def __init__(self) -> None:
        self._found: dict[tuple[int, int], list[str]] = {}
        self._branches: dict[int, dict[str | AvroName | None, list[AvroType]]] = {}

    def differences(self, reader: AvroType, writer: AvroType, path: str) -> list[str]:
        pair = (id(reader), id(writer))
        known = self._found.get(pair)
        if known is not None:
            # One reason is enough the second time: types that share types would repeat them without end.
            return known[:1]
        if len(self._found) >= limits.MAX_COMPARISONS:
            raise SchemaError(f"the schemas are too large to compare: over {limits.MAX_COMPARISONS:,} pairs of types")
        self._found[pair] = []
        self._found[pair] = found = list(self._compare(reader, writer, path))
        return found

    def _compare(self, reader: AvroType, writer: AvroType, path: str) -> Iterable[str]:
        if isinstance(writer, AvroUnion):
            for branch in writer.branches:
                yield from self.differences(reader, branch, path)
            return
        match reader:
            case AvroUnion():
                if all(self.differences(branch, writer, path) for branch in self._candidates(reader, writer)):
                    offered = ", ".join(branch.label for branch in reader.branches)
                    yield (
                        f"MISSING_UNION_BRANCH at {path or '/'}: the data may have {excerpt(writer.label)}, which no "
                        f"branch of the union [{excerpt(offered, 200)}] reads"
                    )
            case AvroArray() if isinstance(writer, AvroArray):
                yield from self.differences(reader.items, writer.items, f"{path}/items")
            case AvroMap() if isinstance(writer, AvroMap):
                yield from self.differences(reader.values, writer.values, f"{path}/values")
            case NamedType() if reader.kind == writer.kind and isinstance(writer, NamedType):
                yield from self._compare_named(reader, writer, path)
            case _ if reader.kind != writer.kind and writer.kind not in _PROMOTIONS.get(reader.kind, ()):
                yield (
                    f"TYPE_MISMATCH at {path or '/'}: the data has {excerpt(writer.label)}, "
                    f"this schema reads {excerpt(reader.label)}"
                )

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

    def _compare_named(self, reader: NamedType, writer: NamedType, path: str) -> Iterable[str]:
        # As in Java, the namespace is not compared; an alias is, with its namespace.
        if reader.name.short != writer.name.short and writer.name not in reader.aliases:
            yield (
                f"NAME_MISMATCH at {path}/name: the data has {excerpt(writer.name.full)}, this schema has "
                f"{excerpt(reader.name.full)}; if they are the same type, add the old name to its aliases"
            )
        match reader, writer:
            case AvroRecord(), AvroRecord():
                written = {field.name: field for field in writer.fields}
                for index, field in enumerate(reader.fields):
                    yield from self._compare_field(field, written, f"{path}/fields/{index}")
            case AvroEnum(), AvroEnum():
                lost = sorted(set(writer.symbols).difference(reader.symbols))
                if lost and reader.default is None:
                    yield (
                        f"MISSING_ENUM_SYMBOLS at {path}/symbols: {excerpt(reader.name.full)} lacks "
                        f'{excerpt(", ".join(lost), 200)}; keep the symbols, or give the enum a "default"'
                    )
            case AvroFixed(), AvroFixed() if reader.size != writer.size:
                yield (
                    f"FIXED_SIZE_MISMATCH at {path}/size: {excerpt(reader.name.full)} has {writer.size} bytes in the "
                    f"data and {reader.size} in this schema"
                )

    def _compare_field(self, field: AvroField, written: dict[str, AvroField], path: str) -> Iterable[str]:
        sources = [written[name] for name in dict.fromkeys((field.name, *field.aliases)) if name in written]
        if len(sources) > 1:
            names = ", ".join(source.name for source in sources)
            yield f"NAME_MISMATCH at {path}: {excerpt(field.name)} could be any of {excerpt(names, 200)} in the data"
        elif sources:
            yield from self.differences(field.type, sources[0].type, f"{path}/type")
        elif not field.has_default:
            yield (
                f"READER_FIELD_MISSING_DEFAULT_VALUE at {path}: the data has no field {excerpt(field.name)}, and this "
                'schema no default for it; give it a "default"'
            )
