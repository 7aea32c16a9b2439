"""Defines `map_columns`, an expression that calls a function once per batch. Does not import polars."""

from __future__ import annotations

import builtins
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from moldau.streams.dsl.values.expressions import Expr, OperationExpr, as_expr, fields_of
from moldau.streams.dsl.values.field_types import FieldType, field_type


@dataclass(frozen=True, slots=True, eq=False)
class ColumnFunctionExpr(OperationExpr):
    """An expression that calls a function with whole columns. The field `kind` is the result type.

    If `text` is set, messages show it instead of the call. `find_failures` takes the same arguments as the function,
    and returns a column with the reason for each row that fails.
    """

    function: Callable[..., Any]
    kind: FieldType
    text: builtins.str = ""
    find_failures: Callable[..., Any] | None = None

    def __repr__(self) -> builtins.str:
        return self.text or f"{self.name}({', '.join(map(repr, self.of))})"


def map_columns(function: Callable[..., Any], *arguments: str | Expr, returns: Any) -> Expr:
    """Return an expression that passes whole columns to a function, such as a polars or NumPy function.

    Each result must depend only on the arguments in its own row. The function may run in another thread. If it raises,
    it is called again with parts of the batch, until the failing records are found.

    If rows can be updated, an aggregation, a join or `over` calls the function again to retract a row. Both calls must
    give the same result. If they may differ, use the function in an earlier `with_columns` step, which stores its
    results for retractions.

    Args:
        function: Takes a `polars.Series` for each argument. Returns a Series, an array or a list of the same length.
        *arguments: Names of fields, or expressions.
        returns: The type of each result, such as `float` or `list[str]`. A result of another type fails.

    Raises:
        TypeError: No argument reads the record, or expressions do not support the type.

    Example:
        >>> app = App("shop")
        >>> orders = app.stream("orders", value=Order)
        >>> orders.select(root=map_columns(lambda cents: cents.sqrt(), "cents", returns=float)).to("roots")
        >>> driver = TestDriver(app)
        >>> driver.send("orders", Order("bob", 900))
        >>> [record.json() for record in driver.read("roots")]
        [{'root': 30.0}]
    """
    kind = field_type(returns)
    operands = tuple(map(as_expr, arguments))
    if not kind.has_column or kind is FieldType.ANY:
        raise TypeError(f"expressions do not support the type {returns!r}: use map() with a Python function")
    if not any(name for operand in operands for name in fields_of(operand)):
        raise TypeError("map_columns needs an argument that reads the record: use lit() for a constant")
    return ColumnFunctionExpr("map_columns", operands, function, kind)
