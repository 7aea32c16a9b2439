"""Compiles DSL expressions to polars expressions.

Integers are 64 bits wide and never wrap: where polars would overflow silently, the expression raises.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import polars as pl

from moldau.streams.dsl.expressions import Expr, FieldExpr, LiteralExpr, OperationExpr
from moldau.streams.dsl.schema import FieldType, FieldTypes, type_of

DTYPES: dict[FieldType, Any] = {
    FieldType.INT: pl.Int64,
    FieldType.FLOAT: pl.Float64,
    FieldType.STR: pl.String,
    FieldType.BOOL: pl.Boolean,
    FieldType.BYTES: pl.Binary,
}

_BINARY: dict[str, Callable[[Any, Any], Any]] = {
    "==": lambda a, b: a == b,
    "!=": lambda a, b: a != b,
    "<": lambda a, b: a < b,
    "<=": lambda a, b: a <= b,
    ">": lambda a, b: a > b,
    ">=": lambda a, b: a >= b,
    "+": lambda a, b: a + b,
    "-": lambda a, b: a - b,
    "*": lambda a, b: a * b,
    "/": lambda a, b: a / b,
    "//": lambda a, b: a // b,
    "%": lambda a, b: a % b,
    "&": lambda a, b: a & b,
    "|": lambda a, b: a | b,
    "fill_null": lambda a, b: a.fill_null(b),
    "str.starts_with": lambda a, b: a.str.starts_with(b),
    "str.ends_with": lambda a, b: a.str.ends_with(b),
    "str.contains": lambda a, b: a.str.contains(b, literal=True),
}

_UNARY: dict[str, Callable[[Any], Any]] = {
    "~": lambda a: ~a,
    "is_null": lambda a: a.is_null(),
    "str.to_lowercase": lambda a: a.str.to_lowercase(),
    "str.to_uppercase": lambda a: a.str.to_uppercase(),
    "str.len_chars": lambda a: a.str.len_chars().cast(pl.Int64),
}

_MAY_OVERFLOW = frozenset("+-*")


def to_polars(expr: Expr, schema: FieldTypes) -> pl.Expr:
    """Raises as `type_of`."""
    kind = type_of(expr, schema)
    if isinstance(expr, FieldExpr):
        return pl.col(expr.name)
    if isinstance(expr, LiteralExpr):
        return pl.lit(expr.value, dtype=DTYPES.get(kind))
    assert isinstance(expr, OperationExpr)
    if expr.name == "is_in":
        values = expr.of[1]
        assert isinstance(values, LiteralExpr)
        return to_polars(expr.of[0], schema).is_in(list(values.value))
    inner = [to_polars(each, schema) for each in expr.of]
    if len(inner) == 1:
        return _UNARY[expr.name](inner[0])  # type: ignore[no-any-return]
    if kind is FieldType.INT and expr.name in _MAY_OVERFLOW:
        wide = [each.cast(pl.Int128) for each in inner]
        return _BINARY[expr.name](*wide).cast(pl.Int64)  # type: ignore[no-any-return]
    return _BINARY[expr.name](*inner)  # type: ignore[no-any-return]
