"""Inspects and creates Structs, dataclasses, TypedDicts and pydantic models in a uniform way.

The module never imports pydantic. It looks in `sys.modules`, where pydantic must be if a model exists.
"""

from __future__ import annotations

import dataclasses
import sys
import types
import typing
from collections.abc import Callable
from datetime import date, datetime
from functools import cache, reduce
from operator import or_
from typing import Annotated, Any, NamedTuple

import msgspec

from moldau.serialization.structs import shapes
from moldau.worker.class_fields import is_typed_dict


class ValueField(NamedTuple):
    """A field of a value class.

    `encode_name` is its name in JSON. `default` is a constant or `msgspec.NODEFAULT`.
    """

    name: str
    encode_name: str
    type: Any
    default: Any = msgspec.NODEFAULT

    def optional(self) -> ValueField:
        """Return this field with a type that allows None, and with None as its default."""
        return self._replace(type=self.type | None, default=None)


def is_model(cls: Any) -> bool:
    pydantic = sys.modules.get("pydantic")
    return pydantic is not None and isinstance(cls, type) and issubclass(cls, pydantic.BaseModel)


@cache
def fields_of_class(cls: Any) -> tuple[ValueField, ...] | None:
    """Return the fields of a Struct, pydantic model, dataclass or TypedDict, or None for other classes."""
    if issubclass(cls, msgspec.Struct):
        stated = getattr(cls, shapes.SCHEMA_DEFAULTS, {})
        return tuple(
            ValueField(field.name, field.encode_name, field.type, stated.get(field.name, shapes.constant(field)))
            for field in msgspec.structs.fields(cls)
        )
    if is_model(cls):
        return tuple(_model_field(name, info) for name, info in cls.model_fields.items())
    if dataclasses.is_dataclass(cls):
        hints = typing.get_type_hints(cls, include_extras=True)
        return tuple(
            ValueField(field.name, field.name, hints[field.name], _default(field, dataclasses.MISSING))
            for field in dataclasses.fields(cls)
        )
    if is_typed_dict(cls):
        return tuple(_dict_field(cls, *item) for item in typing.get_type_hints(cls, include_extras=True).items())
    return None


def _model_field(name: str, info: Any) -> ValueField:
    """Convert pydantic's description of a field to a `ValueField`."""
    # Keep only a decimal's scale from the metadata. The other entries are validators, and the values are already
    # validated.
    places = [meta.decimal_places for meta in info.metadata if getattr(meta, "decimal_places", None) is not None]
    kind = _runtime_type(info.annotation)
    kind = Annotated[kind, msgspec.Meta(extra={"scale": places[0]})] if places else kind
    default = _default(info, sys.modules["pydantic_core"].PydanticUndefined)
    return ValueField(name, info.serialization_alias or name, kind, default)


def _runtime_type(annotation: Any) -> Any:
    """Replace pydantic's validation-only types, such as `EmailStr`, with the types of their values."""
    if typing.get_origin(annotation) in (typing.Union, types.UnionType):
        return reduce(or_, map(_runtime_type, typing.get_args(annotation)))
    if isinstance(annotation, type) and annotation.__module__.startswith("pydantic."):
        endings = {"Datetime": datetime, "Date": date, "EmailStr": str}
        return next((kind for ending, kind in endings.items() if annotation.__name__.endswith(ending)), annotation)
    return annotation


def _dict_field(cls: Any, name: str, hint: Any) -> ValueField:
    """Describe a key of a TypedDict. A key that is not required becomes optional, with the default None."""
    origin = typing.get_origin(hint)
    is_required = name in cls.__required_keys__
    if origin in (typing.Required, typing.NotRequired):
        (hint,) = typing.get_args(hint)
        is_required = origin is typing.Required
    return ValueField(name, name, hint) if is_required else ValueField(name, name, hint | None, None)


def _default(field: Any, missing: object) -> Any:
    """Return the constant default of a dataclass or pydantic field, or `msgspec.NODEFAULT`."""
    if field.default_factory in (list, dict, set):
        return field.default_factory()
    return msgspec.NODEFAULT if field.default is missing else field.default


@cache
def constructor(cls: Any) -> Callable[..., Any]:
    """Return a function that creates an instance of `cls` from all its field values, in order.

    The validators of a pydantic model do not run again.
    """
    names = tuple(field.name for field in fields_of_class(cls) or ())
    if issubclass(cls, msgspec.Struct) and cls.__match_args__ == names:
        return cls  # type: ignore[no-any-return]
    if is_model(cls):
        return lambda *values: restored_model(cls, dict(zip(names, values, strict=True)))
    if dataclasses.is_dataclass(cls):
        return lambda *values: _filled(cls, names, values)
    return lambda *values: cls(**dict(zip(names, values, strict=True)))


def restored_model(cls: Any, values: dict[str, Any]) -> Any:
    """Create a pydantic model from values given by field name, without validating them.

    `model_construct` alone is not enough, because it looks a field up by its alias first.
    """
    model = cls.model_construct(**values)
    model.__dict__.update({name: values[name] for name in cls.model_fields if name in values})
    return model


def _filled(cls: Any, names: tuple[str, ...], values: tuple[Any, ...]) -> Any:
    """Create a dataclass instance by setting its fields directly, without calling `__init__`."""
    instance = object.__new__(cls)
    for name, value in zip(names, values, strict=True):
        object.__setattr__(instance, name, value)
    return instance


def is_array_type(kind: Any) -> bool:
    """Return whether an annotation is NumPy's `ndarray` or `NDArray`, without importing NumPy."""
    origin = typing.get_origin(kind) or kind
    name = getattr(origin, "__name__", "")
    return getattr(origin, "__module__", "").startswith("numpy") and name in ("ndarray", "NDArray")
