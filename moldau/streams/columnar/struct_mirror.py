"""Lets dataclasses, TypedDicts and pydantic models use the registry formats, whose codecs know only Structs."""

from __future__ import annotations

import dataclasses
import types
import typing
from collections.abc import Callable, Hashable
from datetime import date, datetime, time
from decimal import Decimal
from functools import cache, partial
from typing import Any
from uuid import UUID

import msgspec
from msgspec import inspect as mi

from moldau.core.base.decoding import described
from moldau.core.base.errors import ConfigError
from moldau.streams.columnar.model_hooks import read_typed, write_typed
from moldau.streams.dsl.values.value_classes import ValueField, fields_of_class, is_model

_NATIVE = (bytes, datetime, date, time, UUID, Decimal)
_to_builtins = partial(msgspec.to_builtins, builtin_types=_NATIVE, enc_hook=write_typed)


class StructMirror:
    """Converts between a user's type and an equivalent msgspec Struct.

    `struct` is that Struct, or the user's type `kind` if no conversion is needed. A pydantic model's fields are named
    by their validation aliases if `is_read` is true, and otherwise by their serialization aliases.
    """

    def __init__(self, kind: Any, *, is_read: bool) -> None:
        self._kind = kind
        self.struct = _mirrored(kind, is_read, ())

    def reader(self, read: Callable[[bytes], Any]) -> Callable[[bytes], Any]:
        """Wrap a function that decodes the Struct, so that it returns the user's type."""
        if self.struct is self._kind:
            return read
        kind = described(self._kind)
        return lambda data: msgspec.convert(_to_builtins(read(data)), kind, dec_hook=read_typed)

    def writer(self, write: Callable[[Any], bytes]) -> Callable[[Any], bytes]:
        """Wrap a function that encodes the Struct, so that it accepts the user's type."""
        if self.struct is self._kind:
            return write
        struct = described(self.struct)
        return lambda value: write(msgspec.convert(_to_builtins(value), struct))


def accepted_names(kind: Any) -> dict[str, mi.Type]:
    """Return the input names that a class accepts, with their types. A model's field may have several names."""
    fields = getattr(mi.type_info(_mirrored(kind, True, ())), "fields", ())
    names = {field.encode_name: field.type for field in fields}
    for field in fields if is_model(kind) else ():
        if kind.model_config.get("populate_by_name") or kind.model_config.get("validate_by_name"):
            names.setdefault(field.name, field.type)
        alias = kind.model_fields[field.name].validation_alias
        for choice in getattr(alias, "choices", [alias] if alias else []):
            name, *inner = getattr(choice, "path", [choice])
            container = list if inner and isinstance(inner[0], int) else dict
            names.setdefault(name, mi.type_info(container) if inner else field.type)
    return names


def defaulted_names(kind: Any) -> set[str]:
    """Return the input names of the fields that have defaults. Pydantic fields with an alias are left out."""
    if accepts_any_name(kind):
        return set()
    if is_model(kind):
        return {
            name for name, field in kind.model_fields.items() if not (field.is_required() or field.validation_alias)
        }
    fields = getattr(mi.type_info(_mirrored(kind, True, ())), "fields", ())
    return {field.encode_name for field in fields if not field.required}


def accepts_any_name(kind: Any) -> bool:
    """Return whether a type may read input names other than its `accepted_names`."""
    if not is_model(kind):
        return not isinstance(mi.type_info(_mirrored(kind, True, ())), mi.StructType)
    decorators = kind.__pydantic_decorators__
    validators = [*decorators.model_validators.values(), *decorators.root_validators.values()]
    return kind.model_config.get("extra") == "allow" or any(validator.info.mode != "after" for validator in validators)


def _mirrored(kind: Any, is_read: bool, within: tuple[type, ...]) -> Any:
    """Return a type annotation with its dataclasses, TypedDicts and models replaced by equivalent Structs."""
    origin = typing.get_origin(kind)
    arguments = typing.get_args(kind)
    if origin is None:
        return _mirrored_class(kind, is_read, within) if isinstance(kind, type) else kind
    inner = tuple(_mirrored(argument, is_read, within) for argument in arguments)
    if all(new is old for new, old in zip(inner, arguments, strict=True)):
        return kind
    generic: Any = typing.Union if origin is types.UnionType else origin
    return generic[inner]


@cache
def _mirrored_class(cls: type, is_read: bool, within: tuple[type, ...]) -> Any:
    """Return a Struct with the fields of `cls`, or `cls` itself if it needs no conversion.

    `within` holds the enclosing classes, to detect recursive types.
    """
    is_struct = issubclass(cls, msgspec.Struct)
    if cls in within and not is_struct:
        raise ConfigError(f"{cls.__name__} contains itself; with a schema, recursive types must be msgspec Structs")
    fields = None if cls in within else fields_of_class(cls)
    if fields is None:
        # Pydantic's own types, such as URLs, become strings.
        return str if cls.__module__.startswith("pydantic") else cls
    kinds = [_mirrored(field.type, is_read, (*within, cls)) for field in fields]
    if is_struct and all(kind is field.type for kind, field in zip(kinds, fields, strict=True)):
        return cls
    columns = [(field.name, kind, _default(cls, field, kind)) for field, kind in zip(fields, kinds, strict=True)]
    names = {field.name: _read_name(cls, field) if is_read else field.encode_name for field in fields}
    # Omit default values when converting the Struct, so that the user's class applies its own defaults.
    return msgspec.defstruct(cls.__name__, columns, rename=names, kw_only=True, omit_defaults=True)


def _read_name(cls: Any, field: ValueField) -> str:
    """Return the name under which a field appears in the input."""
    alias = cls.model_fields[field.name].validation_alias if is_model(cls) else field.encode_name
    return alias if isinstance(alias, str) else field.name


def _default(cls: Any, field: ValueField, kind: Any) -> Any:
    """Return a `msgspec.field` that gives a mirrored field the same default as `field` has in `cls`."""
    declared = cls.model_fields if is_model(cls) else getattr(cls, "__dataclass_fields__", {})
    factory = getattr(declared.get(field.name), "default_factory", None)
    if factory not in (None, dataclasses.MISSING):
        return msgspec.field(default_factory=factory)
    default = field.default
    if default is msgspec.NODEFAULT or default is None or (kind is field.type and isinstance(default, Hashable)):
        return msgspec.field(default=default)
    if isinstance(default, list | dict | set) and not default:
        return msgspec.field(default_factory=type(default))
    return msgspec.field(default_factory=lambda: msgspec.convert(_to_builtins(default), described(kind)))
