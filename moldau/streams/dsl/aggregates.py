"""The aggregate functions of the DSL. No result depends on how records are batched.

Each ignores nulls, and takes `where`: a condition that selects the records for this aggregate alone.
"""

from __future__ import annotations

import typing
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Protocol

from moldau.streams.dsl.values.expression_types import inferred
from moldau.streams.dsl.values.expressions import Expr, FieldExpr, as_expr, fields_of
from moldau.streams.dsl.values.field_annotations import annotation_of, has_plain_fields, is_plain, is_stored_field
from moldau.streams.dsl.values.field_types import PRESENCE
from moldau.streams.dsl.values.schema import PYTHON_TYPES, FieldType, FieldTypes, ValueType, type_of
from moldau.worker.user_code import require_sync

_PICKING = ("first", "last", "top", "bottom", "collect")  # their results are values of the input
_NUMBERS = ("int", "float", "decimal")


class Accumulator(Protocol):
    """A user-defined aggregate. The return annotations of `create` and `result` give the types of state and result.

    It may also have `retract(state, value) -> state`, which undoes `add`; results that are updated need that.
    """

    def create(self) -> Any:
        """The state of no values. It is stored as JSON."""

    def add(self, state: Any, value: Any, /) -> Any: ...

    def merge(self, state: Any, other: Any, /) -> Any:
        """The state of the values of both."""

    def result(self, state: Any, /) -> Any: ...


@dataclass(frozen=True, slots=True)
class Aggregate:
    """Created by the function that `kind` names, or by `reduce`. The fields are those functions' arguments."""

    kind: str
    of: Expr | None = None
    function: Callable[[Any, Any], Any] | None = None
    where: Expr | None = None
    by: tuple[Expr, ...] = ()
    n: int | None = None
    ties: bool = False
    distinct: bool = False
    q: float | None = None
    error: float | None = None
    accumulator: Accumulator | None = None

    def __repr__(self) -> str:
        if self.function is not None:
            return f"{self.kind}({getattr(self.function, '__name__', '')})"
        given = [] if self.accumulator is None else [type(self.accumulator).__name__]
        given += [] if self.of is None else [repr(self.of)]
        for name in ("n", "by", "ties", "distinct", "q", "error", "where"):
            option = list(self.by) or None if name == "by" else getattr(self, name)
            if option is not None and option is not False:
                given.append(f"{name}={option!r}")
        return f"{self.kind}({', '.join(given)})"

    @property
    def grows(self) -> bool:
        """Whether its state has an entry for each value."""
        return self.kind in ("count_distinct", "quantile", "collect")

    @property
    def passes_values(self) -> bool:
        """Whether it takes values of any type: those of `of`, or else whole records."""
        return self.kind in _PICKING or self.accumulator is not None

    def inferred(self, schema: FieldTypes) -> Aggregate:
        """With types for the undeclared fields of a dict. Raises TypeError where its use does not decide one."""
        for expr in (self.of if self.kind in ("sum", "min", "max") else None, *self.by):
            if isinstance(expr, FieldExpr) and schema[expr.name] is FieldType.ANY:
                raise TypeError(f"{self!r} needs the type of {expr.name!r}: give it as in col({expr.name!r}, int)")
        wanted = PRESENCE if self.kind == "count" else "float" if self.kind.endswith(("mean", "quantile")) else ""
        return replace(
            self,
            of=None if self.of is None else inferred(self.of, schema, wanted),
            where=None if self.where is None else inferred(self.where, schema, "bool"),
            by=tuple(inferred(each, schema) for each in self.by),
        )

    def needs_rows(self, value: ValueType) -> bool:
        """Whether it needs whole values, because columns would change what it passes."""
        if not self.passes_values:
            return self.kind == "reduce"
        if self.of is None:
            return not has_plain_fields(value)
        return is_stored_field(self.of, value) and not is_plain(self.value_annotation(value))

    def columns(self, value: ValueType) -> list[str]:
        """The fields that it reads as columns."""
        needs_rows = self.needs_rows(value)
        exprs = [each for each in (None if needs_rows else self.of, self.where, *self.by) if each is not None]
        is_whole = self.passes_values and self.of is None and not needs_rows
        return [*(name for expr in exprs for name in fields_of(expr)), *(value.schema if is_whole else ())]

    def value_annotation(self, value: ValueType) -> Any:
        """The type of the values that it passes."""
        if self.of is None:
            return value.type
        if self.passes_values and is_stored_field(self.of, value):
            return annotation_of(value, self.of.name)
        return PYTHON_TYPES[type_of(self.of, value.schema)]

    def annotation(self, value: ValueType) -> Any:
        """The Python type of the result. Raises TypeError or ValueError if it cannot be computed over `value`."""
        if self.where is not None and type_of(self.where, value.schema) is not FieldType.BOOL:
            raise TypeError(f"where= needs a condition, but {self.where!r} is not boolean")
        for expr in self.by:
            _require_ordered(self, expr, value.schema)
        if not self.passes_values:
            return PYTHON_TYPES[self.result(value.schema)]
        each = self.value_annotation(value)
        if self.accumulator is not None:
            return return_type(self.accumulator, "result")
        return each if self.n is None and self.kind != "collect" else list[each]  # type: ignore[valid-type]

    def result(self, schema: FieldTypes) -> FieldType:
        """The type of a computed result. Raises TypeError or ValueError if it cannot be computed over `schema`."""
        if self.of is None or self.passes_values:
            return FieldType.INT if self.kind == "count" else FieldType.OTHER
        kind = type_of(self.of, schema)
        if self.kind in ("sum", "mean", "quantile", "approx_quantile") and kind.family not in _NUMBERS:
            raise TypeError(f"{self!r} needs a number, not {kind.value}")
        if self.kind != "count":
            _require_ordered(self, self.of, schema)
        if "count" in self.kind:
            return FieldType.INT
        return kind if self.kind in ("sum", "min", "max") else FieldType.FLOAT


