"""Computes an expression over the fields of values, for a batch of values at a time."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import InitVar, dataclass
from typing import Any

import polars as pl

from moldau.streams.columnar.column_calls import failure_reasons
from moldau.streams.columnar.column_reader import read_column
from moldau.streams.columnar.columns import field_column
from moldau.streams.columnar.polars_expressions import to_polars
from moldau.streams.dsl.values.expressions import Expr, fields_of
from moldau.streams.dsl.values.schema import ValueType

_ERRORS = (ValueError, ArithmeticError, pl.exceptions.PolarsError, pl.exceptions.PanicException)


@dataclass(eq=False)
class ComputedField:
    """Evaluates `expr` for values of the type `value`. The expression must read at least one field.

    The object can serve as the `timestamp` function of a source. The engine then evaluates it for whole batches.
    """

    expr: Expr
    value: InitVar[ValueType]

    def __post_init__(self, value: ValueType) -> None:
        self.fields = list(dict.fromkeys(fields_of(self.expr)))
        self._value = value
        self._compiled = to_polars(self.expr, value.schema)

    def __call__(self, row: Any) -> Any:
        """Return the result for one value. Raise ValueError if the expression fails."""
        if isinstance(result := self.of_rows([row])[0], ValueError):
            raise result
        return result

    def of_columns(self, columns: Mapping[str, pl.Series]) -> pl.Series | None:
        """Return the results for the columns of a batch, or None if the expression fails for any row."""
        try:
            return read_column(pl.DataFrame({name: columns[name] for name in self.fields}), self._compiled)
        except _ERRORS:
            return None

    def of_rows(self, rows: Sequence[Any]) -> list[Any]:
        """Return the result for each value. A value for which the expression fails gets a ValueError."""
        return self.outcomes(pl.DataFrame({name: field_column(name, rows, self._value) for name in self.fields}))

    def outcomes(self, frame: pl.DataFrame) -> list[Any]:
        """Return the result for each row of a frame. A row for which the expression fails gets a ValueError."""
        try:
            return read_column(frame, self._compiled).to_list()
        except _ERRORS as error:
            if frame.height <= 1:
                return [ValueError(str(error))] * frame.height
            reasons = failure_reasons(error, frame)
        if reasons is None:
            return self.outcomes(frame[: frame.height // 2]) + self.outcomes(frame[frame.height // 2 :])
        results = iter(self.outcomes(frame.filter(reasons.is_null())))
        return [next(results) if reason is None else ValueError(reason) for reason in reasons]


def timestamp_fields(timestamp: object) -> list[str]:
    """Return the fields that a source's `timestamp` is known to read. Nothing is known about a user's function."""
    if isinstance(timestamp, ComputedField):
        return timestamp.fields
    return [timestamp] if isinstance(timestamp, str) else []
