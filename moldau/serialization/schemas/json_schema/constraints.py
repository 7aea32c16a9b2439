"""Derives the constraints that JSON Schemas put on a value: its types, bounds, items and properties.

The schemas must not contain `$ref` or `allOf`. The caller resolves these keywords first.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from typing import Any, Final

from moldau.serialization.schemas.json_schema.documents import SchemaNode
from moldau.serialization.schemas.json_schema.patterns import compiled

# JSON's type "number" is split into "integer" and "fraction", which is any other number.
ALL_TYPES: Final = frozenset(("null", "boolean", "integer", "fraction", "string", "array", "object"))
_NUMBERS: Final = frozenset(("integer", "fraction"))
_APPLICATORS: Final = ("$ref", "$dynamicRef", "$recursiveRef", "allOf", "anyOf", "oneOf", "if", "dependentSchemas")
# The comparison makes copies of schemas without `$ref`, `allOf` or an alternative. This internal keyword marks such a
# copy, to show that the original also applied other schemas.
APPLIED: Final = "$applied"
# The keywords for the minimum and maximum size of each type.
SIZES: Final = {
    "string": ("minLength", "maxLength"),
    "array": ("minItems", "maxItems"),
    "object": ("minProperties", "maxProperties"),
}


def canonical(value: Any) -> str:
    """Return a text for comparing values as JSON Schema does: 1 equals 1.0, but not true."""
    return json.dumps(_plain(value), sort_keys=True)


def _plain(value: Any) -> Any:
    """Replace whole floats in a JSON value with integers, so that 1.0 and 1 have the same form."""
    if isinstance(value, float) and value.is_integer():
        return int(value)
    if isinstance(value, list):
        return [_plain(item) for item in value]
    return {key: _plain(item) for key, item in value.items()} if isinstance(value, dict) else value


def type_of(value: Any) -> str:
    match value:
        case None:
            return "null"
        case bool():
            return "boolean"
        case int():
            return "integer"
        case float():
            return "integer" if value.is_integer() else "fraction"
        case str():
            return "string"
        case list():
            return "array"
    return "object"


def named_types(schema: dict[str, Any]) -> frozenset[str]:
    """Return the types that a schema's "type" keyword allows."""
    named = schema.get("type", [])
    names = {named} if isinstance(named, str) else set(named)
    if "number" in names:
        names |= _NUMBERS
    return ALL_TYPES.intersection(names) if "type" in schema else ALL_TYPES


def listed(schema: dict[str, Any]) -> list[Any] | None:
    """Return the values of a schema's "const" or "enum", or None if it has neither."""
    if "const" in schema:
        return [schema["const"]]
    values = schema.get("enum")
    return values if isinstance(values, list) else None


def values(nodes: Iterable[SchemaNode]) -> list[Any] | None:
    """Return the values allowed by all these schemas. Return None if no schema has a "const" or "enum" keyword."""
    common: dict[str, Any] | None = None
    for node in nodes:
        ours = listed(node.schema)
        if ours is not None:
            by_text = {canonical(value): value for value in ours}
            common = by_text if common is None else {text: common[text] for text in common if text in by_text}
    if common is None:
        return None
    allowed = frozenset.intersection(*(named_types(node.schema) for node in nodes))
    return [value for value in common.values() if type_of(value) in allowed]


def types(nodes: Sequence[SchemaNode]) -> frozenset[str]:
    """Return the JSON types that all these schemas allow."""
    finite = values(nodes)
    if finite is not None:
        return frozenset(map(type_of, finite))
    return ALL_TYPES.intersection(*(named_types(node.schema) for node in nodes))


def lower(schema: dict[str, Any]) -> tuple[float, bool] | None:
    """Return a schema's minimum and whether it is exclusive, or None if it has no minimum."""
    return _bound(schema, "minimum", "exclusiveMinimum", max)


def upper(schema: dict[str, Any]) -> tuple[float, bool] | None:
    """Return a schema's maximum and whether it is exclusive, or None if it has no maximum."""
    return _bound(schema, "maximum", "exclusiveMaximum", min)


