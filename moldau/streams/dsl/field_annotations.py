"""The Python types of a value's fields, for steps that pass fields on unchanged."""

from __future__ import annotations

import types
import typing
from typing import Any

import msgspec

from moldau.streams.dsl.schema import ValueType

_PLAIN = (int, float, str, bool, bytes)


def annotation_of(value: ValueType, field: str) -> Any:
    """The type of a field, without `| None`."""
    if not value.is_struct:
        return value.type
    return without_none(next(each.type for each in msgspec.structs.fields(value.type) if each.name == field))


def without_none(annotation: Any) -> Any:
    if typing.get_origin(annotation) not in (typing.Union, types.UnionType):
        return annotation
    return typing.Union[tuple(each for each in typing.get_args(annotation) if each is not type(None))]  # noqa: UP007


def is_plain(annotation: Any) -> bool:
    """Whether a column holds such values without any conversion."""
    return annotation in _PLAIN


def has_plain_fields(value: ValueType) -> bool:
    """Whether values can be rebuilt from their columns."""
    if is_plain(value.type):
        return True
    is_struct = isinstance(value.type, type) and issubclass(value.type, msgspec.Struct)
    return (
        is_struct
        and not hasattr(value.type, "__post_init__")
        and all(is_plain(without_none(each.type)) for each in msgspec.structs.fields(value.type))
    )
