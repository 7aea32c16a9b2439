"""Finds the Python types of a value's fields, for steps that pass fields on unchanged."""

from __future__ import annotations

import types
import typing
from typing import Any, TypeGuard

from moldau.streams.dsl.values.expressions import Expr, FieldExpr
from moldau.streams.dsl.values.schema import ValueType
from moldau.streams.dsl.values.tagged_unions import require_one_type

_PLAIN = (int, float, str, bool, bytes)


def annotation_of(value: ValueType, field: str) -> Any:
    """Return the Python type of a field, without `| None`."""
    declared = [require_one_type(member) for member in value.fields if member.name == field]
    return without_none(declared[0] if declared else value.schema[field].python)


def is_stored_field(expr: Expr, value: ValueType) -> TypeGuard[FieldExpr]:
    """Return whether an expression is a plain field reference. Its value can then be passed on unchanged."""
    return type(expr) is FieldExpr and not value.schema.split(expr.name)[1]


def without_none(annotation: Any) -> Any:
    if typing.get_origin(annotation) not in (typing.Union, types.UnionType):
        return annotation
    return typing.Union[tuple(arg for arg in typing.get_args(annotation) if arg is not type(None))]  # noqa: UP007


def is_plain(annotation: Any) -> bool:
    """Return whether values of this type can be stored in a data frame column without conversion."""
    return annotation in _PLAIN


def has_plain_fields(value: ValueType) -> bool:
    """Return whether values of this type can be rebuilt exactly from their columns."""
    if is_plain(value.type):
        return True
    if not value.is_struct or hasattr(value.type, "__post_init__"):
        return False
    return all(is_plain(without_none(field.type)) for field in value.fields)
