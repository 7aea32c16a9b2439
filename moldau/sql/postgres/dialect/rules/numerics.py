"""Translates the operators, functions and casts of numerics.

A numeric is held in a DECIMAL, which has 38 digits and one scale for all rows. DuckDB adds and multiplies these
exactly, but divides them as floats. Quotients, roots and logarithms are therefore computed in Python.
"""

from __future__ import annotations

import decimal
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from decimal import Decimal

from moldau.sql.postgres.dialect.context import unchanged
from moldau.sql.postgres.dialect.errors import unsupported
from moldau.sql.postgres.dialect.model import (
    DIGITS_MAX,
    FLOAT8,
    NUMERIC,
    TEXT,
    Type,
    Value,
    exact_text,
    numeric,
    string,
    typed,
)
from moldau.sql.postgres.dialect.overloads import INTEGER_DIGITS, common_type
from moldau.sql.postgres.dialect.table import Call, Context, cast_rule, fill, python_function, rule

SCALE_MAX = 20
INEXACT = numeric(DIGITS_MAX, SCALE_MAX, is_padded=True)  # holds values whose scale depends on the row

_PRODUCT_SCALE_MAX = 24
_SIGNIFICANT_DIGITS = 16
_MATH = decimal.Context(prec=160, rounding=decimal.ROUND_HALF_UP, Emax=1000, Emin=-1000)
_QUICK_MATH = decimal.Context(prec=45, Emax=1000, Emin=-1000)
_NUMBER = re.compile(r"\s*[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d{1,3})?\s*", re.ASCII)
_OPERATORS = {"+": _MATH.add, "-": _MATH.subtract, "*": _MATH.multiply, "%": _MATH.remainder}
_FUNCTIONS = {
    "sqrt": _QUICK_MATH.sqrt,
    "exp": _QUICK_MATH.exp,
    "ln": _QUICK_MATH.ln,
    "log": _QUICK_MATH.log10,
    "log10": _QUICK_MATH.log10,
}


def digits_of(value: Value) -> str:
    """Return SQL for a numeric's text, without the zeros that only fill the largest scale."""
    text = typed(value, TEXT).sql
    return f"rtrim(rtrim({text}, '0'), '.')" if value.type.is_padded and value.type.scale >= SCALE_MAX else text


@rule("+(numeric, numeric) -> numeric", "-(numeric, numeric) -> numeric")
@rule("%(numeric, numeric) -> numeric", "mod(numeric, numeric) -> numeric")
def _with_common_scale(call: Call) -> Value:
    left, right = call.arguments
    common = common_type([left.type, right.type])
    is_padded = not any(kind.scale == common.scale and not kind.is_padded for kind in (left.type, right.type))
    kind = numeric(common.precision + 1, common.scale, is_padded=is_padded)
    symbol = call.name.replace("mod", "%")
    return _with_text(typed(f"{typed(left, kind)} {symbol} {typed(right, kind)}", kind), symbol, left, right)


@rule("*(numeric, numeric) -> numeric")
def _multiply(call: Call) -> Value:
    left, right = call.arguments
    scale = left.type.scale + right.type.scale
    if scale > _PRODUCT_SCALE_MAX:
        product = f"py_arithmetic({digits_of(left)}, '*', {digits_of(right)})"
        return _with_text(typed(product, INEXACT), "*", left, right)
    kind = numeric(
        left.type.precision + right.type.precision, scale, is_padded=left.type.is_padded or right.type.is_padded
    )
    # Without the cast, DuckDB would limit the product of two short numbers to 18 digits.
    product = f"{typed(left, numeric(kind.precision, left.type.scale))} * {right}"
    return _with_text(typed(product, kind), "*", left, right)


