"""Checks the syntax of a JSON Schema: every keyword must have a valid value.

Validating against the draft's meta-schema would do the same, but takes a minute for a large schema.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

from moldau.serialization.schemas.errors import SchemaError, excerpt

TYPES: Final = ("null", "boolean", "integer", "number", "string", "array", "object")

_SCHEMA: Final = frozenset(
    ("items", "additionalItems", "contains", "additionalProperties", "propertyNames", "not", "if", "then", "else")
) | {"unevaluatedItems", "unevaluatedProperties", "contentSchema"}
_SCHEMAS: Final = frozenset(("allOf", "anyOf", "oneOf", "prefixItems"))
_SCHEMAS_BY_NAME: Final = frozenset(("properties", "patternProperties", "$defs", "definitions", "dependentSchemas"))
_SIZES: Final = ("maxLength", "minLength", "maxItems", "minItems", "maxProperties", "minProperties")
_STRINGS: Final = ("pattern", "format", "$ref", "$dynamicRef", "$recursiveRef", "$id", "$schema", "$anchor")

Part = tuple[Any, str]  # a schema and its path


def check(schema: Any) -> None:
    """Validate the syntax of a JSON Schema. Raise SchemaError with the place of the first mistake."""
    waiting: list[Part] = [(schema, "#")]
    while waiting:
        part, path = waiting.pop()
        if isinstance(part, bool):
            continue
        if not isinstance(part, dict):
            raise _invalid(path, "a schema (an object, true or false)", part)
        for key, value in part.items():
            waiting += _inner(key, value, f"{path}/{excerpt(key)}")


def _invalid(path: str, wanted: str, value: Any) -> SchemaError:
    return SchemaError(f"invalid JSON Schema: {excerpt(path, 300)} must be {wanted}, not {excerpt(value)}")


def _inner(key: str, value: Any, path: str) -> Iterator[Part]:
    """Validate the value of one keyword, and yield its subschemas with their paths."""
    if key in _SCHEMAS or (key == "items" and isinstance(value, list)):
        if not isinstance(value, list) or (not value and key != "items"):
            raise _invalid(path, "a list of schemas", value)
        yield from ((inner, f"{path}/{index}") for index, inner in enumerate(value))
    elif key in _SCHEMA:
        yield value, path
    elif key in _SCHEMAS_BY_NAME or key in ("dependencies", "dependentRequired"):
        if not isinstance(value, dict):
            raise _invalid(path, "an object", value)
        for name, inner in value.items():
            place = f"{path}/{excerpt(name)}"
            if key in _SCHEMAS_BY_NAME or (key == "dependencies" and not isinstance(inner, list)):
                yield inner, place
            elif not _is_strings(inner):
                raise _invalid(place, "a list of names", inner)
    elif key in _VALUES:
        wanted, is_valid = _VALUES[key]
        if not is_valid(value):
            raise _invalid(path, wanted, value)


def _is_strings(value: Any) -> bool:
    return isinstance(value, list) and all(isinstance(item, str) for item in value)


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


def _names_types(value: Any) -> bool:
    names = value if isinstance(value, list) else [value]
    return bool(names) and all(name in TYPES for name in names)


# For each keyword that contains no subschema: a description of its valid values, and a function that checks a value.
_VALUES: Final[dict[str, tuple[str, Callable[[Any], bool]]]] = {
    **dict.fromkeys(_SIZES, ("an integer, 0 or more", lambda size: _is_number(size) and 0 <= size == int(size))),
    **dict.fromkeys(_STRINGS, ("a string", lambda value: isinstance(value, str))),
    **dict.fromkeys(("minimum", "maximum"), ("a number", _is_number)),
    # Booleans are accepted too, because draft 4 uses them for these keywords.
    **dict.fromkeys(
        ("exclusiveMinimum", "exclusiveMaximum"), ("a number", lambda value: isinstance(value, int | float))
    ),
    "multipleOf": ("a number above 0", lambda value: _is_number(value) and value > 0),
    "type": (f"one or more of {', '.join(TYPES)}", _names_types),
    "required": ("a list of names, at the same level as `properties`", _is_strings),
    "enum": ("a list of values", lambda value: isinstance(value, list)),
    "uniqueItems": ("true or false", lambda value: isinstance(value, bool)),
}
