"""Expressions are checked when the program is built, so a misspelt field fails before anything runs.

A field of a plain dict, or one annotated with `Any`, gets its type from its use. A record fails if the field has
another type. A missing field is null.

| Use | The field is read as |
|---|---|
| `col("n", int)` | the given type: a plain one, `datetime`, `date`, `Decimal`, `UUID`, or a list of one |
| with a constant or a typed field, as in `col("n") + 1` | that type, but `float` in `col("n") > 1` and with `/` |
| as a condition | `bool` |
| `.dt` | `datetime` |
| `mean`, quantiles | `float` |
| `select`, `is_null`, `count`, `first`, `last`, `collect` | whatever it is |
| `sum`, `min`, `max`, `by=` | The program is rejected until you give a type. |
| anything else, such as `group_by("page")` | `str` |

In such a field, a JSON number with a fraction or an exponent becomes a `float`, even if it only passes through. So
`12345678901234567.89` is written as `1.2345678901234568e16`, and `12.50` as `12.5`. To keep the digits, declare the
field as `Decimal`, which is written as a JSON string. With `value=bytes`, whole values stay as they are.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Any

from moldau.streams.dsl.values.column_functions import ColumnFunctionExpr
from moldau.streams.dsl.values.expressions import Expr, FieldExpr, LiteralExpr, OperationExpr, TypedLiteralExpr
from moldau.streams.dsl.values.field_types import (
    DECIMAL_PLACES,
    DECLARABLE,
    PRESENCE,
    TYPE_MARK,
    FieldSchema,
    FieldType,
    FieldTypes,
    decimal_type,
    field_type,
    list_type,
)

COMPARISONS = ("==", "!=", "<", "<=", ">", ">=")
ARITHMETIC = ("+", "-", "*", "/", "//", "%")
DATE_PARTS = ("year", "month", "day", "weekday")
EXACT_FLOAT_MAX = 1 << 53

_PLACES_MAX = 28  # leaves ten digits before the point
_NUMBERS = ("int", "float")
_TEXT_RESULTS = {
    "str.starts_with": FieldType.BOOL,
    "str.ends_with": FieldType.BOOL,
    "str.contains": FieldType.BOOL,
    "str.matches": FieldType.BOOL,
    "str.len_chars": FieldType.INT,
    "str.split": list_type(FieldType.STR),
}
_CASTS = {
    "int": ("float", "str", "bool", "decimal", "datetime", "enum"),
    "float": ("int", "str", "decimal"),
    "str": ("int", "float", "bool", "bytes", "decimal", "datetime", "date", "uuid", "enum"),
    "bytes": ("str",),
    "decimal": ("int", "float", "str"),
    "datetime": ("int", "str"),
    "date": ("str",),
}


def type_of(expr: Expr, schema: FieldTypes) -> FieldType:
    """The type of an expression. Raises ValueError for an unknown field, TypeError for a type error."""
    if isinstance(expr, FieldExpr):
        kind = _schema(schema)[expr.name]
        if not kind.has_column:
            raise TypeError(f"the field {expr.name!r} has a type that expressions cannot use: use a Python function")
        return FieldType.STR if kind is FieldType.ANY else kind
    if isinstance(expr, LiteralExpr):
        return expr.kind if isinstance(expr, TypedLiteralExpr) else _literal(expr.value)
    if isinstance(expr, ColumnFunctionExpr):
        for operand in expr.of:
            type_of(operand, schema)
        return expr.kind
    if not isinstance(expr, OperationExpr):
        raise TypeError(f"{expr!r} is not an expression")
    try:
        return _operation(expr, schema)
    except TypeError as error:
        name = next((each.name for each in expr.of if isinstance(each, FieldExpr) and _is_untyped(each, schema)), None)
        hint = f"; {name!r} has no declared type: give one, as in col({name!r}, int)"
        raise (error if name is None else TypeError(f"{error}{hint}")) from None


def _schema(schema: FieldTypes) -> FieldSchema:
    return schema if isinstance(schema, FieldSchema) else FieldSchema(schema)


def _literal(value: Any) -> FieldType:
    if isinstance(value, Decimal):
        exponent = value.as_tuple().exponent
        if not isinstance(exponent, int) or -exponent > _PLACES_MAX:
            raise TypeError(f"{value!r} must be finite and have at most {_PLACES_MAX} decimal places")
        return decimal_type(max(0, -exponent))
    if isinstance(value, datetime) and value.utcoffset() is None:
        raise TypeError(f"{value!r} has no time zone")
    kind = field_type(type(value))
    return FieldType.OTHER if kind is FieldType.ANY else kind


def is_null_literal(expr: Expr) -> bool:
    return isinstance(expr, LiteralExpr) and expr.value is None


def argument(expr: OperationExpr, index: int) -> Any:
    """An operand that is a constant."""
    literal = expr.of[index]
    assert isinstance(literal, LiteralExpr)
    return literal.value


def _operation(expr: OperationExpr, schema: FieldTypes) -> FieldType:
    name, first = expr.name, type_of(expr.of[0], schema)
    if name == "is_null":
        return FieldType.BOOL
    if name == "is_in":
        for value in argument(expr, 1):
            if value is not None:
                common_type(expr, [expr.of[0], LiteralExpr(value)], schema)
        return FieldType.BOOL
    if name in COMPARISONS or name == "fill_null":
        kind = common_type(expr, expr.of, schema)
        return kind if name == "fill_null" else FieldType.BOOL
    if name == "when":
        _require(expr, [first], "bool")
        results = [each for each in expr.of[1:] if not is_null_literal(each)]
        return common_type(expr, results or expr.of[1:], schema)
    if name in ("&", "|", "~"):
        _require(expr, [type_of(each, schema) for each in expr.of], "bool")
        return FieldType.BOOL
    if name in ARITHMETIC:
        return _arithmetic(expr, first, type_of(expr.of[1], schema))
    if name.startswith("str."):
        takes_text = name in _TEXT_RESULTS and len(expr.of) > 1
        _require(expr, [first, *([type_of(expr.of[1], schema)] if takes_text else [])], "str")
        return _TEXT_RESULTS.get(name, FieldType.STR)
    if name.startswith("dt."):
        return _temporal(expr, first)
    if name.startswith("list."):
        return _list(expr, first)
    return _conversion(expr, first)


def common_type(expr: Expr, operands: Sequence[Expr], schema: FieldTypes) -> FieldType:
    """The type in which the operands of `expr` are compared or chosen from."""
    kinds = [type_of(each, schema) for each in operands]
    first, last = kinds[0], kinds[-1]
    families = {kind.family for kind in kinds}
    if families in ({"decimal"}, {"decimal", "int"}):
        return _decimal(max(first.scale, last.scale), kinds)
    if families == {"int", "float"}:
        return FieldType.FLOAT
    for enum, other, operand in ((first, last, operands[-1]), (last, first, operands[0])):
        if enum.family == "enum" and other is enum.item:
            if not isinstance(operand, LiteralExpr):
                return other
            if operand.value not in [member.value for member in enum.python]:
                raise TypeError(f"{expr!r}: {operand.value!r} is not a value of {enum.python.__name__}")
            return enum
    if first.value != last.value or not first.has_column or (first.family == "enum" and first.python != last.python):
        raise TypeError(f"{expr!r} compares {first.value} with {last.value}{_decimal_hint(families)}")
    return first


def _decimal(scale: int, operands: Sequence[FieldType]) -> FieldType:
    return decimal_type(scale, is_padded=any(kind.is_padded for kind in operands))


def _decimal_hint(families: set[str]) -> str:
    return ': write a constant as Decimal("0.1"), or use cast()' if families == {"decimal", "float"} else ""


def _arithmetic(expr: OperationExpr, left: FieldType, right: FieldType) -> FieldType:
    name, families, second = expr.name, {left.family, right.family}, expr.of[1]
    if name == "+" and families == {"str"}:
        return FieldType.STR
    if name in "+-" and left is FieldType.DATETIME and isinstance(getattr(second, "value", None), timedelta):
        return left
    if "decimal" not in families:
        _require(expr, [left, right], *_NUMBERS)
        return FieldType.FLOAT if name == "/" or "float" in families else FieldType.INT
    if name in ("//", "%") or not families <= {"decimal", "int"}:
        raise TypeError(f"{expr!r} is not defined for {left.value} and {right.value}{_decimal_hint(families)}")
    if name == "/":
        return decimal_type(max(left.scale, right.scale, DECIMAL_PLACES))
    scale = left.scale + right.scale if name == "*" else max(left.scale, right.scale)
    if scale > _PLACES_MAX:
        raise TypeError(f"{expr!r} would have {scale} decimal places: round() a factor first")
    return _decimal(scale, [left, right])


def _temporal(expr: OperationExpr, kind: FieldType) -> FieldType:
    part = expr.name.removeprefix("dt.")
    if kind is not FieldType.DATE or part not in (*DATE_PARTS, "strftime"):
        _require(expr, [kind], "datetime")
    results = {"date": FieldType.DATE, "truncate": FieldType.DATETIME, "strftime": FieldType.STR}
    return results.get(part, FieldType.INT)


def _list(expr: OperationExpr, kind: FieldType) -> FieldType:
    _require(expr, [kind], "list")
    assert kind.item is not None
    if expr.name == "list.contains":
        item = FieldExpr("item")
        if common_type(expr, [item, expr.of[1]], {item.name: kind.item}).value != kind.item.value:
            raise TypeError(f"{expr!r} needs a constant of type {kind.item.value}")
        return FieldType.BOOL
    if expr.name in ("list.sum", "list.mean"):
        _require(expr, [kind.item], *_NUMBERS, "decimal")
    if expr.name in ("list.min", "list.max"):
        _require(expr, [kind.item], *_NUMBERS, "decimal", "str", "datetime", "date")
    return {"list.len": FieldType.INT, "list.mean": FieldType.FLOAT}.get(expr.name, kind.item)


def _conversion(expr: OperationExpr, kind: FieldType) -> FieldType:
    if expr.name == "field":
        _require(expr, [kind], "struct")
        return FieldSchema(dict(kind.fields)).at([argument(expr, 1)])
    if expr.name == "cast":
        target = DECLARABLE[argument(expr, 1)]
        if target.family == kind.family:
            return kind
        if kind.family not in _CASTS.get(target.family, ()):
            raise TypeError(f"{expr!r}: {kind.value} cannot be cast to {target.family}")
        return target
    _require(expr, [kind], *_NUMBERS, "decimal")
    if expr.name == "round" and kind.family == "decimal":
        return decimal_type(min(argument(expr, 1), _PLACES_MAX), is_padded=True)
    return kind


def _require(expr: OperationExpr, kinds: list[FieldType], *families: str) -> None:
    for kind in kinds:
        if kind.family not in families:
            raise TypeError(f"{expr!r} needs {' or '.join(families)}, not {kind.value}")


def inferred(expr: Expr, schema: FieldTypes, wanted: str = "") -> Expr:
    """`expr`, with a type for each undeclared field whose use decides it. `wanted`: that of `expr`, if it is one."""
    if isinstance(expr, FieldExpr):
        return FieldExpr(f"{expr.name}{TYPE_MARK}{wanted}") if wanted and _is_untyped(expr, schema) else expr
    if not isinstance(expr, OperationExpr):
        return expr
    name = expr.name
    operands = [inferred(each, schema) for each in expr.of]
    if isinstance(expr, ColumnFunctionExpr):
        return replace(expr, of=tuple(operands))
    if not any(_is_untyped(each, schema) for each in operands):
        return OperationExpr(name, tuple(operands))
    if name == "when":
        operands[0] = inferred(operands[0], schema, "bool")
    wanted = _operand_type(name, operands[1:] if name == "when" else operands, schema)
    return OperationExpr(name, tuple(inferred(each, schema, wanted) for each in operands))


def _operand_type(name: str, operands: list[Expr], schema: FieldTypes) -> str:
    if name in ("&", "|", "~", "is_null") or name.startswith("dt."):
        return PRESENCE if name == "is_null" else "datetime" if name.startswith("dt.") else "bool"
    last = operands[-1]
    if name == "is_in" and isinstance(last, LiteralExpr):
        operands = [LiteralExpr(value) for value in last.value]
    known = [each for each in operands if not _is_untyped(each, schema) and not is_null_literal(each)]
    if not known or name not in (*COMPARISONS, *ARITHMETIC, "is_in", "fill_null", "when", "list.contains"):
        return "float" if name in ("/", "round") else ""
    kind = type_of(known[0], schema)
    kind = decimal_type() if kind.family == "decimal" else kind.item if kind.family == "enum" and kind.item else kind
    is_small = all(isinstance(each, LiteralExpr) and kind is FieldType.INT and _is_small(each) for each in known)
    if kind is FieldType.INT and (name == "/" or (is_small and name in ("<", "<=", ">", ">="))):
        return "float"  # `> 3` says nothing about fractions; an integer that a float cannot hold fails
    found = list_type(kind).value if name == "list.contains" else kind.value
    return found if found in DECLARABLE else ""


def _is_small(literal: LiteralExpr) -> bool:
    return isinstance(literal.value, int) and abs(literal.value) < EXACT_FLOAT_MAX


def _is_untyped(expr: Expr, schema: FieldTypes) -> bool:
    return isinstance(expr, FieldExpr) and _schema(schema)[expr.name] is FieldType.ANY
