"""Replaces nulls and missing fields by the defaults of their schemas."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from moldau.connect.records import Schema

Filler = Callable[[Any], Any]


def default_filler(schema: Schema, *, optionals: bool) -> Filler | None:
    """Return a function that replaces nulls by the schema's defaults, or None if no default applies.

    With `optionals`, nulls in optional fields are replaced too.
    """
    return _filler(schema, optionals, {})


def _filler(schema: Schema, optionals: bool, structs: dict[int, Filler | None]) -> Filler | None:
    """Recursively build the function that fills in a schema's defaults, or return None if none applies.

    `structs` caches the results by the id of a struct's fields. Without it, shared types could take exponential time.
    """
    default = schema.default if optionals or not schema.optional else None
    inner: Filler | None = None
    if schema.items is not None and (item := _filler(schema.items, optionals, structs)):
        inner = partial(_filled_items, fill=item)
    elif schema.fields:
        if id(schema.fields) not in structs:
            fields = {
                name: fill for name, field in schema.fields.items() if (fill := _filler(field, optionals, structs))
            }
            structs[id(schema.fields)] = partial(_filled_fields, fields=fields) if fields else None
        inner = structs[id(schema.fields)]
    if default is None and inner is None:
        return None
    if inner is None:
        return lambda value: default if value is None else value
    return lambda value: default if value is None else inner(value)


def _filled_fields(value: Any, fields: dict[str, Filler]) -> Any:
    """Return a struct with the schema's defaults filled in for its null or missing fields."""
    if not isinstance(value, dict):
        return value
    return value | {name: filled for name, fill in fields.items() if (filled := fill(value.get(name))) is not None}


def _filled_items(value: Any, fill: Filler) -> Any:
    """Return a map or list with the schema's defaults filled into its items."""
    if isinstance(value, dict):
        return {key: fill(item) for key, item in value.items()}
    return list(map(fill, value)) if isinstance(value, list | tuple) else value
