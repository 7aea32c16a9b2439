"""Discriminators of the objects in a union: a property that only one requires, or that differs in types or values.

Event unions usually have one, such as "type": {"const": "paid"}. It saves the full comparison of two branches, which
would be too slow for every pair.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from moldau.serialization.schemas.json_schema import constraints
from moldau.serialization.schemas.json_schema.documents import REF_KEYWORDS, SchemaNode
from moldau.serialization.schemas.json_schema.equivalence import ANNOTATIONS

_FEW: Final = frozenset(("null", "boolean"))  # types with so few values that a list may name them all
_PLAIN: Final = ANNOTATIONS | {"type", "required", constraints.APPLIED}
_OBJECT: Final = _PLAIN | {"properties", "additionalProperties"}
_EXACT: Final = ANNOTATIONS | {"type", "const", "enum"}


class PropertyValues(NamedTuple):
    """What a property may have. `listed`: their texts, where they are listed."""

    types: frozenset[str]
    listed: frozenset[str] | None


class Discriminators(NamedTuple):
    """`properties`: for data exactly what they may have, for a reader at most. `required`: None where it is unclear."""

    properties: Mapping[str, PropertyValues]
    required: frozenset[str] | None


def of_writer(leaves: Sequence[SchemaNode]) -> Discriminators:
    """The discriminators of data that satisfies all of `leaves`."""
    telling = [leaf.schema for leaf in leaves if not leaf.schema.keys() <= _PLAIN]
    if len(telling) != 1 or not telling[0].keys() <= _OBJECT or "object" not in constraints.types(leaves):
        return Discriminators({}, None)
    found = {
        name: _values(schema)
        for name, schema in telling[0].get("properties", {}).items()
        if isinstance(schema, dict) and schema.keys() <= _EXACT
    }
    required = frozenset(name for leaf in leaves for name in constraints.required(leaf.schema))
    return Discriminators({name: values for name, values in found.items() if values.types}, required)


def of_reader(parts: Iterable[SchemaNode]) -> Discriminators:
    """The discriminators of a reader that requires all of `parts`."""
    found: dict[str, PropertyValues] = {}
    required: set[str] = set()
    for part in parts:
        properties = part.schema.get("properties", {})
        for name, schema in properties.items():
            if isinstance(schema, dict) and not any(key in schema for key in REF_KEYWORDS):
                found.setdefault(name, _values(schema))
        # A required property with a default counts as present.
        required.update(
            name for name in constraints.required(part.schema) if "default" not in _object(properties.get(name))
        )
    return Discriminators(found, frozenset(required))


def differ(data: Discriminators, reader: Discriminators) -> bool:
    """Whether the reader certainly rejects some of the data."""
    if data.required is not None and reader.required is not None and reader.required - data.required:
        return True
    theirs = reader.properties
    return any(name in theirs and _rejects(theirs[name], values) for name, values in data.properties.items())


def _object(schema: Any) -> dict[str, Any]:
    return schema if isinstance(schema, dict) else {}


def _rejects(reader: PropertyValues, data: PropertyValues) -> bool:
    if data.types - reader.types:
        return True
    if reader.listed is None:
        return False
    return bool(data.types - _FEW) if data.listed is None else bool(data.listed - reader.listed)


def _values(schema: dict[str, Any]) -> PropertyValues:
    types, listed = constraints.named_types(schema), constraints.listed(schema)
    if listed is None:
        return PropertyValues(types, None)
    possible = [value for value in listed if constraints.type_of(value) in types]
    return PropertyValues(
        frozenset(map(constraints.type_of, possible)), frozenset(map(constraints.canonical, possible))
    )
