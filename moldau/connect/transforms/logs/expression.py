"""Compiles expressions in a subset of Python's syntax to functions of a record.

Python only parses the text. Each node of the tree becomes a closure of this module, so an expression can reach nothing
but the record's data.
"""

from __future__ import annotations

import ast
import operator
import warnings
from collections.abc import Callable
from typing import Any, NoReturn

from moldau.connect.parsing.common_fields import ALL_LEVELS
from moldau.connect.parsing.severity import PLAIN
from moldau.connect.patterns import Pattern
from moldau.connect.settings import BadSettings
from moldau.connect.transforms.base import NamedField, Record
from moldau.connect.transforms.logs import operations
from moldau.connect.transforms.logs.operations import Binary, as_level, as_severity, as_text, severity_rank
from moldau.connect.transforms.logs.paths import field_of, field_or_parts, path_of, readable

Expression = Callable[[Any, Record], Any]  # of a record's readable value, and the record

_MOST_DEPTH = 100
_OTHER_LEVELS = [name for name in ALL_LEVELS if name != "severity"]
_CONSTANTS = {"true": True, "false": False, "null": None}
_ROOTS: dict[str, Expression] = {
    "value": lambda value, _: value,
    "key": lambda _, record: readable(record.key),
    "topic": lambda _, record: record.topic,
    "headers": lambda _, record: {name: readable(each) for name, each in record.headers},
}
_ORDERS: dict[type, Binary] = {ast.Lt: operator.lt, ast.LtE: operator.le, ast.Gt: operator.gt, ast.GtE: operator.ge}
_ARITHMETIC: dict[type, Binary] = {
    ast.Add: operations.add,
    ast.Sub: operations.arithmetic(operator.sub),
    ast.Mult: operations.arithmetic(operator.mul),
    ast.Div: operations.arithmetic(operator.truediv),
    ast.FloorDiv: operations.arithmetic(operator.floordiv),
    ast.Mod: operations.arithmetic(operator.mod),
}


def compile_expression(
    setting: str, source: str, timeout_ms: int, named_fields: list[NamedField] | None = None, *, is_test: bool = False
) -> Expression:
    """Raises BadSettings with the position of the mistake. The result raises only PatternTimeout.

    The fields of the value that the expression reads are appended to `named_fields`. `is_test`: only the result's
    truth is needed.
    """
    if not source.strip():
        raise BadSettings({setting: "must not be empty"})
    # The parentheses allow line breaks.
    text = f"(\n{source}\n)"
    try:
        with warnings.catch_warnings(action="ignore"):  # "\d" is what a pattern needs
            tree = ast.parse(text, mode="eval")
    except SyntaxError as error:
        lines = source.split("\n")
        line, column = (error.lineno or 2) - 1, error.offset or 1
        if not 1 <= line <= len(lines):
            line, column = len(lines), len(lines[-1]) + 1
        why = error.msg.partition(" (detected")[0].partition(". Perhaps")[0].replace(" or ':='", "")
        hint = "; the syntax is Python's, as in: status == 500 and not path.startswith('/health')"
        raise _mistake(setting, source, line, column, why + hint) from None
    except (ValueError, RecursionError, MemoryError):
        raise BadSettings({setting: "the expression is nested too deeply, or has a null character"}) from None
    compiler = _Compiler(setting, source, timeout_ms, [] if named_fields is None else named_fields)
    return compiler.compile(tree.body, is_test=is_test)


def _mistake(setting: str, source: str, line: int, column: int, why: str) -> BadSettings:
    place = f"line {line}, column {column}" if "\n" in source else f"column {column}"
    return BadSettings({setting: f"at {place}: {why}"})


