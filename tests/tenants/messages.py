"""Builds, varies and reads messages from their declarations alone. Knows nothing of the broker's mappings."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from copy import copy
from typing import Any

from msgspec.structs import force_setattr

from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.schema import FieldSpec, schema_of

BY_NAME = {api.name: api for api in APIS.values()}
TEXTUAL = ("string", "bytes", "uuid", "records")
_ABSENT = object()


class UnknownField(AssertionError):
    """A field that could hold a name, and for which the sample has no value."""


def fields_of(cls: type[Any], version: int) -> list[FieldSpec]:
    return [field for field in schema_of(cls).fields if field.versions.covers(version)]


def build(cls: type[Any], version: int, values: Mapping[str, Any], above: tuple[str, ...] = ()) -> Any:
    """A message with one entry in each list.

    The keys of `values` are the ends of paths (`configs__name`), or entity types. The longest match wins.
    """
    given = {}
    for field in fields_of(cls, version):
        path = (*above, field.name)
        item = field.item or field
        keys = [*("__".join(path[at:]) for at in range(len(path))), field.entity or item.entity or ""]
        value = next((values[key] for key in keys if key in values), _ABSENT)
        if value is None and not field.nullable.covers(version):
            continue
        if value is _ABSENT and item.struct is not None:
            value = build(item.struct, version, values, path)
        if value is _ABSENT:
            if item.type in TEXTUAL:
                raise UnknownField(f"{'.'.join(path)} of {cls.__name__} v{version} needs a value in samples.py")
            continue
        given[field.name] = [value] if field.item and value is not None and not isinstance(value, list) else value
    return cls(**given)


def leaves(message: Any) -> Iterator[tuple[str, Any]]:
    """Every plain value that is not null, with the name of its field."""
    for name in message.__struct_fields__:
        value = getattr(message, name)
        for each in value if type(value) is list else (value,):
            if hasattr(each, "__struct_fields__"):
                yield from leaves(each)
            elif each is not None:
                yield name, each


def texts(message: Any) -> list[bytes]:
    """All strings, bytes, ids and record batches."""
    return [
        value.encode() if type(value) is str else bytes(value)
        for _, value in leaves(message)
        if isinstance(value, str | bytes | memoryview)
    ]


def errors(message: Any) -> set[int]:
    return {value for name, value in leaves(message) if name.endswith("error_code") and value}


def places(message: Any, version: int, above: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], FieldSpec]]:
    """The path of every field that this message has, in the first entry of each list."""
    for field in fields_of(type(message), version):
        path = (*above, field.name)
        value = getattr(message, field.name)
        yield path, field
        if (field.item or field).struct is not None and value:
            yield from places(value[0] if field.item else value, version, path)


def replaced(message: Any, path: tuple[str, ...], value: Any) -> Any:
    """A copy with another value at a path of `places`."""
    if len(path) > 1:
        inner = getattr(message, path[0])
        value = [replaced(inner[0], path[1:], value)] if type(inner) is list else replaced(inner, path[1:], value)
    result = copy(message)
    force_setattr(result, path[0], value)
    return result
