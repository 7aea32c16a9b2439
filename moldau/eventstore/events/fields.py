"""The fields of structs, dataclasses, pydantic models and named tuples, described alike. It never imports pydantic."""

from __future__ import annotations

import dataclasses
import functools
import typing
from collections.abc import Mapping
from datetime import datetime
from typing import Any, NamedTuple

import msgspec


class Field(NamedTuple):
    """`key` leads to the field in its object's JSON: a name, an index, or None if it is the whole value."""

    name: str
    key: str | int | None
    annotation: Any


def is_pydantic(kind: Any) -> bool:
    return isinstance(kind, type) and hasattr(kind, "__pydantic_validator__")


@functools.lru_cache(maxsize=4096)
def fields_of(kind: Any) -> tuple[Field, ...] | None:
    """None for a class that has no declared fields. Raises NameError if an annotation cannot be resolved."""
    if issubclass(kind, msgspec.Struct):
        config, declared = kind.__struct_config__, msgspec.structs.fields(kind)
        first = int(config.tag is not None)
        return tuple(
            Field(each.name, at if config.array_like else each.encode_name, each.type)
            for at, each in enumerate(declared, first)
        )
    if is_pydantic(kind):
        whole = getattr(kind, "__pydantic_root_model__", False)
        infos = kind.__pydantic_fields__.items()
        return tuple(Field(name, None if whole else name, info.rebuild_annotation()) for name, info in infos)
    positional = issubclass(kind, tuple) and hasattr(kind, "_fields")
    if positional:
        names = list(kind._fields)
    elif dataclasses.is_dataclass(kind):
        names = [each.name for each in dataclasses.fields(kind)]
    elif hasattr(kind, "__attrs_attrs__"):
        names = [each.name for each in kind.__attrs_attrs__]
    else:
        return None
    hints = typing.get_type_hints(kind, include_extras=True)
    return tuple(Field(name, at if positional else name, hints.get(name, Any)) for at, name in enumerate(names))


def difference(given: Any, read: Any, path: str = "$") -> str | None:
    """The path of the first value that differs, without keys of mappings. Also for classes without `__eq__`."""
    if given == read:
        return None
    if type(given) is not type(read):
        return path
    if isinstance(given, datetime):  # in an hour that a change of clocks repeats or skips, `==` is always false
        same = given.utcoffset() == read.utcoffset() and given.replace(tzinfo=None) == read.replace(tzinfo=None)
        return None if same else path
    fields = fields_of(given.__class__)
    if fields is not None:
        names = [*(field.name for field in fields), "__pydantic_extra__", "__pydantic_private__"]
        pairs = [(getattr(given, name, None), getattr(read, name, None), f"{path}.{name}") for name in names]
    elif isinstance(given, Mapping) and given.keys() == read.keys():
        pairs = [(value, read[key], f"{path}[...]") for key, value in given.items()]
    elif isinstance(given, list | tuple) and len(given) == len(read):
        pairs = [(value, read[at], f"{path}[{at}]") for at, value in enumerate(given)]
    else:
        return path
    return next(filter(None, (difference(*pair) for pair in pairs)), None)
