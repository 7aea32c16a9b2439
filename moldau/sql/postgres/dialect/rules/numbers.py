"""Translates the operators, functions and casts of integers, floats and booleans."""

from __future__ import annotations

import re
from decimal import Decimal
from itertools import product

from moldau.sql.postgres.dialect.errors import invalid
from moldau.sql.postgres.dialect.model import (
    FLOAT4,
    FLOAT8,
    INTEGERS,
    TEXT,
    Type,
    Value,
    typed,
)
from moldau.sql.postgres.dialect.overloads import common_type
from moldau.sql.postgres.dialect.table import (
    Call,
    Context,
    cast_rule,
    checked,
    fill,
    python_function,
    rewritten,
    rule,
    same,
)

_INTEGER = "int2|int4|int8"
_FLOAT = "float4|float8"
_DOUBLE_DIGITS = 15
_BOOLEAN_TEXT = {"t|tr|tru|true|y|ye|yes|on|1": "true", "f|fa|fal|fals|false|n|no|of|off|0": "false"}


def _arithmetic(call: Call) -> str:
    """Compute in the wider type. DuckDB's `//` truncates only integers, and fails for a zero divisor of any type."""
    left, right = call.context.unify(call.arguments)
    symbol = {"/": "//", "mod": "%"}.get(call.name, call.name)
    return f"{left} {symbol} {right}"


for _group in (INTEGERS, (FLOAT4, FLOAT8)):
    for _symbol, _left, _right in product("+-*/", _group, _group):
        rule(f"{_symbol}({_left.name}, {_right.name}) -> {common_type([_left, _right]).name}")(_arithmetic)
for _name in ("%", "mod", "&", "|"):
    rule(f"{_name}({_INTEGER}, $1) -> $1")(_arithmetic)
for _name in ("-", "+", "abs"):
    same(f"{_name}({_INTEGER}|{_FLOAT}) -> $1")
for _name in ("ceil", "ceiling", "floor", "trunc", "sign", "cbrt", "radians", "atan", "sinh", "cosh", "tanh", "asinh"):
    same(f"{_name}(float8) -> float8")
for _name in ("sin", "cos", "tan"):
    rewritten(f"{_name}(float8) -> float8", checked("isinf({0})", "input is out of range", f"{_name}({{0}})"))
for _name in ("asin", "acos"):
    rewritten(f"{_name}(float8) -> float8", checked("abs({0}) > 1", "input is out of range", f"{_name}({{0}})"))
for _name in ("ln", "log", "log10"):
    rewritten(
        f"{_name}(float8) -> float8", checked("{0} <= 0", "a logarithm needs a positive number", f"{_name}({{0}})")
    )
for _name in ("sqrt", "|/"):
    rewritten(
        f"{_name}(float8) -> float8", checked("{0} < 0", "cannot take square root of a negative number", "sqrt({0})")
    )
for _name in ("power", "pow", "^"):
    rewritten(
        f"{_name}(float8, float8) -> float8",
        checked(
            "({0} < 0 AND {1} <> floor({1})) OR (isfinite({0} + {1}) AND isinf(pow({0}, {1})))",
            "the power is undefined or too large",
            "pow({0}, {1})",
        ),
    )
same(f"~({_INTEGER}) -> $1", "gcd(int4|int8, $1) -> $1", "lcm(int4|int8, $1) -> $1")
same("pi() -> float8", "random() -> float8", "atan2(float8, float8) -> float8")
rewritten(f"@({_INTEGER}|{_FLOAT}|numeric) -> $1", "abs({0})")
rewritten(f"#({_INTEGER}, $1) -> $1", "xor({0}, {1})")
for _symbol in ("<<", ">>"):
    rewritten(f"{_symbol}(int2|int4, int4) -> $1", f"{{0}} {_symbol} ({{1}} & 31)")
    rewritten(f"{_symbol}(int8, int4) -> int8", f"{{0}} {_symbol} ({{1}} & 63)")
