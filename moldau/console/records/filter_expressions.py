"""The record filter language: a subset of Python's expression syntax, with its own interpreter.

    value["status"] == "failed" and "eu" in headers["region"]

The names are key, value, headers, partition, offset and timestamp (ms). A missing field is None, and is neither larger
nor smaller than anything. There are no attributes, loops or user functions, so evaluation takes at most one step per
node of the expression.
"""

from __future__ import annotations

import ast
import math
import operator
from collections.abc import Callable, Mapping
from decimal import Context, Decimal, localcontext
from typing import Any

from moldau.serialization.schemas.exact_json import ExactNumber, number

LENGTH_MAX = 2000
STEPS_MAX = 200
_DECIMALS = Context(prec=100)  # for arithmetic with numbers that a double cannot hold

FilterVariables = Mapping[str, Any]
Evaluator = Callable[[FilterVariables], Any]

NAMES = ("key", "value", "headers", "partition", "offset", "timestamp")


class InvalidFilter(ValueError):
    """An invalid filter expression."""


def compile_expression(text: str) -> Callable[[FilterVariables], bool]:
    """A predicate over a record's fields. Raises InvalidFilter."""
    if len(text) > LENGTH_MAX:
        raise InvalidFilter(f"a filter may have at most {LENGTH_MAX} characters")
    try:
        tree = ast.parse(text.strip(), mode="eval")
        parts = sum(1 for _ in ast.walk(tree))
        if parts > STEPS_MAX * 2:
            raise InvalidFilter(f"a filter may have at most about {STEPS_MAX} parts")
        for node in ast.walk(tree):
            if isinstance(node, ast.Constant) and isinstance(node.value, float):
                node.value = number(ast.get_source_segment(text.strip(), node) or repr(node.value))
        step = _step(tree.body)
    except SyntaxError as error:
        raise InvalidFilter(f"{error.msg} (character {error.offset})") from None
    except (RecursionError, MemoryError, ValueError) as error:
        raise error if isinstance(error, InvalidFilter) else InvalidFilter("the filter cannot be parsed") from None
    return lambda names: bool(step(names))


def _step(node: ast.expr) -> Evaluator:
    made = _KINDS.get(type(node))
    if made is None:
        example = 'value["status"] == "failed" and partition == 3'
        raise InvalidFilter(f"{ast.unparse(node)[:60]!r} is not in the filter language, which is like {example}")
    return made(node)


def _name(node: ast.Name) -> Evaluator:
    if node.id not in NAMES:
        raise InvalidFilter(f"{node.id} is not a record field: use {', '.join(NAMES)}, or put a string in quotes")
    name = node.id
    return lambda names: names[name]


def _constant(node: ast.Constant) -> Evaluator:
    if not isinstance(node.value, str | int | float | bool | None):
        raise InvalidFilter(f"{ast.unparse(node)[:60]} is neither a string nor a number")
    value = node.value
    return lambda _: value


def _items(node: ast.List | ast.Tuple | ast.Set) -> Evaluator:
    steps = [_step(each) for each in node.elts]
    return lambda names: [step(names) for step in steps]


def _subscript(node: ast.Subscript) -> Evaluator:
    if isinstance(node.slice, ast.Slice):
        raise InvalidFilter("filters do not support slices")
    container, index = _step(node.value), _step(node.slice)

    def take(names: FilterVariables) -> Any:
        held = container(names)
        try:
            return held[index(names)] if isinstance(held, dict | list) else None
        except (KeyError, IndexError, TypeError):
            return None

    return take


def _logic(node: ast.BoolOp) -> Evaluator:
    steps = [_step(each) for each in node.values]
    if isinstance(node.op, ast.And):
        return lambda names: all(step(names) for step in steps)
    return lambda names: any(step(names) for step in steps)


def _sign(node: ast.UnaryOp) -> Evaluator:
    step = _step(node.operand)
    if isinstance(node.op, ast.Not):
        return lambda names: not step(names)
    if isinstance(node.op, ast.USub):
        return lambda names: _negative(value) if _is_number(value := step(names)) else None
    raise InvalidFilter(f"{ast.unparse(node)[:60]!r} is not in the filter language")


