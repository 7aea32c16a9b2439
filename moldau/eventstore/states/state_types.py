"""The fingerprint of a state's type. It changes with the type's structure, and is the same in every process."""

from __future__ import annotations

import hashlib
from enum import Enum
from typing import Any

import msgspec
from msgspec import inspect as types


def is_model(kind: object) -> bool:
    """Whether a type is a pydantic model, without importing pydantic."""
    return isinstance(kind, type) and hasattr(kind, "model_validate_json") and hasattr(kind, "model_json_schema")


def fingerprint(kind: Any) -> str:
    """Covers names, types and defaults of fields, tags and enum members, at any depth. Raises TypeError."""
    classes: dict[int, str] = {}
    root = _describe(types.type_info(kind), classes)
    return hashlib.sha256("\n".join([root, *sorted(classes.values())]).encode()).hexdigest()


def _describe(info: Any, classes: dict[int, str]) -> str:
    """Classes are referred to by name and described once, in `classes`: they may be recursive."""
    if isinstance(info, types.UnionType):
        return "|".join(sorted(_describe(each, classes) for each in info.types))
    if isinstance(info, tuple):
        return ",".join(_describe(each, classes) for each in info)
    if not isinstance(info, types.Type | types.Field):
        return _constant(info)
    if not hasattr(info, "cls"):
        return _attributes(info, classes)
    if id(info) not in classes:
        classes[id(info)] = ""
        classes[id(info)] = _attributes(info, classes) + _class_details(info)
    return _constant(info.cls)


def _attributes(info: msgspec.Struct, classes: dict[int, str]) -> str:
    return f"{type(info).__name__}({_describe(msgspec.structs.astuple(info), classes)})"


def _class_details(info: Any) -> str:
    if isinstance(info, types.EnumType):
        return ",".join(f"{each.name}={_constant(each.value)}" for each in info.cls)
    if not isinstance(info, types.CustomType):
        return ""
    if not is_model(info.cls):
        raise TypeError(f"{_constant(info.cls)} is not a Struct, a dataclass, a pydantic model or a standard type")
    return _constant(info.cls.model_json_schema())


def _constant(value: Any) -> str:
    """Never `repr`, which may contain an address or depend on the hash seed."""
    if isinstance(value, Enum):
        return value.name
    if callable(value):
        return str(getattr(value, "__name__", type(value).__name__))
    try:
        return msgspec.json.encode(value, order="deterministic").decode()
    except TypeError:
        return type(value).__name__
