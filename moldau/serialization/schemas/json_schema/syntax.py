"""Checks the syntax of a JSON Schema: every keyword must have a valid value.

The drafts' meta-schemas check the same, but take a minute for a large schema.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from moldau.serialization.schemas.errors import SchemaError, excerpt

TYPES: Final = ("null", "boolean", "integer", "number", "string", "array", "object")

_SCHEMA: Final = frozenset(
    ("items", "additionalItems", "contains", "additionalProperties", "propertyNames", "not", "if", "then", "else")
) | {"unevaluatedItems", "unevaluatedProperties", "contentSchema"}
_SCHEMAS: Final = frozenset(("allOf", "anyOf", "oneOf", "prefixItems"))
_SCHEMAS_BY_NAME: Final = frozenset(("properties", "patternProperties", "$defs", "definitions", "dependentSchemas"))
_SIZES: Final = frozenset(("maxLength", "minLength", "maxItems", "minItems", "maxProperties", "minProperties"))
_STRINGS: Final = frozenset(("pattern", "format", "$ref", "$dynamicRef", "$recursiveRef", "$id", "$schema", "$anchor"))

Part = tuple[Any, str]  # a schema and its path


def check(schema: Any) -> None:
    """SchemaError with the place of the first mistake."""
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
    """Check one keyword; the schemas inside it."""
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
    else:
        _check_value(key, value, path)


def _check_value(key: str, value: Any, path: str) -> None:
    number = isinstance(value, int | float) and not isinstance(value, bool)
    if key in _SIZES:
        if not number or value < 0 or value != int(value):
            raise _invalid(path, "a whole number from 0", value)
    elif key in _STRINGS:
        if not isinstance(value, str):
            raise _invalid(path, "a string", value)
    elif key in ("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum"):
        # Draft 4 says with a boolean whether the bound itself is excluded.
        if not number and not (isinstance(value, bool) and key.startswith("exclusive")):
            raise _invalid(path, "a number", value)
    elif key == "multipleOf":
        if not number or value <= 0:
            raise _invalid(path, "a number above 0", value)
    elif key == "type":
        names = value if isinstance(value, list) else [value]
        if not names or not _is_strings(names) or not set(names).issubset(TYPES):
            raise _invalid(path, f"one or some of {', '.join(TYPES)}", value)
    elif key == "required":
        if not _is_strings(value):
            raise _invalid(path, "a list of names, beside the properties", value)
    elif key == "enum":
        if not isinstance(value, list):
            raise _invalid(path, "a list of values", value)
    elif key == "uniqueItems" and not isinstance(value, bool):
        raise _invalid(path, "true or false", value)


def _is_strings(value: Any) -> bool:
    return isinstance(value, list) and all(isinstance(item, str) for item in value)