def _arithmetic(node: ast.BinOp) -> Evaluator:
    calculate = _ARITHMETIC.get(type(node.op))
    if calculate is None:
        raise InvalidFilter("filters support only + - * / % on numbers")
    left, right = _step(node.left), _step(node.right)

    def result(names: FilterVariables) -> Any:
        one, other = left(names), right(names)
        if not (_is_number(one) and _is_number(other)):
            return None
        try:
            if isinstance(one, ExactNumber) or isinstance(other, ExactNumber):
                with localcontext(_DECIMALS):
                    return number(str(calculate(_exact(one), _exact(other))))
            return calculate(one, other)
        except (ArithmeticError, TypeError, ValueError):
            return None

    return result


def _comparison(node: ast.Compare) -> Evaluator:
    first = _step(node.left)
    pairs = [(_COMPARISONS.get(type(op)), _step(each)) for op, each in zip(node.ops, node.comparators, strict=True)]
    if any(compare is None for compare, _ in pairs):
        raise InvalidFilter("filters compare with == != < <= > >= in, not in, is None")

    def holds(names: FilterVariables) -> bool:
        one = first(names)
        for compare, step in pairs:
            other = step(names)
            try:
                if not compare(*_comparable(one, other)):  # type: ignore[misc]
                    return False
            except (TypeError, ArithmeticError, RecursionError):  # such as a string and a number, None, or NaN
                return False
            one = other
        return True

    return holds


def _call(node: ast.Call) -> Evaluator:
    name = node.func.id if isinstance(node.func, ast.Name) else ""
    function = _FUNCTIONS.get(name)
    if function is None or node.keywords or len(node.args) != 1:
        raise InvalidFilter(f"{ast.unparse(node)[:60]!r}: the functions are {', '.join(_FUNCTIONS)}, with one argument")
    step = _step(node.args[0])

    def call(names: FilterVariables) -> Any:
        try:
            return function(step(names))
        except (TypeError, ValueError, AttributeError, OverflowError):
            return None

    return call


def _whole(value: Any) -> int:
    return int(_exact(value) if isinstance(value, ExactNumber) and math.isfinite(value) else value)


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float)


def _negative(value: float) -> float:
    if isinstance(value, ExactNumber):
        return ExactNumber(value.digits[1:] if value.digits.startswith("-") else f"-{value.digits.lstrip('+')}")
    return -value


def _comparable(one: Any, other: Any) -> tuple[Any, Any]:
    """Numbers compare by their decimal digits, not by the nearest doubles."""
    if isinstance(one, str | None) or isinstance(other, str | None):
        return one, other
    return _exact(one), _exact(other)


def _exact(value: Any) -> Any:
    if isinstance(value, float):
        return Decimal(str(value))
    if isinstance(value, list):
        return [_exact(item) for item in value]
    if isinstance(value, dict):
        return {key: _exact(item) for key, item in value.items()}
    return value


def _within(one: Any, other: Any) -> bool:
    """`in`: a substring of a string, a key of an object, or an item of a list."""
    if isinstance(other, str):
        return isinstance(one, str) and one in other
    return isinstance(other, dict | list) and one in other


_ARITHMETIC: dict[type[ast.operator], Callable[[Any, Any], Any]] = {
    ast.Add: operator.add,
    ast.Sub: operator.sub,
    ast.Mult: operator.mul,
    ast.Div: operator.truediv,
    ast.Mod: operator.mod,
}
_COMPARISONS: dict[type[ast.cmpop], Callable[[Any, Any], bool]] = {
    ast.Eq: operator.eq,
    ast.NotEq: operator.ne,
    ast.Lt: operator.lt,
    ast.LtE: operator.le,
    ast.Gt: operator.gt,
    ast.GtE: operator.ge,
    ast.In: _within,
    ast.NotIn: lambda one, other: not _within(one, other),
    ast.Is: operator.is_,
    ast.IsNot: operator.is_not,
}
_FUNCTIONS: dict[str, Callable[[Any], Any]] = {
    "len": len,
    "lower": lambda value: value.lower(),
    "upper": lambda value: value.upper(),
    "int": lambda value: _whole(value) if len(str(value)) < 40 else None,
    "float": lambda value: number(str(value).strip()) if isinstance(value, str | ExactNumber) else float(value),
}
_KINDS: dict[type[ast.expr], Callable[[Any], Evaluator]] = {
    ast.Name: _name,
    ast.Constant: _constant,
    ast.List: _items,
    ast.Tuple: _items,
    ast.Set: _items,
    ast.Subscript: _subscript,
    ast.BoolOp: _logic,
    ast.UnaryOp: _sign,
    ast.BinOp: _arithmetic,
    ast.Compare: _comparison,
    ast.Call: _call,
}