class _Compiler:
    def __init__(self, setting: str, source: str, timeout_ms: int, named_fields: list[NamedField]) -> None:
        self._named_fields = named_fields
        self._setting = setting
        self._source = source
        self._timeout_ms = timeout_ms
        self._depth = 0

    def compile(self, node: ast.expr, *, is_test: bool = False) -> Expression:
        self._depth += 1
        if self._depth > _MOST_DEPTH:
            self._reject(node, f"the expression is nested more than {_MOST_DEPTH} levels deep")
        compiled = self._compile_test(node) if is_test else self._compile(node)
        self._depth -= 1
        return compiled

    def _compile_test(self, node: ast.expr) -> Expression:
        match node:
            case ast.BoolOp():
                return _first([self.compile(part, is_test=True) for part in node.values], isinstance(node.op, ast.Or))
            case ast.Compare() | ast.UnaryOp(op=ast.Not()):
                return self._compile(node)
        return _applied(operations.is_true, self._compile(node))

    def _compile(self, node: ast.expr) -> Expression:
        match node:
            case ast.Constant(value=None | bool() | int() | float() | str() as constant):
                return lambda _value, _record: constant
            case ast.Name(id=name) if name in _CONSTANTS:
                return self._compile(ast.Constant(_CONSTANTS[name]))
            case ast.Name(id=name) if name in _ROOTS:
                return _ROOTS[name]
            case ast.Subscript(slice=ast.Constant(value=int()) | ast.UnaryOp(ast.USub(), ast.Constant(value=int()))):
                return _applied(operations.item_of, self.compile(node.value), self.compile(node.slice))
            case ast.Name() | ast.Attribute() | ast.Subscript():
                return self._field(node)
            case ast.List(elts=items) | ast.Tuple(elts=items):
                parts = list(map(self.compile, items))
                return lambda value, record: [each(value, record) for each in parts]
            case ast.BoolOp(op=ast.Or()):  # it gives a default, which must not replace the text "false"
                return _first(list(map(self.compile, node.values)), True)
            case ast.BoolOp():
                return _first(list(map(self.compile, node.values)), False, operations.is_true)
            case ast.UnaryOp(op=ast.Not()):
                return _applied(operator.not_, self.compile(node.operand, is_test=True))
            case ast.UnaryOp(op=ast.USub()):
                return _applied(_ARITHMETIC[ast.Sub], self.compile(ast.Constant(0)), self.compile(node.operand))
            case ast.BinOp() if type(node.op) in _ARITHMETIC:
                return self._arithmetic(node)
            case ast.IfExp():
                test = self.compile(node.test, is_test=True)
                then, otherwise = self.compile(node.body), self.compile(node.orelse)
                return lambda value, record: (then if test(value, record) else otherwise)(value, record)
            case ast.Compare():
                lefts = [node.left, *node.comparators]
                return _first(list(map(self._comparison, lefts, node.ops, node.comparators)), False)
            case ast.Call(func=ast.Name(id=name), keywords=[]):
                return self._call(node, name, node.args)
            case ast.Call(func=ast.Attribute(value=first, attr=name), keywords=[]):
                return self._call(node, name, [first, *node.args])
        return self._reject(node, "this is not supported; use fields, constants, operators and functions")

    def _reference(self, node: ast.expr) -> tuple[Expression | None, str]:
        """What has the field, which is None for the record's value, and the field's dotted name."""
        names: list[str] = []
        while True:
            match node:
                case ast.Attribute(value=node, attr=name):
                    names.insert(0, name)
                case ast.Subscript(value=node, slice=ast.Constant(value=str(name))):
                    names.insert(0, name)
                case ast.Name(id=name) if name not in _CONSTANTS and name not in _ROOTS:
                    return None, ".".join([name, *names])
                case ast.Name(id="value") if names:
                    return None, ".".join(names)
                case _ if names:
                    return self.compile(node), ".".join(names)
                case _:
                    self._reject(node, "expected a field, such as user.name, value['user-agent'] or tags[0]")

    def _field(self, node: ast.expr) -> Expression:
        owner, name = self._reference(node)
        if owner is None and name == "level":
            return lambda value, _: _level_of(value)
        if owner is None:
            self._named_fields.append(NamedField(name, is_nested=True, has_parts=True))
            return lambda value, _: field_or_parts(value, name)
        return _applied(lambda data: field_of(data, name) if isinstance(data, dict) else None, owner)

    def _arithmetic(self, node: ast.BinOp) -> Expression:
        names = all(isinstance(each, ast.Name | ast.Attribute) for each in (node.left, node.right))
        if isinstance(node.op, ast.Sub) and names and node.left.end_col_offset == node.right.col_offset - 1:
            self._reject(node, "write a field with a dash as value['user-agent'], and a subtraction with spaces")
        return _applied(_ARITHMETIC[type(node.op)], self.compile(node.left), self.compile(node.right))

    def _comparison(self, left: ast.expr, sign: ast.cmpop, right: ast.expr) -> Expression:
        sides = self.compile(left), self.compile(right)
        is_severity = any(isinstance(each, ast.Name) and each.id == "severity" for each in (left, right))
        if type(sign) in _ORDERS:
            texts = [each for each in (left, right) if isinstance(each, ast.Constant) and type(each.value) is str]
            levels = [each for each in texts if severity_rank(each.value) is not None and str(each.value).isalpha()]
            if is_severity and texts != levels:
                self._reject(texts[0], "the severities are debug, info, warning, error and critical")
            if is_severity or levels:
                sides = _applied(severity_rank, sides[0]), _applied(severity_rank, sides[1])
            return _applied(operations.comparison(_ORDERS[type(sign)]), *sides)
        if is_severity:
            sides = _applied(_severities, sides[0]), _applied(_severities, sides[1])
        elif _is_level(left) and isinstance(sign, ast.Eq | ast.NotEq | ast.In | ast.NotIn):
            sides = _as_levels(*sides)
        elif _is_level(right) and isinstance(sign, ast.Eq | ast.NotEq):
            sides = _as_levels(sides[1], sides[0])
        if isinstance(sign, ast.Is | ast.IsNot) and ast.unparse(right) not in ("None", "True", "False", *_CONSTANTS):
            self._reject(right, "`is` compares only with None, True and False; use ==")
        test = _applied(operations.is_in if isinstance(sign, ast.In | ast.NotIn) else operations.equal, *sides)
        return _applied(operator.not_, test) if isinstance(sign, ast.NotEq | ast.NotIn | ast.IsNot) else test

    def _call(self, node: ast.expr, name: str, arguments: list[ast.expr]) -> Expression:
        arities = {"exists": 1, "matches": 2} | {each: known[0] for each, known in operations.FUNCTIONS.items()}
        if name not in arities:
            self._reject(node, f"there is no function {name}; available: {', '.join(sorted(arities))}")
        if len(arguments) != arities[name]:
            self._reject(node, f"{name} takes {'one argument' if arities[name] == 1 else 'two arguments'}")
        if name == "exists":
            owner, field = self._reference(arguments[0])
            return _applied(
                lambda data: field_or_parts(data, field) is not None or path_of(data, field) is not None,
                owner or _ROOTS["value"],
            )
        if name == "matches":
            search = self._pattern(arguments[1]).search
            return _applied(
                lambda data: (text := as_text(data)) is not None and search(text) is not None,
                self.compile(arguments[0]),
            )
        return _applied(operations.FUNCTIONS[name][1], *map(self.compile, arguments))

    def _pattern(self, node: ast.expr) -> Pattern:
        if not isinstance(node, ast.Constant) or not isinstance(node.value, str):
            self._reject(node, "the regular expression must be a text in quotes")
        if "\b" in node.value:
            self._reject(node, r"\b is a backspace here; write r before the quotes, as in r'\bword\b'")
        try:
            return Pattern(self._setting, node.value, self._timeout_ms)
        except BadSettings as bad:
            self._reject(node, bad.problems[self._setting])

    def _reject(self, node: ast.expr, why: str) -> NoReturn:
        lines = self._source.split("\n")
        line = min(max(node.lineno - 1, 1), len(lines))
        column = len(lines[line - 1].encode()[: node.col_offset].decode(errors="ignore")) + 1
        raise _mistake(self._setting, self._source, line, column, why) from None


