"""Makes sure that the default values of dataclass fields are written to outputs.

When msgspec decodes a dataclass without slots, it does not set missing fields on the instance. It then omits these
fields when it encodes the instance. This module fills in the defaults on a copy of the value.

This is done only for outputs. The encoding of stored values must not change, because a retraction is matched to its
record by comparing bytes.
"""

from __future__ import annotations

import copy
import dataclasses
import typing
from collections.abc import Callable
from typing import Any

import msgspec

from moldau.streams.dsl.values.value_classes import fields_of_class, is_model

_UNSET = msgspec.UNSET
_SCALARS = frozenset({int, float, str, bytes, bool, type(None)})


def writing_defaults(kind: Any, encode: Callable[[Any], bytes]) -> Callable[[Any], bytes]:
    """Wrap `encode` so that it also writes dataclass defaults. Return it unchanged if `kind` does not need that."""
    return (lambda value: encode(_completed(value))) if _has_class_defaults(kind, set()) else encode


def _has_class_defaults(kind: Any, seen: set[type]) -> bool:
    """Return whether a type contains, at any depth, a dataclass that has defaults and no slots."""
    if not isinstance(kind, type):
        return any(_has_class_defaults(argument, seen) for argument in typing.get_args(kind))
    if kind in seen or is_model(kind):
        return False
    seen.add(kind)
    fields = dataclasses.fields(kind) if dataclasses.is_dataclass(kind) and "__slots__" not in vars(kind) else ()
    return any(field.default is not dataclasses.MISSING for field in fields) or any(
        _has_class_defaults(field.type, seen) for field in fields_of_class(kind) or ()
    )


def _completed(value: Any) -> Any:
    """Return a copy of a value in which each dataclass is a dict of all its fields, including defaults."""
    if type(value) in _SCALARS:
        return value
    if isinstance(value, list | tuple | set | frozenset):
        return list(map(_completed, value))
    if isinstance(value, dict):
        return {key: _completed(item) for key, item in value.items()}
    if isinstance(value, msgspec.Struct):
        value = copy.copy(value)
        for name in value.__struct_fields__:
            msgspec.structs.force_setattr(value, name, _completed(getattr(value, name)))
    elif dataclasses.is_dataclass(value):
        names = (field.name for field in dataclasses.fields(value))
        return {name: _completed(item) for name in names if (item := getattr(value, name, _UNSET)) is not _UNSET}
    return value
