"""The aggregate functions of the DSL.

Each is computed as a partial aggregate per batch and merged into the state, so the result does not depend on batching.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from moldau.streams.dsl.expressions import Expr, as_expr
from moldau.streams.dsl.schema import FieldType, FieldTypes, type_of


@dataclass(frozen=True, slots=True)
class Aggregate:
    """Created by the functions below. `kind` is count, sum, min, max, mean or reduce."""

    kind: str
    of: Expr | None = None
    function: Callable[[Any, Any], Any] | None = None

    def __repr__(self) -> str:
        name = getattr(self.function, "__name__", "") if self.function is not None else self.of
        return f"{self.kind}({'' if name is None else name})"

    def result(self, schema: FieldTypes) -> FieldType:
        """The result type. Raises TypeError or ValueError if it cannot be computed over `schema`."""
        if self.of is None:
            return FieldType.INT if self.kind == "count" else FieldType.OTHER
        kind = type_of(self.of, schema)
        if self.kind in ("sum", "mean") and kind not in (FieldType.INT, FieldType.FLOAT):
            raise TypeError(f"{self!r} needs a number, not {kind.value}")
        return {"count": FieldType.INT, "mean": FieldType.FLOAT}.get(self.kind, kind)


def count(of: str | Expr | None = None) -> Aggregate:
    """The number of records; with a field or expression, of those where it is not null."""
    return Aggregate("count", None if of is None else as_expr(of))


def sum(of: str | Expr) -> Aggregate:
    """The sum, ignoring nulls. An integer overflow of 64 bits is an error."""
    return Aggregate("sum", as_expr(of))


def min(of: str | Expr) -> Aggregate:
    """The minimum; null if all values are null."""
    return Aggregate("min", as_expr(of))


def max(of: str | Expr) -> Aggregate:
    """The maximum; null if all values are null."""
    return Aggregate("max", as_expr(of))


def mean(of: str | Expr) -> Aggregate:
    """The arithmetic mean, ignoring nulls."""
    return Aggregate("mean", as_expr(of))
