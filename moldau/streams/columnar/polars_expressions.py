"""Compiles DSL expressions to polars expressions.

Integers are 64 bits wide and never wrap: where polars would overflow silently, the expression raises.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from decimal import Decimal
from typing import Any

import polars as pl

from moldau.streams.columnar.column_calls import column_call
from moldau.streams.columnar.columns import DTYPES, to_cell, to_column
from moldau.streams.dsl.values.column_functions import ColumnFunctionExpr
from moldau.streams.dsl.values.expression_types import (
    ARITHMETIC,
    COMPARISONS,
    argument,
    common_type,
    is_null_literal,
    type_of,
)
from moldau.streams.dsl.values.expressions import Expr, FieldExpr, LiteralExpr, OperationExpr
from moldau.streams.dsl.values.field_types import FieldType, FieldTypes

__all__ = ["DTYPES", "checked_sum", "checked_times", "to_polars"]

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
}

# For these operations, all operands except the first are constants.
_METHODS: dict[str, Callable[..., Any]] = {
    "~": lambda a: ~a,
    "is_null": lambda a: a.is_null(),
    "field": lambda a, name: a.struct.field(name),
    "list.len": lambda a: a.list.len().cast(pl.Int64),
    "list.get": lambda a, index: a.list.get(index, null_on_oob=True),
    "list.mean": lambda a: a.cast(pl.List(pl.Float64)).list.mean(),
    "list.min": lambda a: a.list.min(),
    "list.max": lambda a: a.list.max(),
    "str.starts_with": lambda a, b: a.str.starts_with(b),
    "str.ends_with": lambda a, b: a.str.ends_with(b),
    "str.contains": lambda a, b: a.str.contains(b, literal=True),
    "str.matches": lambda a, b: a.str.contains(b),
    "str.to_lowercase": lambda a: a.str.to_lowercase(),
    "str.to_uppercase": lambda a: a.str.to_uppercase(),
    "str.len_chars": lambda a: a.str.len_chars().cast(pl.Int64),
    "str.strip_chars": lambda a, characters: a.str.strip_chars(characters),
    "str.split": lambda a, by: a.str.split(by),
    "str.slice": lambda a, offset, length: a.str.slice(offset, length),
    "str.extract": lambda a, pattern, group: a.str.extract(pattern, group),
    "str.replace": lambda a, pattern, value, literal: a.str.replace(pattern, value, literal=literal),
    "str.replace_all": lambda a, pattern, value, literal: a.str.replace_all(pattern, value, literal=literal),
}

_MICROS = (-62_135_596_800_000_000, 253_402_300_799_999_999)  # the years 1 to 9999, in microseconds since 1970
_DAYS = (-719_162, 2_932_896)
_NUMBERS = ("int", "float", "decimal")


def to_polars(expr: Expr, schema: FieldTypes) -> pl.Expr:
    """Compile an expression to polars. Raise ValueError for an unknown field, and TypeError for a wrong type."""
    compiled = _compiled(expr, schema, None)
    kind = type_of(expr, schema)
    if isinstance(expr, LiteralExpr) or not _has_times(kind):
        return compiled
    # Check the range of the final result only. An operand may be out of range and still be valid in a comparison. For
    # example, "9999-12-31T23:59:59-05:00" is in the year 10000 in UTC.
    return compiled.map_batches(lambda cells: checked_times(cells, expr), DTYPES[kind], is_elementwise=True)


def _has_times(kind: FieldType) -> bool:
    inner = [member for _, member in kind.fields] + ([kind.item] if kind.item else [])
    return kind.has_column and (kind.family in ("datetime", "date") or any(map(_has_times, inner)))


def checked_times(cells: pl.Series, expr: Expr | str) -> pl.Series:
    """Return the column, or raise OverflowError if it has a date or time outside Python's range.

    Without this check, such a value would cause an error later, when its input record is no longer known.
    """
    if cells.dtype == pl.List:
        checked_times(cells.explode(), expr)
    elif cells.dtype == pl.Struct:
        for member in cells.struct.unnest():
            checked_times(member, expr)
    elif cells.dtype.is_temporal():
        first, last = _DAYS if cells.dtype == pl.Date else _MICROS
        numbers: Any = cells.to_physical()
        if (numbers.min() or 0) < first or (numbers.max() or 0) > last:
            raise OverflowError(f"{expr!r} is outside the years 1 to 9999{'' if cells.dtype == pl.Date else ' in UTC'}")
    return cells


def checked_sum(of: pl.Expr, kind: FieldType) -> pl.Expr:
    """Return a sum expression that raises on overflow, where polars' own sum would wrap around."""
    if kind.family == "decimal":
        return of.sum() + of.cast(pl.Float64).sum().cast(DTYPES[kind]) * 0
    return of.cast(pl.Int128).sum().cast(pl.Int64) if kind is FieldType.INT else of.sum()