def count(of: str | Expr | None = None, *, where: Expr | None = None) -> Aggregate:
    """The number of records; with a field or expression, of those where it is not null."""
    return _aggregate("count", of, where)


def sum(of: str | Expr, *, where: Expr | None = None) -> Aggregate:
    """The sum. An integer overflow of 64 bits is an error."""
    return _aggregate("sum", of, where)


def min(of: str | Expr, *, where: Expr | None = None) -> Aggregate:
    """The minimum; null if all values are null."""
    return _aggregate("min", of, where)


def max(of: str | Expr, *, where: Expr | None = None) -> Aggregate:
    """The maximum; null if all values are null."""
    return _aggregate("max", of, where)


def mean(of: str | Expr, *, where: Expr | None = None) -> Aggregate:
    """The arithmetic mean."""
    return _aggregate("mean", of, where)


def first(of: str | Expr | None = None, *, n: int | None = None, where: Expr | None = None) -> Aggregate:
    """The earliest value by timestamp, then partition and offset; without `of` the whole record.

    With `n`, a list of the first `n`.
    """
    return _aggregate("first", of, where, n=None if n is None else _size(n))


def last(of: str | Expr | None = None, *, n: int | None = None, where: Expr | None = None) -> Aggregate:
    """The latest value, as for `first`. With `n`, a list of the last `n`, the latest first."""
    return _aggregate("last", of, where, n=None if n is None else _size(n))


Order = str | Expr | Sequence[str | Expr] | None


def top(
    n: int, of: str | Expr | None = None, *, by: Order = None, ties: bool = False, where: Expr | None = None
) -> Aggregate:
    """A list of the `n` values with the highest `by`, the highest first; without `of`, of whole records.

    `by` is `of` by default. Among equals the earlier record wins; `ties` also keeps all that equal the last one.
    """
    return _aggregate("top", of, where, n=_size(n), by=_order("top", of, by), ties=ties)


def bottom(
    n: int, of: str | Expr | None = None, *, by: Order = None, ties: bool = False, where: Expr | None = None
) -> Aggregate:
    """As `top`, for the lowest."""
    return _aggregate("bottom", of, where, n=_size(n), by=_order("bottom", of, by), ties=ties)


