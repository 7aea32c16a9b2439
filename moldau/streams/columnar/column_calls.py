"""Calls the function of `map_columns` from a polars expression."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, ClassVar

import polars as pl

from moldau.streams.columnar.column_spans import shared_span
from moldau.streams.columnar.columns import DTYPES, to_column
from moldau.streams.dsl.values.column_functions import ColumnFunctionExpr
from moldau.streams.dsl.values.field_types import FieldType

_IS_NEEDED = "is_needed"


class ExpressionError(ValueError):
    """The failure of an expression that can identify its failing rows. This name appears in dead letter headers.

    Polars keeps only the class and the text of an exception. Each expression therefore gets its own subclass, whose
    `reasons` computes why each row fails.
    """

    reasons: ClassVar[pl.Expr]


def failure_reasons(error: BaseException, frame: pl.DataFrame) -> pl.Series | None:
    """Return a column with the reason why each row fails, which is null for valid rows.

    Return None if the error does not provide this information. The caller must then find the failing rows by bisection.
    """
    if isinstance(error, ExpressionError):
        with suppress(ValueError, pl.exceptions.PolarsError):
            reasons = frame.select(error.reasons).to_series()
            return reasons if reasons.count() else None
    return None


def column_call(call: ColumnFunctionExpr, arguments: Sequence[pl.Expr], only: pl.Expr | None) -> pl.Expr:
    """Return a polars expression that calls a `map_columns` function. `only` selects the rows to pass to it."""
    if call.find_failures is None:
        return _mapped(call.function, call.kind, arguments, only)
    reasons = _mapped(call.find_failures, FieldType.STR, arguments, only)
    failure = type(ExpressionError.__name__, (ExpressionError,), {"reasons": reasons})

    def function(*columns: pl.Series) -> Any:
        try:
            return call.function(*columns)
        except ValueError as error:
            raise failure(str(error)) from None

    return _mapped(function, call.kind, arguments, only)


def _mapped(
    function: Callable[..., Any], kind: FieldType, arguments: Sequence[pl.Expr], only: pl.Expr | None
) -> pl.Expr:
    """Wrap a function of columns in a polars expression. Rows that `only` excludes are skipped and give null."""

    def apply(rows: pl.Series) -> pl.Series:
        frame = rows.struct.unnest()
        if only is None:
            return _results(function, kind, frame)
        is_needed = frame.drop_in_place(_IS_NEEDED)
        positions = (is_needed.cum_sum() - 1).set(~is_needed, None)
        return _results(function, kind, frame.filter(is_needed)).gather(positions)

    columns = [argument.alias(f"argument_{index}") for index, argument in enumerate(arguments)]
    columns += [] if only is None else [only.alias(_IS_NEEDED)]
    return pl.struct(columns).map_batches(apply, DTYPES[kind], is_elementwise=True)


def _results(function: Callable[..., Any], kind: FieldType, arguments: pl.DataFrame) -> pl.Series:
    """Call a `map_columns` function, check the length of its result, and convert it to a column of type `kind`."""
    with shared_span():
        results = function(*arguments.get_columns()) if arguments.height else []
    if len(results) != arguments.height:
        raise ValueError(f"the function of map_columns returned {len(results)} values for {arguments.height} records")
    if not isinstance(results, list):
        column = results if isinstance(results, pl.Series) else pl.Series(results)
        if column.dtype == DTYPES[kind]:
            return column
        results = column.to_list()
    return to_column("result", kind, results)