rewritten("||/(float8) -> float8", "cbrt({0})")
rewritten("degrees(float8) -> float8", "{0} // radians(1)")
rewritten(
    "exp(float8) -> float8", checked("isfinite({0}) AND exp({0}) IN (0, 'inf')", "value out of range", "exp({0})")
)
rewritten("round(float8) -> float8", "if(abs({0} - trunc({0})) = 0.5, round({0} * 0.5) * 2, round({0}))")


@rule("width_bucket(float8|numeric, $1, $1, int4) -> int4")
def _width_bucket(call: Call) -> str:
    value, low, high, count = call.arguments
    apply = call.context.call
    distance = apply("-", value, low)
    width = apply("-", high, low)
    if value.type == FLOAT8:
        bucket = f"floor({count} * ({distance} // {width}))"
    else:
        bucket = apply("div", apply("*", distance, count), width).sql
    template = (
        "CASE WHEN {2} IS NULL THEN NULL WHEN sign({0}) = -sign({1}) THEN 0 WHEN abs({0}) >= abs({1}) THEN {2} + 1 "
        "WHEN abs({0}) < abs({1}) THEN least({3} + 1, {2}) END"
    )
    message = "width_bucket needs a number, two different finite bounds and a positive count"
    return checked(
        f"{count} <= 0 OR {width} = 0 OR NOT isfinite({width}) OR isnan({value})",
        message,
        template.format(distance, width, count, bucket),
    )


@cast_rule(f"{_INTEGER}|{_FLOAT}", f"{_INTEGER}|{_FLOAT}")
@cast_rule("numeric", _INTEGER)
@cast_rule(f"{_INTEGER}|bool|uuid|time", "text")
@cast_rule("int4", "bool")
@cast_rule("bool", "int4")
@cast_rule("text", "uuid")
def _same_cast(_context: Context, value: Value, _target: Type) -> str:
    return value.sql


@cast_rule("numeric", _FLOAT)
def _numeric_to_float(_context: Context, value: Value, target: Type) -> str:
    """Convert a long number by its text, because DuckDB would round twice."""
    return value.sql if target == FLOAT8 and value.type.precision <= _DOUBLE_DIGITS else typed(value, TEXT).sql


@cast_rule("text", _INTEGER)
def _text_to_integer(_context: Context, value: Value, _target: Type) -> str:
    """Reject a fraction or exponent, which DuckDB would round."""
    pattern = r"\s*[+-]?[0-9]+\s*"
    if value.literal is None:
        message = "invalid input syntax for an integer; cast a fraction to numeric first"
        return fill(checked(f"NOT regexp_full_match({{0}}, '{pattern}')", message, "{0}"), value)
    if not re.fullmatch(pattern, value.literal):
        raise invalid(f'invalid input syntax for an integer: "{value.literal}"')
    return value.sql


@cast_rule("text", _FLOAT)
def _text_to_float(_context: Context, value: Value, _target: Type) -> str:
    return fill(checked("contains({0}, '_')", "invalid input syntax for a float; remove the underscore", "{0}"), value)


@cast_rule("text", "bool")
def _text_to_boolean(_context: Context, value: Value, _target: Type) -> str:
    whens = (
        rf"WHEN regexp_full_match({{0}}, '(?i)\s*({words})\s*') THEN {truth}" for words, truth in _BOOLEAN_TEXT.items()
    )
    return fill(f"CASE {' '.join(whens)} ELSE py_fail('invalid input syntax for type boolean: ' || {{0}}) END", value)


@cast_rule(_FLOAT, "text")
def _float_to_text(_context: Context, value: Value, _target: Type) -> str:
    return f"py_float_text({typed(value, TEXT)}, {_DOUBLE_DIGITS if value.type == FLOAT8 else 6})"


@python_function("VARCHAR", "INTEGER", result="VARCHAR")
def py_float_text(text: str, digits: int) -> str:
    """Convert DuckDB's text of a float to PostgreSQL's, which has an exponent from `digits` whole digits on."""
    number = Decimal(text).normalize()
    if number.is_nan():
        return "NaN"
    if -4 <= number.adjusted() < digits:
        return f"{number:f}"
    return f"{number.scaleb(-number.adjusted()):f}e{number.adjusted():+03}"