def _applied(function: Callable[..., Any], first: Expression, second: Expression | None = None) -> Expression:
    if second is None:
        return lambda value, record: function(first(value, record))
    return lambda value, record: function(first(value, record), second(value, record))


def _first(parts: list[Expression], truth: bool, truth_of: Callable[[Any], bool] = bool) -> Expression:
    """The first result that has this truth, or else the last: Python's `or` and `and`."""

    def evaluate(value: Any, record: Record) -> Any:
        result = None
        for part in parts:
            if truth_of(result := part(value, record)) is truth:
                break
        return result

    return parts[0] if len(parts) == 1 else evaluate


def _is_level(node: ast.expr) -> bool:
    return isinstance(node, ast.Name) and node.id == "level"


def _level_of(value: Any) -> Any:
    """Without the field `level`: the one that the severity was read from, or else the severity."""
    level = field_of(value, "level")
    if level is not None or (severity := field_of(value, "severity")) == PLAIN or severity_rank(severity) is None:
        return level
    for name in filter(value.__contains__, _OTHER_LEVELS) if type(value) is dict else ():
        if type(other := value[name]) is str and other.isalpha() and as_severity(other) == severity:
            return other
    return severity


def _as_levels(level: Expression, other: Expression) -> tuple[Expression, Expression]:
    """The sides of a comparison with `level`. Each name on the other side that means the level becomes equal to it."""

    def spelled_alike(value: Any, record: Record) -> Any:
        own, wanted = level(value, record), other(value, record)
        if type(wanted) is list:
            return [as_level(name, own) for name in wanted]
        return as_level(wanted, own)

    return level, spelled_alike


def _severities(value: Any) -> Any:
    return list(map(as_severity, value)) if type(value) is list else as_severity(value)
