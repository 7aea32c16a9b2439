"""Inspects Python types with `msgspec.inspect`, for deriving schemas and for converting values."""

from __future__ import annotations

import re
from collections.abc import Container
from datetime import datetime, timedelta
from typing import Any, NamedTuple

import msgspec
from msgspec import inspect as mi

from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.schemas.values import EPOCH

# In some generated structs, fields cannot have Python defaults. This class attribute then holds the defaults to put
# into the schema, by field name.
SCHEMA_DEFAULTS = "__schema_defaults__"
VALUE_FIELD = "value"  # In Protobuf, a type that is not a struct is wrapped in a message with this single field.

UNSPECIFIED = "UNSPECIFIED"  # the zero value of a derived Protobuf enum

IDENTIFIER = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
MILLISECOND = timedelta(milliseconds=1)
_CONSTANT_FACTORIES = (list, dict, set, frozenset, bytearray)


class StructMember(NamedTuple):
    """A field of a struct. `name` is its name in schemas; `default` is a constant or `msgspec.NODEFAULT`."""

    attribute: str
    name: str
    type: mi.Type
    required: bool
    default: Any


def members(struct: mi.StructType) -> list[StructMember]:
    """Return a struct's fields. Raise SchemaError if the struct is encoded as an array."""
    if struct.array_like:
        raise SchemaError(f"{struct.cls.__name__} has array_like=True, but a schema needs named fields")
    stated = getattr(struct.cls, SCHEMA_DEFAULTS, {})
    return [
        StructMember(field.name, field.encode_name, field.type, field.required, stated.get(field.name, constant(field)))
        for field in struct.fields
    ]


def constant(field: mi.Field | msgspec.structs.FieldInfo) -> Any:
    """Return a field's default if it is constant, or else NODEFAULT.

    A factory such as `uuid4` is ignored, because it would change the schema at each start.
    """
    if field.default_factory in _CONSTANT_FACTORIES:
        return field.default_factory()
    return msgspec.NODEFAULT if field.default is msgspec.UNSET else field.default


def bare(info: mi.Type) -> mi.Type:
    """Return a type without its annotations."""
    return info.type if isinstance(info, mi.Metadata) else info


def alternatives(info: mi.Type) -> tuple[list[mi.Type], bool]:
    """Return a union's non-None members, and whether it allows None. A plain type has one member."""
    inner = bare(info)
    if isinstance(inner, mi.UnionType):
        others = [member for member in inner.types if not isinstance(bare(member), mi.NoneType)]
        return others, len(others) < len(inner.types)
    return ([], True) if isinstance(inner, mi.NoneType) else ([info], False)


def single_type(info: mi.Type) -> mi.Type:
    """Return X for the type `X` or `X | None`, without annotations. Return AnyType for any other union."""
    others, _ = alternatives(info)
    return bare(others[0]) if len(others) == 1 else mi.AnyType()


def choices(info: mi.Type) -> list[Any]:
    """Return the values of an enum or a Literal, or an empty list for other types."""
    if isinstance(info, mi.EnumType):
        return [member.value for member in info.cls]
    return list(info.values) if isinstance(info, mi.LiteralType) else []


def are_symbols(values: list[Any]) -> bool:
    """Return whether the values can be the symbols of an Avro or Protobuf enum."""
    return all(isinstance(value, str) and IDENTIFIER.fullmatch(value) for value in values)


def epoch_milliseconds(time: datetime) -> int:
    """Convert an aware datetime to milliseconds since 1970, the unit of timestamps in `int` fields."""
    return (time - EPOCH) // MILLISECOND


def type_name(text: str, taken: Container[str] = ()) -> str:
    """Return a valid type name that is not in `taken`: "views-per-minute" gives ViewsPerMinute."""
    name = "".join(word[0].upper() + word[1:] for word in re.findall(r"[A-Za-z0-9]+", text))
    name = unique = name if IDENTIFIER.fullmatch(name) else f"Value{name}"
    number = 1
    while unique in taken:
        number += 1
        unique = f"{name}{number}"
    return unique


def checked_field_name(name: str, path: str, form: str) -> str:
    if not IDENTIFIER.fullmatch(name):
        raise SchemaError(f"{path}: {name!r} is not a valid field name in {form}: use letters, digits and '_'")
    return name


def unsupported(info: mi.Type, path: str, form: str) -> SchemaError:
    """Build the error for a Python type from which no schema can be derived."""
    kind = type(bare(info)).__name__.removesuffix("Type")
    return SchemaError(
        f"{path}: no {form} schema can be derived for this type ({kind}); "
        "change the type, or register a schema and set use.latest.version=true"
    )
