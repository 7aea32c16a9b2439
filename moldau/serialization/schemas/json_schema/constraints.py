"""The constraints that a set of JSON Schemas puts on a value: its types, bounds, items and properties.

The nodes have no `$ref` or `allOf` left; the comparison resolves those first.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from typing import Any, Final

from moldau.serialization.schemas.json_schema.documents import SchemaNode
from moldau.serialization.schemas.json_schema.patterns import compiled

# "fraction": a number that is not an integer.
ALL_TYPES: Final = frozenset(("null", "boolean", "integer", "fraction", "string", "array", "object"))
_NUMBERS: Final = frozenset(("integer", "fraction"))
_APPLICATORS: Final = ("$ref", "$dynamicRef", "$recursiveRef", "allOf", "anyOf", "oneOf", "if", "dependentSchemas")
# Marks schemas whose references and `allOf` were taken out.
APPLIED: Final = "$applied"
# The keywords for the minimum and maximum size of each type.
SIZES: Final = {
    "string": ("minLength", "maxLength"),
    "array": ("minItems", "maxItems"),
    "object": ("minProperties", "maxProperties"),
}


def canonical(value: Any) -> str:
    """Equal for values that JSON Schema calls equal: 1 and 1.0 are, 1 and true are not."""
    return json.dumps(_plain(value), sort_keys=True)


def _plain(value: Any) -> Any:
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
    """The types that "type" allows."""
    named = schema.get("type", [])
    names = {named} if isinstance(named, str) else set(named)
    if "number" in names:
        names |= _NUMBERS
    return ALL_TYPES.intersection(names) if "type" in schema else ALL_TYPES


def listed(schema: dict[str, Any]) -> list[Any] | None:
    """The values of "const" or "enum"; None where any value may come."""
    if "const" in schema:
        return [schema["const"]]
    values = schema.get("enum")
    return values if isinstance(values, list) else None


def values(nodes: Iterable[SchemaNode]) -> list[Any] | None:
    """All possible values, if "const" or "enum" lists them."""
    found: dict[str, Any] | None = None
    for node in nodes:
        ours = listed(node.schema)
        if ours is not None:
            by_text = {canonical(value): value for value in ours}
            found = by_text if found is None else {text: found[text] for text in found if text in by_text}
    if found is None:
        return None
    allowed = frozenset.intersection(*(named_types(node.schema) for node in nodes))
    return [value for value in found.values() if type_of(value) in allowed]


def types(nodes: Sequence[SchemaNode]) -> frozenset[str]:
    finite = values(nodes)
    if finite is not None:
        return frozenset(map(type_of, finite))
    return ALL_TYPES.intersection(*(named_types(node.schema) for node in nodes))


def lower(schema: dict[str, Any]) -> tuple[float, bool] | None:
    """The minimum, and whether it is itself excluded. Draft 4 says that with a boolean."""
    return _bound(schema, "minimum", "exclusiveMinimum", max)


def upper(schema: dict[str, Any]) -> tuple[float, bool] | None:
    return _bound(schema, "maximum", "exclusiveMaximum", min)


def _bound(schema: dict[str, Any], inclusive: str, exclusive: str, stricter: Any) -> tuple[float, bool] | None:
    limit, beyond = schema.get(inclusive), schema.get(exclusive)
    if beyond is None or isinstance(beyond, bool):
        return None if limit is None else (limit, bool(beyond))
    if limit is None or stricter(limit, beyond) == beyond:
        return beyond, True
    return limit, False


# Members of arrays and objects.


def items(schema: dict[str, Any]) -> tuple[list[Any], Any]:
    """The schemas of the first items, one each, and the schema of all others."""
    if "prefixItems" in schema:
        return schema["prefixItems"], schema.get("items", True)
    every = schema.get("items", True)
    if isinstance(every, list):
        return every, schema.get("additionalItems", True)
    return [], every


def item(nodes: Iterable[SchemaNode], index: int | None) -> list[SchemaNode]:
    """What holds for one item; for None, for all after the described ones."""
    found = []
    for node in nodes:
        first, others = items(node.schema)
        if not node.ref_hides_siblings and has_plain_tail(node.schema):  # older drafts ignore the keyword
            others = node.schema["unevaluatedItems"]
        found.append(node.at(first[index] if index is not None and index < len(first) else others))
    return found


def has_plain_tail(schema: dict[str, Any]) -> bool:
    """Whether "unevaluatedItems" describes exactly the items after the listed ones."""
    rest = "additionalItems" if isinstance(schema.get("items"), list) else "items"
    return "unevaluatedItems" in schema and not (rest in schema or "contains" in schema or has_applicators(schema))


def required(schema: dict[str, Any]) -> list[str]:
    """Draft 3 has a boolean there."""
    names = schema.get("required")
    return names if isinstance(names, list) else []


def additional(schema: dict[str, Any]) -> Any:
    """The schema of properties that nothing else describes: `false` closes the content model."""
    if "additionalProperties" in schema:
        return schema["additionalProperties"]
    return True if has_applicators(schema) else schema.get("unevaluatedProperties", True)


def has_applicators(schema: dict[str, Any]) -> bool:
    """Whether other schemas beside this one may describe properties, so that those count as evaluated."""
    return APPLIED in schema or any(key in schema for key in _APPLICATORS)


def matching(schema: dict[str, Any], name: str) -> tuple[list[Any], bool]:
    """The schemas whose patterns match a property's name, and whether a pattern could not be understood."""
    found, unsure = [], False
    for source, inner in schema.get("patternProperties", {}).items():
        pattern = compiled(source)
        if pattern is None:
            unsure = True
        elif pattern.search(name):
            found.append(inner)
    return found, unsure


def written_member(nodes: Iterable[SchemaNode], name: str) -> list[SchemaNode]:
    """What is sure to hold for a property in data that these schemas describe."""
    found = []
    for node in nodes:
        inner, unsure = matching(node.schema, name)
        if name in node.schema.get("properties", {}):
            inner.append(node.schema["properties"][name])
        elif not inner and not unsure:
            inner.append(additional(node.schema))
        found += [node.at(schema) for schema in inner]
    return found


def read_member(node: SchemaNode, name: str) -> list[SchemaNode]:
    """All schemas of a reader that may apply to a property."""
    inner, unsure = matching(node.schema, name)
    if unsure:
        inner += node.schema["patternProperties"].values()
    if name in node.schema.get("properties", {}):
        inner.append(node.schema["properties"][name])
    elif not inner or unsure:
        inner.append(additional(node.schema))
    return [node.at(schema) for schema in inner]
