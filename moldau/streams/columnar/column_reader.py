"""Evaluates expressions to columns. For speed, plain fields and constant strings bypass polars' query engine."""

from __future__ import annotations

from collections.abc import Mapping

import polars as pl

from moldau.streams.columnar.frames import constant_column
from moldau.streams.columnar.polars_expressions import to_polars
from moldau.streams.dsl.values.expressions import Expr, LiteralExpr
from moldau.streams.dsl.values.schema import FieldTypes


class ColumnReader:
    """Evaluates expressions on a frame. `exprs` maps the output column names to their expressions."""

    def __init__(self, exprs: Mapping[str, Expr], schema: FieldTypes) -> None:
        """Prepare expressions for evaluation on a frame, separating plain fields and constants from the rest."""
        self._names = list(exprs)
        self._fields: dict[str, str] = {}
        self._constants: dict[str, str] = {}
        self._computed: dict[str, pl.Expr] = {}
        for name, expr in exprs.items():
            column = to_polars(expr, schema)
            if column.meta.is_column():
                self._fields[name] = column.meta.output_name()
            elif isinstance(expr, LiteralExpr) and type(expr.value) is str and column.meta.is_literal():
                self._constants[name] = expr.value
            else:
                self._computed[name] = column

    def __call__(self, frame: pl.DataFrame) -> list[pl.Series]:
        """Evaluate the expressions on `frame`, and return one column for each."""
        # Unlike `select`, `with_columns` repeats a constant for every row.
        computed = frame.with_columns_seq(**self._computed) if self._computed else frame
        columns = {name: computed[name] for name in self._computed}
        columns |= {name: frame.get_column(field).alias(name) for name, field in self._fields.items()}
        for name, text in self._constants.items():
            columns[name] = constant_column(name, text, pl.String, frame.height)
        return [columns[name] for name in self._names]


def read_column(frame: pl.DataFrame, expr: pl.Expr) -> pl.Series:
    """Evaluate one expression for each row of `frame`."""
    return frame[expr.meta.output_name()] if expr.meta.is_column() else frame.with_columns(value=expr)["value"]
