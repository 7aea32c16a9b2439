"""Computes integer expressions in NumPy, if the ranges of their operands rule out an overflow.

Otherwise a polars query computes them in 128 bits, which takes several times as long.
"""

from __future__ import annotations

import operator
from collections.abc import Callable
from typing import Any

import numpy as np
import polars as pl

from moldau.streams.dsl.values.expressions import Expr, FieldExpr, LiteralExpr, OperationExpr

_INT64_MAX = (1 << 63) - 1

# For each operator: the operation, and a function that bounds the result's magnitude given the operands' bounds.
_OPERATIONS: dict[str, tuple[Callable[[Any, Any], Any], Callable[[int, int], int]]] = {
    "+": (operator.add, operator.add),
    "-": (operator.sub, operator.add),
    "*": (operator.mul, operator.mul),
    "//": (operator.floordiv, max),
    "%": (lambda left, right: left - left // right * right, operator.add),  # NumPy's // is faster than its %.
}


def integer_column(name: str, expr: Expr, frame: pl.DataFrame) -> pl.Series | None:
    """Evaluate an integer expression with NumPy. Return None if it is unsupported or might overflow."""
    result = _bounded(expr, frame) if frame.height else None
    return pl.Series(name, result[0]) if result is not None and isinstance(result[0], np.ndarray) else None


def _bounded(expr: Expr, frame: pl.DataFrame) -> tuple[Any, int] | None:
    """Evaluate an integer expression, and return its values with an upper bound on their magnitude.

    Return None if the expression is unsupported, might overflow, or divides by zero.
    """
    if isinstance(expr, LiteralExpr) and type(expr.value) is int:
        return expr.value, abs(expr.value)
    if isinstance(expr, FieldExpr) and (column := frame[expr.name]).dtype == pl.Int64 and not column.null_count():
        values = column.to_numpy()
        return values, max(int(values.max()), -int(values.min()))
    if not isinstance(expr, OperationExpr) or expr.name not in _OPERATIONS:
        return None
    if (right := _bounded(expr.of[1], frame)) is None or (left := _bounded(expr.of[0], frame)) is None:
        return None
    compute, bound_of = _OPERATIONS[expr.name]
    if (bound := bound_of(left[1], right[1])) > _INT64_MAX or (expr.name in ("//", "%") and not np.all(right[0])):
        return None
    return compute(left[0], right[0]), bound