@rule("/(numeric, numeric) -> numeric")
def _divide(call: Call) -> Value:
    left, right = call.arguments
    quotient = f"py_divide({digits_of(left)}, {digits_of(right)})"
    # Dividing by a constant such as 100 is common for every row, and is an exact multiplication.
    if right.literal and (divisor := _number(right.literal)):
        reciprocal = _MATH.divide(1, divisor)
        if left.type.scale + _scale(reciprocal) <= _SIGNIFICANT_DIGITS // 2:
            quotient = call.context.call("*", left, string(f"{reciprocal:f}")).sql
    return replace(_with_text(typed(quotient, INEXACT), "/", left, right), quotient_of=(left, right))


@rule("-(numeric) -> numeric", "+(numeric) -> numeric", "abs(numeric) -> numeric")
def _with_sign(call: Call) -> Value:
    [value] = call.arguments
    templates = {"-": "py_arithmetic('0', '-', {0})", "+": "{0}", "abs": "ltrim({0}, '-')"}
    text = templates[call.name].format(value.text) if value.text else ""
    return replace(typed(unchanged(call), value.type), text=text)


@rule("div(numeric, numeric) -> numeric")
def _whole_quotient(call: Call) -> Value:
    return _divided_units("{0} // {1}", call.context, *call.arguments)


@rule(*(f"{name}(numeric) -> numeric" for name in ("round", "trunc", "floor", "ceil", "ceiling", "sign")))
def _whole_number(call: Call) -> Value:
    [value] = call.arguments
    # Dashboards put each row into a bucket with floor(extract(epoch FROM time) / 300), so that must not need Python.
    if call.name == "floor" and value.quotient_of and max(part.type.scale for part in value.quotient_of) <= 6:
        return _divided_units("({0} - ({0} % {1} + {1}) % {1}) // {1}", call.context, *value.quotient_of)
    return typed(unchanged(call), numeric(value.type.precision - value.type.scale + 1, 0))


@rule("round(numeric, int4) -> numeric", "trunc(numeric, int4) -> numeric")
def _round(call: Call) -> Value:
    value, places = call.arguments
    whole_digits = value.type.precision - value.type.scale + 1
    if places.literal is None or not 0 <= int(places.literal) < DIGITS_MAX:
        is_whole = places.literal is not None and int(places.literal) < 0
        kind = (
            numeric(whole_digits, 0)
            if is_whole
            else numeric(whole_digits + value.type.scale, value.type.scale, is_padded=True)
        )
        return typed(f"py_round({digits_of(value)}, {places}, {call.name == 'trunc'})", kind)
    scale = int(places.literal)
    return typed(f"{call.name}({value}, {scale})", numeric(whole_digits + scale, scale))


@rule(*(f"{name}(numeric) -> numeric" for name in _FUNCTIONS))
def _function(call: Call) -> Value:
    return typed(f"py_numeric_function('{call.name}', {digits_of(call.arguments[0])})", INEXACT)


@rule(*(f"{name}(numeric, numeric) -> numeric" for name in ("power", "pow", "^", "log")))
def _function_with_base(call: Call) -> Value:
    function = "py_logarithm" if call.name == "log" else "py_power"
    return typed(f"{function}({', '.join(map(digits_of, call.arguments))})", INEXACT)


@cast_rule("int2|int4|int8|numeric", "numeric")
def _exact_to_numeric(_context: Context, value: Value, target: Type) -> Value:
    if target != NUMERIC:
        return typed(value, target)
    digits = len(value.literal) if value.literal else INTEGER_DIGITS[value.type.name]
    return replace(typed(value, numeric(digits, 0)), literal=value.literal)


@cast_rule("float4|float8", "numeric")
def _float_to_numeric(context: Context, value: Value, target: Type) -> Value:
    """Round a float to the digits that it can always hold, as PostgreSQL does."""
    digits = 15 if value.type == FLOAT8 else 6
    return _text_to_numeric(context, Value(f"printf('%.{digits}g', {value})", TEXT), target)


