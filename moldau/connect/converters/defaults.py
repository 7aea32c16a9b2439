"""Replaces nulls and missing fields by the defaults of their schemas."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from moldau.connect.records import Schema

Filler = Callable[[Any], Any]


def default_filler(schema: Schema, *, optionals: bool) -> Filler | None:
    """A function that fills in defaults, or None if there are none to use.

    `optionals`: whether a null is also replaced where the schema allows it.
    """
    return _filler(schema, optionals, {})


def _filler(schema: Schema, optionals: bool, structs: dict[int, Filler | None]) -> Filler | None:
    """`structs` is by the id of their fields: following each use of a shared type could take exponential time."""
    default = schema.default if optionals or not schema.optional else None
    inner: Filler | None = None
    if schema.items is not None and (item := _filler(schema.items, optionals, structs)):
        inner = partial(_filled_items, fill=item)
    elif schema.fields:
        if id(schema.fields) not in structs:
            fields = {name: fill for name, each in schema.fields.items() if (fill := _filler(each, optionals, structs))}
            structs[id(schema.fields)] = partial(_filled_fields, fields=fields) if fields else None
        inner = structs[id(schema.fields)]
    if default is None and inner is None:
        return None
    return lambda value: default if value is None else value if inner is None else inner(value)


def _filled_fields(value: Any, fields: dict[str, Filler]) -> Any:
    if not isinstance(value, dict):
        return value
    return value | {name: each for name, fill in fields.items() if (each := fill(value.get(name))) is not None}


def _filled_items(value: Any, fill: Filler) -> Any:
    if isinstance(value, dict):
        return {key: fill(each) for key, each in value.items()}
    return list(map(fill, value)) if isinstance(value, list | tuple) else value
