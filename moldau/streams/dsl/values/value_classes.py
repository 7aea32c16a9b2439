"""One view of the classes that have fields: msgspec Structs, dataclasses, TypedDicts and pydantic models.

Never imports pydantic: a program that has a model has imported it.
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
    """`encode_name` is its name in JSON. `default` is a constant or `msgspec.NODEFAULT`."""

    name: str
    encode_name: str
    type: Any
    default: Any = msgspec.NODEFAULT


def is_model(cls: Any) -> bool:
    pydantic = sys.modules.get("pydantic")
    return pydantic is not None and isinstance(cls, type) and issubclass(cls, pydantic.BaseModel)


@cache
def fields_of_class(cls: Any) -> tuple[ValueField, ...] | None:
    """None for any other class."""
    if issubclass(cls, msgspec.Struct):
        stated = getattr(cls, shapes.SCHEMA_DEFAULTS, {})
        return tuple(
            ValueField(each.name, each.encode_name, each.type, stated.get(each.name, shapes.constant(each)))
            for each in msgspec.structs.fields(cls)
        )
    if is_model(cls):
        return tuple(_model_field(name, each) for name, each in cls.model_fields.items())
    if dataclasses.is_dataclass(cls):
        hints = typing.get_type_hints(cls, include_extras=True)
        return tuple(
            ValueField(each.name, each.name, hints[each.name], _default(each, dataclasses.MISSING))
            for each in dataclasses.fields(cls)
        )
    if is_typed_dict(cls):
        return tuple(_dict_field(cls, *each) for each in typing.get_type_hints(cls, include_extras=True).items())
    return None


def _model_field(name: str, info: Any) -> ValueField:
    # Its other metadata are validators, which have been applied when a value exists.
    places = [each.decimal_places for each in info.metadata if getattr(each, "decimal_places", None) is not None]
    kind = _runtime_type(info.annotation)
    kind = Annotated[kind, msgspec.Meta(extra={"scale": places[0]})] if places else kind
    default = _default(info, sys.modules["pydantic_core"].PydanticUndefined)
    return ValueField(name, info.serialization_alias or name, kind, default)


def _runtime_type(annotation: Any) -> Any:
    """Some of pydantic's classes only name a check of another type."""
    if typing.get_origin(annotation) in (typing.Union, types.UnionType):
        return reduce(or_, map(_runtime_type, typing.get_args(annotation)))
    if isinstance(annotation, type) and annotation.__module__.startswith("pydantic."):
        endings = {"Datetime": datetime, "Date": date, "EmailStr": str}
        return next((kind for ending, kind in endings.items() if annotation.__name__.endswith(ending)), annotation)
    return annotation


def _dict_field(cls: Any, name: str, hint: Any) -> ValueField:
    origin, is_required = typing.get_origin(hint), name in cls.__required_keys__
    if origin in (typing.Required, typing.NotRequired):
        (hint,), is_required = typing.get_args(hint), origin is typing.Required
    return ValueField(name, name, hint) if is_required else ValueField(name, name, hint | None, None)


def _default(field: Any, missing: object) -> Any:
    if field.default_factory in (list, dict, set):
        return field.default_factory()
    return msgspec.NODEFAULT if field.default is missing else field.default


@cache
def constructor(cls: Any) -> Callable[..., Any]:
    """Creates an instance from the values of all its fields, in order. A model's validators do not run again."""
    names = tuple(each.name for each in fields_of_class(cls) or ())
    if issubclass(cls, msgspec.Struct) and cls.__match_args__ == names:
        return cls  # type: ignore[no-any-return]
    if is_model(cls):
        return lambda *values: restored_model(cls, dict(zip(names, values, strict=True)))
    if dataclasses.is_dataclass(cls):
        return lambda *values: _filled(cls, names, values)
    return lambda *values: cls(**dict(zip(names, values, strict=True)))


def restored_model(cls: Any, values: dict[str, Any]) -> Any:
    """A model with these values by field name. `model_construct` alone would prefer a field's alias."""
    model = cls.model_construct(**values)
    model.__dict__.update({name: values[name] for name in cls.model_fields if name in values})
    return model


def _filled(cls: Any, names: tuple[str, ...], values: tuple[Any, ...]) -> Any:
    instance = object.__new__(cls)
    for name, value in zip(names, values, strict=True):
        object.__setattr__(instance, name, value)
    return instance
