"""Finds the properties that tell the branches of a JSON Schema union apart.

Such a property is called a *discriminator*. Either only one branch requires it, or the branches allow different types
or values for it. A typical example is "type": {"const": "paid"}. Discriminators rule out most branches quickly. Fully
comparing every pair of branches would be too slow.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from moldau.serialization.schemas.json_schema import constraints
from moldau.serialization.schemas.json_schema.documents import REF_KEYWORDS, SchemaNode
from moldau.serialization.schemas.json_schema.equivalence import ANNOTATIONS

_FEW: Final = frozenset(("null", "boolean"))  # These types have so few values that an `enum` may list all of them.
_PLAIN: Final = ANNOTATIONS | {"type", "required", constraints.APPLIED}
_OBJECT: Final = _PLAIN | {"properties", "additionalProperties"}
_EXACT: Final = ANNOTATIONS | {"type", "const", "enum"}


class PropertyValues(NamedTuple):
    """The types that a property allows, and the canonical texts of its `enum` or `const` values, if any."""

    types: frozenset[str]
    listed: frozenset[str] | None


class Discriminators(NamedTuple):
    """The property constraints that tell one branch of a union from the others.

    For a writer's schema, `properties` is exact. For a reader's schema, it is an upper bound: the reader may reject
    some of the values too. `required` is None if the required properties are unknown.
    """

    properties: Mapping[str, PropertyValues]
    required: frozenset[str] | None


def of_writer(leaves: Sequence[SchemaNode]) -> Discriminators:
    """Return which properties a writer's objects always have, and which values each property can have.

    The writer's data satisfies every schema in `leaves`. If these schemas are too complex to summarize exactly, the
    result has no constraints.
    """
    telling = [leaf.schema for leaf in leaves if not leaf.schema.keys() <= _PLAIN]
    if len(telling) != 1 or not telling[0].keys() <= _OBJECT or "object" not in constraints.types(leaves):
        return Discriminators({}, None)
    properties = {
        name: _values(schema)
        for name, schema in telling[0].get("properties", {}).items()
        if isinstance(schema, dict) and schema.keys() <= _EXACT
    }
    required = frozenset(name for leaf in leaves for name in constraints.required(leaf.schema))
    return Discriminators({name: values for name, values in properties.items() if values.types}, required)


def of_reader(parts: Iterable[SchemaNode]) -> Discriminators:
    """Return which properties a reader requires, and which values it allows for each property.

    The reader accepts only data that satisfies every schema in `parts`.
    """
    allowed: dict[str, PropertyValues] = {}
    required: set[str] = set()
    for part in parts:
        properties = part.schema.get("properties", {})
        for name, schema in properties.items():
            if isinstance(schema, dict) and not any(key in schema for key in REF_KEYWORDS):
                allowed.setdefault(name, _values(schema))
        # Do not treat a property as required if it has a default, because the default replaces a missing value.
        required.update(
            name for name in constraints.required(part.schema) if "default" not in _object(properties.get(name))
        )
    return Discriminators(allowed, frozenset(required))


def differ(data: Discriminators, reader: Discriminators) -> bool:
    """Return whether the discriminators alone prove that the reader rejects some of the data."""
    if data.required is not None and reader.required is not None and reader.required - data.required:
        return True
    theirs = reader.properties
    return any(name in theirs and _rejects(theirs[name], values) for name, values in data.properties.items())


def _object(schema: Any) -> dict[str, Any]:
    return schema if isinstance(schema, dict) else {}


def _rejects(reader: PropertyValues, data: PropertyValues) -> bool:
    """Return whether the reader certainly rejects some value that the data may have in a property."""
    if data.types - reader.types:
        return True
    if reader.listed is None:
        return False
    return bool(data.types - _FEW) if data.listed is None else bool(data.listed - reader.listed)


def _values(schema: dict[str, Any]) -> PropertyValues:
    """Return a property's allowed JSON types and values. The values are known only if the schema enumerates them."""
    types = constraints.named_types(schema)
    listed = constraints.listed(schema)
    if listed is None:
        return PropertyValues(types, None)
    possible = [value for value in listed if constraints.type_of(value) in types]
    return PropertyValues(
        frozenset(map(constraints.type_of, possible)), frozenset(map(constraints.canonical, possible))
    )