@cast_rule("text", "numeric")
def _text_to_numeric(_context: Context, value: Value, target: Type) -> Value:
    if value.literal is None:
        template = r"if(regexp_full_match({0}, '-?\d+(\.\d+)?'), {0}, py_plain_number({0}))"
        return typed(fill(template, value), INEXACT if target == NUMERIC else target)
    text = py_plain_number(value.literal)
    if target != NUMERIC:
        return replace(typed(string(text), target), literal=py_round(text, target.scale, False))
    digits = sum(map(str.isdigit, text))
    if digits > DIGITS_MAX:
        raise unsupported(f"a numeric with more than {DIGITS_MAX} digits", f"write '{value.literal}'::float8")
    return replace(typed(string(text), numeric(digits, len(text.partition(".")[2]))), literal=text)


@cast_rule("numeric", "text")
def _numeric_to_text(_context: Context, value: Value, _target: Type) -> str:
    if value.type.is_padded and value.text:
        return value.text
    if value.type.is_padded:
        raise unsupported("the text of a numeric whose decimal places vary", "fix them with round(..., PLACES)")
    return value.sql


def _with_text(result: Value, symbol: str, left: Value, right: Value) -> Value:
    """Add PostgreSQL's text to an operator's result, if its places vary and the texts of both operands are known."""
    if not (result.type.is_padded and exact_text(left) and exact_text(right)):
        return result
    return replace(result, text=f"py_arithmetic({exact_text(left)}, '{symbol}', {exact_text(right)})")


def _divided_units(template: str, context: Context, left: Value, right: Value) -> Value:
    """Apply an integer division to two numerics, which are counted in units of their last decimal place."""
    scale = max(left.type.scale, right.type.scale)
    units = []
    for value in (left, right):
        if value.literal:
            units.append(f"CAST({int(_MATH.scaleb(_number(value.literal), scale))} AS HUGEINT)")
        elif scale <= _SIGNIFICANT_DIGITS // 2:
            units.append(f"CAST({context.call('*', value, string(str(10**scale)))} AS HUGEINT)")
        else:  # the product would overflow
            digits = typed(typed(value, numeric(DIGITS_MAX, scale)), TEXT)
            units.append(f"CAST(replace({digits}, '.', '') AS HUGEINT)")
    return typed(fill(template, *units), numeric(left.type.precision - left.type.scale + right.type.scale + 1, 0))


@python_function("VARCHAR", result="VARCHAR")
def py_plain_number(text: str) -> str:
    """Return a number without an exponent."""
    return f"{_number(text):f}"


@python_function("VARCHAR", "INTEGER", "BOOLEAN", result="VARCHAR")
def py_round(text: str, places: int, truncates: bool) -> str:
    """Round or truncate a number. Negative `places` count digits before the decimal point."""
    unit = Decimal(1).scaleb(-max(-2 * DIGITS_MAX, min(places, DIGITS_MAX)))
    return f"{Decimal(text).quantize(unit, decimal.ROUND_DOWN if truncates else None, _MATH):f}"


@python_function("VARCHAR", "VARCHAR", "VARCHAR", result="VARCHAR")
def py_arithmetic(left: str, symbol: str, right: str) -> str:
    """Apply an operator, and return its result with the decimal places that PostgreSQL gives it."""
    if symbol == "/":
        return py_divide(left, right)
    if symbol == "%" and not Decimal(right):
        raise ZeroDivisionError("division by zero")
    return f"{_OPERATORS[symbol](Decimal(left), Decimal(right)):zf}"


@python_function("VARCHAR", "VARCHAR", result="VARCHAR")
def py_divide(left: str, right: str) -> str:
    """Return a quotient with the decimal places that PostgreSQL gives it."""
    dividend = Decimal(left)
    divisor = Decimal(right)
    if not divisor:
        raise ZeroDivisionError("division by zero")
    return _rounded(_MATH.divide(dividend, divisor), _quotient_scale(dividend, divisor))


@python_function("BIGINT", "VARCHAR", "VARCHAR", "VARCHAR", result="VARCHAR")
def py_variance(count: int, total: str, squares: str, name: str) -> str | None:
    """Return the variance or standard deviation called `name`, given the sums of the values and of their squares."""
    divisor = Decimal(count * (count if name.endswith("_pop") else count - 1))
    if not divisor:
        return None
    dividend = _MATH.subtract(_MATH.multiply(count, Decimal(squares)), _MATH.multiply(Decimal(total), Decimal(total)))
    scale = _quotient_scale(dividend, divisor)
    variance = _rounded(_MATH.divide(max(dividend, Decimal(0)), divisor), scale)
    return _rounded(_MATH.sqrt(Decimal(variance)), scale) if name.startswith("stddev") else variance


