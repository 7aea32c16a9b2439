"""Replaces nulls and missing fields by the defaults of their schemas."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from moldau.connect.records import Schema

Filler = Callable[[Any], Any]


def default_filler(schema: Schema, *, optionals: bool) -> Filler | None:
    """A function that fills in defaults, or None if there are none to use.

    `optionals`: whether a null is also replaced where the schema allows it.
    """
    default = schema.default if optionals or not schema.optional else None
    inner = _container_filler(schema, optionals)
    if default is None and inner is None:
        return None
    return lambda value: default if value is None else value if inner is None else inner(value)


def _container_filler(schema: Schema, optionals: bool) -> Filler | None:
    if schema.items is not None and (item := default_filler(schema.items, optionals=optionals)):
        return lambda value: _filled_items(value, item)
    fields = {name: fill for name, each in schema.fields.items() if (fill := default_filler(each, optionals=optionals))}
    if not fields:
        return None

    def filled(value: Any) -> Any:
        if not isinstance(value, dict):
            return value
        return value | {name: each for name, fill in fields.items() if (each := fill(value.get(name))) is not None}

    return filled


def _filled_items(value: Any, fill: Filler) -> Any:
    if isinstance(value, dict):
        return {key: fill(each) for key, each in value.items()}
    return list(map(fill, value)) if isinstance(value, list | tuple) else value