def _bound(schema: dict[str, Any], inclusive: str, exclusive: str, stricter: Any) -> tuple[float, bool] | None:
    """Return the stricter of a schema's inclusive and exclusive bound, as (limit, is exclusive), or None.

    In draft 4, the exclusive keyword is a boolean that makes the other keyword's limit exclusive.
    """
    limit = schema.get(inclusive)
    beyond = schema.get(exclusive)
    if beyond is None or isinstance(beyond, bool):
        return None if limit is None else (limit, bool(beyond))
    if limit is None or stricter(limit, beyond) == beyond:
        return beyond, True
    return limit, False


# Members of arrays and objects.


def items(schema: dict[str, Any]) -> tuple[list[Any], Any]:
    """Return the schemas of an array's leading items, and the schema of all further items."""
    if "prefixItems" in schema:
        return schema["prefixItems"], schema.get("items", True)
    every = schema.get("items", True)
    if isinstance(every, list):
        return every, schema.get("additionalItems", True)
    return [], every


def item(nodes: Iterable[SchemaNode], index: int | None) -> list[SchemaNode]:
    """Return the schemas for the array item at `index`.

    If `index` is None, return the schemas for the items that follow the positional items. Positional items are declared
    in `prefixItems`, or as a list in `items`.
    """
    schemas = []
    for node in nodes:
        first, others = items(node.schema)
        if not node.ref_hides_siblings and has_plain_tail(node.schema):  # Drafts up to 7 ignore unevaluatedItems.
            others = node.schema["unevaluatedItems"]
        schemas.append(node.at(first[index] if index is not None and index < len(first) else others))
    return schemas


def has_plain_tail(schema: dict[str, Any]) -> bool:
    """Return whether "unevaluatedItems" simply applies to all items after the leading items.

    This is the case if no other keyword of the schema can evaluate these items.
    """
    rest = "additionalItems" if isinstance(schema.get("items"), list) else "items"
    return "unevaluatedItems" in schema and not (rest in schema or "contains" in schema or has_applicators(schema))


def required(schema: dict[str, Any]) -> list[str]:
    """Return the names of the required properties. A boolean `required`, as in draft 3, is ignored."""
    names = schema.get("required")
    return names if isinstance(names, list) else []


def additional(schema: dict[str, Any]) -> Any:
    """Return the schema for undeclared properties, which is False if they are forbidden."""
    if "additionalProperties" in schema:
        return schema["additionalProperties"]
    return True if has_applicators(schema) else schema.get("unevaluatedProperties", True)


def has_applicators(schema: dict[str, Any]) -> bool:
    """Return whether a schema applies other schemas to the same value, for example by `$ref` or `allOf`."""
    return APPLIED in schema or any(key in schema for key in _APPLICATORS)


def matching(schema: dict[str, Any], name: str) -> tuple[list[Any], bool]:
    """Return the `patternProperties` schemas that match `name`, and whether any pattern could not be evaluated."""
    schemas = []
    unsure = False
    for source, inner in schema.get("patternProperties", {}).items():
        pattern = compiled(source)
        if pattern is None:
            unsure = True
        elif pattern.search(name):
            schemas.append(inner)
    return schemas, unsure


def written_member(nodes: Iterable[SchemaNode], name: str) -> list[SchemaNode]:
    """Return the writer's schemas that certainly apply to the property `name`."""
    members = []
    for node in nodes:
        inner, unsure = matching(node.schema, name)
        if name in node.schema.get("properties", {}):
            inner.append(node.schema["properties"][name])
        elif not inner and not unsure:
            inner.append(additional(node.schema))
        members += [node.at(schema) for schema in inner]
    return members


def read_member(node: SchemaNode, name: str) -> list[SchemaNode]:
    """Return all of the reader's schemas that may apply to the property `name`."""
    inner, unsure = matching(node.schema, name)
    if unsure:
        inner += node.schema["patternProperties"].values()
    if name in node.schema.get("properties", {}):
        inner.append(node.schema["properties"][name])
    elif not inner or unsure:
        inner.append(additional(node.schema))
    return [node.at(schema) for schema in inner]
