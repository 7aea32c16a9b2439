"""The field types of a stream's values, and type checking of expressions.

Checks run when the program is built, so a misspelt field fails before anything runs. Does not import polars.
"""

from __future__ import annotations

import copy
import types
import typing
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from enum import Enum
from typing import Any

import msgspec

from moldau.streams.dsl.expressions import Expr, FieldExpr, LiteralExpr, OperationExpr

TEXT_FIELD = "value"  # the field name of a plain string or number in expressions


class FieldType(Enum):
    """A column's type. Only Python functions can use OTHER."""

    INT = "int"
    FLOAT = "float"
    STR = "str"
    BOOL = "bool"
    BYTES = "bytes"
    OTHER = "other"


_KINDS = {int: FieldType.INT, float: FieldType.FLOAT, str: FieldType.STR, bool: FieldType.BOOL, bytes: FieldType.BYTES}
PYTHON_TYPES: dict[FieldType, Any] = {kind: python_type for python_type, kind in _KINDS.items()}
_NUMBERS = (FieldType.INT, FieldType.FLOAT)

FieldTypes = Mapping[str, FieldType]


@dataclass(frozen=True, slots=True)
class ValueType:
    """The type of a topic's values, and its fields."""

    type: Any
    schema: FieldTypes

    @property
    def is_struct(self) -> bool:
        return isinstance(self.type, type) and issubclass(self.type, msgspec.Struct)

    @property
    def is_nested(self) -> bool:
        """Whether a field may hold something mutable."""
        return FieldType.OTHER in self.schema.values()

    def is_datetime(self, name: str) -> bool:
        return self.is_struct and any(
            field.name == name and _bare(field.type) is datetime for field in msgspec.structs.fields(self.type)
        )

    def from_columns(self, columns: Any) -> list[Any]:
        """The values in a data frame that has a column for each field."""
        if not self.is_struct:
            return list(columns[TEXT_FIELD])
        return [self.type(*row) for row in columns.select(list(self.schema)).iter_rows()]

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


def _kind(annotation: Any) -> FieldType:
    return _KINDS.get(_bare(annotation), FieldType.OTHER)


def _bare(annotation: Any) -> Any:
    """A type without `| None` and `Annotated`."""
    if typing.get_origin(annotation) in (typing.Union, types.UnionType):
        kinds = [inner for inner in typing.get_args(annotation) if inner is not type(None)]
        return _bare(kinds[0]) if len(kinds) == 1 else object
    if typing.get_origin(annotation) is typing.Annotated:
        return _bare(typing.get_args(annotation)[0])
    return annotation


def type_of(expr: Expr, schema: FieldTypes) -> FieldType:
    """The type of an expression. Raises ValueError for an unknown field, TypeError for a type error."""
    if isinstance(expr, FieldExpr):
        if expr.name not in schema:
            raise ValueError(f"there is no field {expr.name!r}; the fields are {', '.join(schema)}")
        if schema[expr.name] is FieldType.OTHER:
            raise TypeError(f"the field {expr.name!r} has a type that expressions cannot use: use a Python function")
        return schema[expr.name]
    if isinstance(expr, LiteralExpr):
        return _KINDS.get(type(expr.value), FieldType.OTHER)
    if isinstance(expr, OperationExpr):
        return _operation(expr, schema)
    raise TypeError(f"{expr!r} is not an expression")


def _operation(expr: OperationExpr, schema: FieldTypes) -> FieldType:
    if expr.name == "is_in":
        type_of(expr.of[0], schema)
        return FieldType.BOOL
    kinds = [type_of(inner, schema) for inner in expr.of]
    name = expr.name
    if name in ("&", "|", "~"):
        return _only(expr, kinds, (FieldType.BOOL,), FieldType.BOOL)
    if name in ("+", "-", "*", "//", "%"):
        if name == "+" and set(kinds) == {FieldType.STR}:
            return FieldType.STR
        return _only(expr, kinds, _NUMBERS, FieldType.FLOAT if FieldType.FLOAT in kinds else FieldType.INT)
    if name == "/":
        return _only(expr, kinds, _NUMBERS, FieldType.FLOAT)
    if name.startswith("str."):
        given = (
            FieldType.INT if name.endswith("len_chars") else FieldType.STR if name.endswith("case") else FieldType.BOOL
        )
        return _only(expr, kinds, (FieldType.STR,), given)
    if name == "is_null":
        return FieldType.BOOL
    if len(set(kinds)) > 1 and not set(kinds) <= set(_NUMBERS):
        raise TypeError(f"{expr!r} compares {kinds[0].value} with {kinds[1].value}")
    if name == "fill_null":
        return FieldType.FLOAT if FieldType.FLOAT in kinds else kinds[0]
    return FieldType.BOOL


def _only(expr: OperationExpr, kinds: list[FieldType], allowed: tuple[FieldType, ...], given: FieldType) -> FieldType:
    for kind in kinds:
        if kind not in allowed:
            raise TypeError(f"{expr!r} needs {' or '.join(each.value for each in allowed)}, not {kind.value}")
    return given
