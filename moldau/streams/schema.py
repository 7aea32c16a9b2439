"""The field types of a stream's values, and type checking of expressions.

Checks run when the program is built, so a misspelt field fails before anything runs. Does not import polars.
"""

from __future__ import annotations

import copy
import types
import typing
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Any

import msgspec

from moldau.streams.expressions import Column, Expr, Literal, Operation

TEXT_FIELD = "value"  # the field name of a plain string or number in expressions


class Kind(Enum):
    """A column's type. Only Python functions can use OTHER."""

    INT = "int"
    FLOAT = "float"
    STR = "str"
    BOOL = "bool"
    BYTES = "bytes"
    OTHER = "other"


_KINDS = {int: Kind.INT, float: Kind.FLOAT, str: Kind.STR, bool: Kind.BOOL, bytes: Kind.BYTES}
PYTHON_TYPES: dict[Kind, Any] = {kind: python_type for python_type, kind in _KINDS.items()}
_NUMBERS = (Kind.INT, Kind.FLOAT)

Schema = Mapping[str, Kind]


@dataclass(frozen=True, slots=True)
class ValueType:
    """The type of a topic's values, and its fields."""

    type: Any
    schema: Schema

    @property
    def is_struct(self) -> bool:
        return isinstance(self.type, type) and issubclass(self.type, msgspec.Struct)

    @property
    def is_nested(self) -> bool:
        """Whether a field may hold something mutable."""
        return Kind.OTHER in self.schema.values()

    def copies(self, values: Sequence[Any]) -> list[Any]:
        """Values that share nothing mutable with the given ones."""
        return list(map(copy.deepcopy if self.is_nested else copy.copy, values))


def value_type(kind: Any) -> ValueType:
    """Fields of a msgspec.Struct; `str`, `int`, `float` and `bytes` have the one field "value".

    Raises TypeError for other types.
    """
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        return ValueType(kind, {field.name: _kind(field.type) for field in msgspec.structs.fields(kind)})
    if kind in _KINDS:
        return ValueType(kind, {TEXT_FIELD: _KINDS[kind]})
    raise TypeError(f"the value type must be a msgspec.Struct, str, bytes, int, float or bool, not {kind!r}")


def _kind(annotation: Any) -> Kind:
    if typing.get_origin(annotation) in (typing.Union, types.UnionType):
        kinds = [inner for inner in typing.get_args(annotation) if inner is not type(None)]
        return _kind(kinds[0]) if len(kinds) == 1 else Kind.OTHER
    if typing.get_origin(annotation) is typing.Annotated:
        return _kind(typing.get_args(annotation)[0])
    return _KINDS.get(annotation, Kind.OTHER)


def kind_of(expr: Expr, schema: Schema) -> Kind:
    """The type of an expression. Raises ValueError for an unknown field, TypeError for a type error."""
    if isinstance(expr, Column):
        if expr.name not in schema:
            raise ValueError(f"there is no field {expr.name!r}; the fields are {', '.join(schema)}")
        if schema[expr.name] is Kind.OTHER:
            raise TypeError(f"the field {expr.name!r} has a type that expressions cannot use: use a Python function")
        return schema[expr.name]
    if isinstance(expr, Literal):
        return _KINDS.get(type(expr.value), Kind.OTHER)
    if isinstance(expr, Operation):
        return _operation(expr, schema)
    raise TypeError(f"{expr!r} is not an expression")


def _operation(expr: Operation, schema: Schema) -> Kind:
    if expr.name == "is_in":
        kind_of(expr.of[0], schema)
        return Kind.BOOL
    kinds = [kind_of(inner, schema) for inner in expr.of]
    name = expr.name
    if name in ("&", "|", "~"):
        return _only(expr, kinds, (Kind.BOOL,), Kind.BOOL)
    if name in ("+", "-", "*", "//", "%"):
        if name == "+" and set(kinds) == {Kind.STR}:
            return Kind.STR
        return _only(expr, kinds, _NUMBERS, Kind.FLOAT if Kind.FLOAT in kinds else Kind.INT)
    if name == "/":
        return _only(expr, kinds, _NUMBERS, Kind.FLOAT)
    if name.startswith("str."):
        given = Kind.INT if name.endswith("len_chars") else Kind.STR if name.endswith("case") else Kind.BOOL
        return _only(expr, kinds, (Kind.STR,), given)
    if name == "is_null":
        return Kind.BOOL
    if len(set(kinds)) > 1 and not set(kinds) <= set(_NUMBERS):
        raise TypeError(f"{expr!r} compares {kinds[0].value} with {kinds[1].value}")
    if name == "fill_null":
        return Kind.FLOAT if Kind.FLOAT in kinds else kinds[0]
    return Kind.BOOL


def _only(expr: Operation, kinds: list[Kind], allowed: tuple[Kind, ...], given: Kind) -> Kind:
    for kind in kinds:
        if kind not in allowed:
            raise TypeError(f"{expr!r} needs {' or '.join(each.value for each in allowed)}, not {kind.value}")
    return given