def _compiled(expr: Expr, schema: FieldTypes, only: pl.Expr | None) -> pl.Expr:
    """Compile an expression and its operands to polars.

    `only` selects the rows that need a result. Polars evaluates all branches of `when` for all rows, so the other rows
    are set to null to keep them from failing.
    """
    kind = type_of(expr, schema)
    if isinstance(expr, FieldExpr):
        column = pl.col(expr.name)
        return column if only is None else pl.when(only).then(column)
    if isinstance(expr, ColumnFunctionExpr):
        return column_call(expr, [_compiled(operand, schema, only) for operand in expr.of], only)
    if isinstance(expr, LiteralExpr):
        return _literal(expr.value, kind)
    assert isinstance(expr, OperationExpr)
    first = _compiled(expr.of[0], schema, only)
    if expr.name == "when":
        return _when(expr, kind, first, schema, only)
    if _may_overflow(expr) and only is not None and not isinstance(expr.of[0], FieldExpr):
        first = pl.when(only).then(first)  # Set the unneeded rows to null, so that they cannot overflow.
    if expr.name in _BINARY:
        return _binary(expr, kind, [first, _compiled(expr.of[1], schema, only)], schema)
    return _method(expr, kind, first, schema, only)


def _literal(value: Any, kind: FieldType) -> pl.Expr:
    """Return a constant of the type `kind`."""
    if not kind.has_column:
        return pl.lit(value)
    if kind.family in ("list", "struct"):
        return pl.lit(to_column("literal", kind, [value])).first()
    return pl.lit(to_cell(kind, value), dtype=DTYPES[kind])


def _when(
    expr: OperationExpr, kind: FieldType, condition: pl.Expr, schema: FieldTypes, only: pl.Expr | None
) -> pl.Expr:
    """Choose between the two branches of `when`. Each branch is compiled only for the rows that take it."""
    is_true = condition.fill_null(False)
    branches = []
    for branch, rows in zip(expr.of[1:], (is_true, ~is_true), strict=True):
        needed = rows if only is None else only & rows
        branches.append(pl.lit(None) if is_null_literal(branch) else _compiled(branch, schema, needed))
    return pl.when(is_true).then(branches[0].cast(DTYPES[kind])).otherwise(branches[1].cast(DTYPES[kind]))


def _method(expr: OperationExpr, kind: FieldType, first: pl.Expr, schema: FieldTypes, only: pl.Expr | None) -> pl.Expr:
    """Apply an operation that is written as a method, such as `cast` or `round`, to its compiled first operand."""
    name = expr.name
    constants = [argument(expr, index) for index in range(1, len(expr.of))]
    if name in _METHODS:
        return _METHODS[name](first, *constants)  # type: ignore[no-any-return]
    source = type_of(expr.of[0], schema)
    if name.startswith("dt."):
        return _temporal(name.removeprefix("dt."), first, source, *constants)
    if name == "is_in":
        known = [value for value in constants[0] if value is not None]
        if source.family in _NUMBERS and any(type(value) is not source.python for value in known):
            return pl.any_horizontal(_compiled(expr.of[0] == value, schema, only) for value in known)
        cells = [to_cell(type_of(LiteralExpr(value), schema), value) for value in known]
        return first.is_in(pl.Series(cells, dtype=DTYPES[source]).implode())
    if name == "list.contains":
        assert source.item is not None
        return first.list.contains(_compiled(expr.of[1], schema, None).cast(DTYPES[source.item]))
    if name == "list.sum":
        return first.list.eval(checked_sum(pl.element(), kind)).list.first()
    if name == "cast":
        return _cast(first, source, kind)
    if kind is FieldType.INT:
        return first.cast(pl.Int128).abs().cast(pl.Int64) if name == "abs" else first
    return first.abs() if name == "abs" else first.round(constants[0], mode="half_to_even").cast(DTYPES[kind])


