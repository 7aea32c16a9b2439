"""Prints Avro types as JSON. Keys are ordered as in Java's Avro, because registries store that text."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from moldau.serialization.schemas.avro.defaults import typed
from moldau.serialization.schemas.avro.types import (
    PRIMITIVES,
    AvroArray,
    AvroEnum,
    AvroFixed,
    AvroMap,
    AvroName,
    AvroRecord,
    AvroType,
    AvroUnion,
    NamedType,
)

_KINDS = frozenset((*PRIMITIVES, "record", "enum", "array", "map", "union", "fixed"))
_FIRST_OF_LOGICAL = ("logicalType", "precision", "scale")


def as_json(type_: AvroType, known: Iterable[str] = (), *, normal: bool = False) -> Any:
    """Return a schema as a JSON value. The types named in `known` are referenced instead of defined.

    `normal` normalizes the order of properties and aliases, empty docs and the notation of numbers.
    """
    return _AvroPrinter(set(known), normal=normal).print(type_, None)


def same_definition(one: NamedType, other: NamedType) -> bool:
    """Return whether two definitions of a named type are equal, ignoring docs and aliases.

    Nested named types are compared only by name.
    """
    first, second = (_AvroPrinter(set(), is_outline=True).print(type_, None) for type_ in (one, other))
    return bool(first == second)


@dataclass
class _AvroPrinter:
    """Converts Avro types to JSON values.

    With `is_outline`, docs and aliases are omitted, and nested named types are printed only as their names.
    """

    known: set[str]
    normal: bool = False
    is_outline: bool = False

    def print(self, type_: AvroType, space: str | None) -> Any:
        match type_:
            case AvroUnion():
                return [self.print(branch, space) for branch in type_.branches]
            case AvroArray():
                return {"type": "array", "items": self.print(type_.items, space), **self._properties(type_)}
            case AvroMap():
                return {"type": "map", "values": self.print(type_.values, space), **self._properties(type_)}
            case NamedType():
                return self._named(type_, space)
        return {"type": type_.kind, **self._properties(type_)} if type_.properties else type_.kind

    def _named(self, type_: NamedType, space: str | None) -> Any:
        """Return the JSON definition of a named type at its first use, and only its name afterwards."""
        name = type_.name
        if name.full in self.known or (self.is_outline and self.known):
            return _reference(name, space)
        self.known.add(name.full)
        node: dict[str, Any] = {"type": type_.kind, "name": name.short}
        if name.space != (space or ""):
            node["namespace"] = name.space
        if not self.is_outline and type_.doc is not None and not (self.normal and not type_.doc):
            node["doc"] = type_.doc
        match type_:
            case AvroRecord():
                if type_.is_error and not self.normal:
                    node["type"] = "error"
                node["fields"] = [self._field(field, name.space) for field in type_.fields]
            case AvroEnum():
                node["symbols"] = type_.symbols
                if type_.default is not None:
                    node["default"] = type_.default
            case AvroFixed():
                node["size"] = type_.size
        node.update(self._properties(type_))
        if not self.is_outline and type_.aliases:
            aliases = sorted(type_.aliases, key=lambda alias: alias.full) if self.normal else type_.aliases
            node["aliases"] = [_reference(alias, name.space) for alias in aliases]
        return node

    def _field(self, field: Any, space: str) -> dict[str, Any]:
        node = {"name": field.name, "type": self.print(field.type, space)}
        if not self.is_outline and field.doc is not None:
            node["doc"] = field.doc
        if field.has_default:
            node["default"] = typed(field.type, field.default) if self.normal else field.default
        if field.order != "ascending":
            node["order"] = field.order
        if not self.is_outline and field.aliases:
            node["aliases"] = sorted(field.aliases) if self.normal else field.aliases
        node.update(dict(sorted(field.properties.items())) if self.normal else field.properties)
        return node

    def _properties(self, type_: AvroType) -> dict[str, Any]:
        """Return a type's extra properties. When normalizing, sort them, with the logical type first."""
        if not self.normal:
            return type_.properties
        ordered = dict(sorted(type_.properties.items()))
        if type_.logical is None:
            return ordered
        first = _FIRST_OF_LOGICAL if type_.logical == "decimal" else _FIRST_OF_LOGICAL[:1]
        return {key: ordered[key] for key in first if ordered.get(key, 0) != 0} | ordered


def _reference(name: AvroName, space: str | None) -> str:
    """Return the short name if it is unambiguous in the namespace `space`, or else the full name."""
    return name.short if name.space == (space or "") and name.short not in _KINDS else name.full
