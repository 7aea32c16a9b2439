"""Finds and replaces values that a format cannot hold, such as a null list in Protobuf.

The record gets the nearest value that its format has, and the header `moldau.values` keeps the original. The header is
a JSON list of paths and values, written as JsonConverter writes them: `[[["value", "after", "tags"], ["a", null]]]`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from moldau.connect.converters.base import FormatLimit
from moldau.connect.converters.bit_strings import Path
from moldau.connect.records import Schema

Place = tuple[Path, Schema]


def places_at_risk(schema: Schema, limits: FormatLimit, path: Path = ()) -> Iterator[Place]:
    """Yield the fields whose values may exceed the limits of a format."""
    if schema.type == "struct":
        for name, field in schema.fields.items():
            yield from places_at_risk(field, limits, (*path, name))
    elif (FormatLimit.NULLS_IN_COLLECTIONS in limits and schema.items is not None) or (
        FormatLimit.NAN in limits and _is_nullable_float(schema.items or schema)
    ):
        yield path, schema


def _is_nullable_float(schema: Schema) -> bool:
    return schema.optional and schema.type in ("float", "double")


def nearest(value: Any, schema: Schema, limits: FormatLimit) -> Any:
    """Return the closest value that a format with these limits can hold.

    `schema` is the schema of a field that `places_at_risk` has listed. If the format can hold `value` exactly, `value`
    itself is returned.
    """
    if schema.items is None:
        return None if type(value) is float and not math.isfinite(value) else value
    drops_nulls = FormatLimit.NULLS_IN_COLLECTIONS in limits
    if value is None:
        if not drops_nulls:
            return None
        return [] if schema.type == "array" else {}
    if type(value) is dict:
        has_nulls = drops_nulls and None in value.values()
        return {key: item for key, item in value.items() if item is not None} if has_nulls else value
    if type(value) is not list:
        return value
    items = value
    if FormatLimit.NAN in limits and _is_nullable_float(schema.items):
        finite = [nearest(item, schema.items, limits) for item in items]
        items = items if finite.count(None) == items.count(None) else finite
    return [item for item in items if item is not None] if drops_nulls and None in items else items


def with_replaced(data: Any, path: Sequence[str | int], replace: Callable[[Any], Any]) -> Any:
    """Return `data` with `replace` applied to the value at `path`, copying the containers that change.

    If a container on the path is null, `data` is returned as it is. Raise LookupError or TypeError if the path does not
    exist.
    """
    if not path:
        return replace(data)
    if data is None:
        return None
    inner = data[path[0]]
    if (new := with_replaced(inner, path[1:], replace)) is inner:
        return data
    copy = data.copy()
    copy[path[0]] = new
    return copy