def collect(of: str | Expr | None = None, *, distinct: bool = False, where: Expr | None = None) -> Aggregate:
    """A list of all values, or whole records, in the order of `first`. `distinct`: each once, in no stated order."""
    return _aggregate("collect", of, where, distinct=distinct)


def count_distinct(of: str | Expr, *, where: Expr | None = None) -> Aggregate:
    """The exact number of different values."""
    return _aggregate("count_distinct", of, where)


def approx_count_distinct(of: str | Expr, *, where: Expr | None = None) -> Aggregate:
    """The number of different values with a standard error of 0.8%, from at most 16 KiB of state (HyperLogLog)."""
    return _aggregate("approx_count_distinct", of, where)


def quantile(of: str | Expr, q: float, *, where: Expr | None = None) -> Aggregate:
    """The exact quantile, interpolated linearly between two values. The median has `q` 0.5."""
    return _aggregate("quantile", of, where, q=_fraction(q))


def approx_quantile(of: str | Expr, q: float, *, error: float = 0.01, where: Expr | None = None) -> Aggregate:
    """The value at place `floor(q * (count - 1))` in ascending order, within the relative `error` (DDSketch)."""
    if not isinstance(error, int | float) or not 0.001 <= error < 1:
        raise ValueError(f"error must be at least 0.001 and less than 1, not {error!r}")
    return _aggregate("approx_quantile", of, where, q=_fraction(q), error=error)


def accumulate(accumulator: Accumulator, of: str | Expr | None = None, *, where: Expr | None = None) -> Aggregate:
    """The result of an `Accumulator` over the values of `of`, or over whole records, in any order."""
    if isinstance(accumulator, type):
        raise TypeError(f"accumulate takes an instance: write {accumulator.__name__}()")
    for name in ("create", "add", "merge", "result", *(["retract"] if hasattr(accumulator, "retract") else [])):
        if not callable(method := getattr(accumulator, name, None)):
            raise TypeError(f"an accumulator needs create, add, merge and result; {accumulator!r} has no method {name}")
        require_sync(method, f"the method {name} of an accumulator")
    return_type(accumulator, "create")
    return _aggregate("accumulate", of, where, accumulator=accumulator)


def return_type(accumulator: Accumulator, method: str) -> Any:
    found = typing.get_type_hints(getattr(accumulator, method)).get("return")
    if found is None:
        raise TypeError(f"{type(accumulator).__name__}.{method} needs a return annotation")
    return found


def _aggregate(kind: str, of: str | Expr | None, where: Expr | None, **options: Any) -> Aggregate:
    if where is not None and not isinstance(where, Expr):
        raise TypeError(f'where= takes an expression, such as col("price") > 100, not {where!r}')
    if of is not None and not isinstance(of, str | Expr):
        raise TypeError(f"{kind} takes the name of a field or an expression, not {of!r}")
    return Aggregate(kind, None if of is None else as_expr(of), where=where, **options)


def _size(n: int) -> int:
    if not isinstance(n, int) or n < 1:
        raise ValueError(f"n must be a number of values, at least 1, not {n!r}")
    return n


def _fraction(q: float) -> float:
    if not isinstance(q, int | float) or not 0 <= q <= 1:
        raise ValueError(f"q must be between 0 and 1, such as 0.99, not {q!r}")
    return float(q)


def _order(kind: str, of: str | Expr | None, by: Order) -> tuple[Expr, ...]:
    by = of if by is None else by
    found = () if by is None else tuple(map(as_expr, [by] if isinstance(by, str | Expr) else by))
    if not found:
        raise ValueError(f'{kind} needs an order, as in {kind}(3, "price") or {kind}(3, by="price")')
    return found


def _require_ordered(aggregate: Aggregate, expr: Expr, schema: FieldTypes) -> None:
    if (kind := type_of(expr, schema)).family in ("list", "struct", "other"):
        raise TypeError(f"{aggregate!r} cannot compare values of type {kind.value}")