def _may_overflow(expr: OperationExpr) -> bool:
    if expr.name == "//":  # Division overflows only if the smallest integer is divided by -1.
        divisor = expr.of[1]
        return not isinstance(divisor, LiteralExpr) or divisor.value == -1
    return expr.name in ("+", "-", "*")


def _binary(expr: OperationExpr, kind: FieldType, operands: list[pl.Expr], schema: FieldTypes) -> pl.Expr:
    """Apply a binary operator to compiled operands, without silent overflow or rounding."""
    name = expr.name
    if kind is FieldType.INT and _may_overflow(expr):
        return _BINARY[name](*(side.cast(pl.Int128) for side in operands)).cast(pl.Int64)  # type: ignore[no-any-return]
    if kind is FieldType.DATETIME and name in ARITHMETIC:
        micros = argument(expr, 1) // timedelta(microseconds=1)
        return _datetime(_BINARY[name](operands[0].dt.epoch("us"), pl.lit(micros, pl.Int64)))
    common = common_type(expr, expr.of, schema) if name in COMPARISONS else kind
    if common.family == "decimal":  # Cast to the result's scale first, so that polars does not round.
        operands = [operand.cast(DTYPES[common]) for operand in operands]
    return _BINARY[name](*operands)  # type: ignore[no-any-return]


def _temporal(part: str, time: pl.Expr, kind: FieldType, zone: str, *arguments: Any) -> pl.Expr:
    """Apply the polars `dt` method named `part` to dates or times, in the time zone `zone`."""
    local = time if kind is FieldType.DATE or zone == "UTC" else time.dt.convert_time_zone(zone)
    result: pl.Expr = getattr(local.dt, part)(*arguments)
    if part == "truncate":
        return result.dt.convert_time_zone("UTC")
    return result if part in ("date", "strftime") else result.cast(pl.Int64)


def _cast(value: pl.Expr, given: FieldType, kind: FieldType) -> pl.Expr:
    """Return an expression that converts `value` from the type `given` to the type `kind`."""
    source, target = given.family, kind.family
    if source == target:
        return value
    if (source, target) == ("datetime", "int"):
        return value.dt.epoch("us") // 1000
    if (source, target) == ("int", "datetime"):
        return _datetime(value.cast(pl.Int128) * 1000)
    if (source, target) == ("decimal", "int"):  # Truncate explicitly, because a cast would round.
        unit = pl.lit(10**given.scale, pl.Int128)
        digits = value.to_physical()
        return (digits.abs() // unit * digits.sign()).cast(pl.Int64)
    is_parsed = target in ("decimal", "datetime", "date") and source != "int"
    if is_parsed or (target == "str" and source in ("decimal", "datetime")):
        # Convert in Python, because polars would round, pad with zeros, or guess a format from the first row.
        return value.map_batches(lambda cells: _converted(cells, given, kind), DTYPES[kind], is_elementwise=True)
    return value.cast(DTYPES[kind])


def _converted(cells: pl.Series, given: FieldType, kind: FieldType) -> pl.Series:
    """Cast a column value by value in Python, for the conversions that polars does not do exactly."""
    values = given.from_cells(cells.to_list())
    if kind is FieldType.STR:
        values = [value if value is None else _text(value) for value in values]
    return to_column(cells.name, kind, values, is_untyped=True)


def _text(value: Any) -> str:
    """Format a Decimal without an exponent, or a datetime in ISO 8601."""
    return f"{value:f}" if isinstance(value, Decimal) else str(value.isoformat()).replace("+00:00", "Z")


def _datetime(micros: pl.Expr) -> pl.Expr:
    """Convert microseconds since 1970 to datetimes. The expression fails outside Python's years 1 to 9999."""
    is_valid = micros.is_between(*_MICROS).fill_null(True)
    too_large = pl.lit(1 << 64, pl.Int128)
    return pl.when(is_valid).then(micros).otherwise(too_large).cast(pl.Int64).cast(DTYPES[FieldType.DATETIME])