@python_function("VARCHAR[]", "VARCHAR", result="VARCHAR")
def py_variance_of(texts: list[str | None], name: str) -> str | None:
    """Return the variance or standard deviation of a list of values."""
    numbers = [Decimal(text) for text in texts if text]
    with decimal.localcontext(_MATH):
        return py_variance(len(numbers), str(sum(numbers)), str(sum(number * number for number in numbers)), name)


@python_function("VARCHAR", "VARCHAR", result="VARCHAR")
def py_numeric_function(name: str, text: str) -> str:
    """Return a square root, an exponential or a logarithm."""
    number = Decimal(text)
    result = _defined(name, lambda: _FUNCTIONS[name](number))
    weight = 2 * _leading_group(number)[0] + 1 if name == "sqrt" else _magnitude(result)
    return _rounded(result, max(_SIGNIFICANT_DIGITS - weight, _scale(number)))


@python_function("VARCHAR", "VARCHAR", result="VARCHAR")
def py_power(base_text: str, exponent_text: str) -> str:
    """Return a power."""
    base = Decimal(base_text)
    exponent = Decimal(exponent_text)
    result = _defined("power", lambda: _QUICK_MATH.power(base, exponent)) if exponent else Decimal(1)
    return _rounded(result, max(_SIGNIFICANT_DIGITS - _magnitude(result), _scale(base), _scale(exponent)))


@python_function("VARCHAR", "VARCHAR", result="VARCHAR")
def py_logarithm(base: str, text: str) -> str:
    """Return the logarithm to a base."""
    divisor = _defined("log", lambda: _QUICK_MATH.ln(Decimal(base)))
    dividend = _defined("log", lambda: _QUICK_MATH.ln(Decimal(text)))
    result = _defined("log", lambda: _QUICK_MATH.divide(dividend, divisor))
    return _rounded(result, _SIGNIFICANT_DIGITS - _magnitude(dividend) + _magnitude(divisor))


def _defined(name: str, compute: Callable[[], Decimal]) -> Decimal:
    with suppress(decimal.DecimalException):
        if (result := compute()).is_finite() and result.adjusted() < DIGITS_MAX:
            return result
    raise ValueError(f"{name} is undefined or out of range for this argument")


def _number(text: str) -> Decimal:
    if not _NUMBER.fullmatch(text):
        raise ValueError(f'invalid input syntax for type numeric: "{text}"; NaN and Infinity need float8')
    return Decimal(text)


def _scale(number: Decimal) -> int:
    return max(0, -int(number.as_tuple().exponent))


def _magnitude(number: Decimal) -> int:
    """Return a number's decimal logarithm, rounded toward zero."""
    return number.adjusted() + (number.adjusted() < 0)


def _rounded(number: Decimal, scale: int) -> str:
    return f"{_MATH.plus(_MATH.quantize(number, Decimal(1).scaleb(-scale))):f}"


def _leading_group(number: Decimal) -> tuple[int, int]:
    """Return the position and value of a number's first digit in base 10,000, in which PostgreSQL stores it."""
    position = number.adjusted() // 4 if number else 0
    return position, abs(int(_MATH.scaleb(number, -4 * position)))


def _quotient_scale(dividend: Decimal, divisor: Decimal) -> int:
    """Return the scale that gives a quotient at least 16 significant digits, judging by the first digits."""
    dividend_position, dividend_digit = _leading_group(dividend)
    divisor_position, divisor_digit = _leading_group(divisor)
    position = dividend_position - divisor_position - (dividend_digit <= divisor_digit)
    return max(_SIGNIFICANT_DIGITS - 4 * position, _scale(dividend), _scale(divisor))
