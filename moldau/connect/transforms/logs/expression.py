"""Compiles the expressions of log transforms. An expression has Python's syntax, but can only read the record.

`topic`, `key`, `value` and `headers` are parts of the record, and other names are fields of the value. A dotted name
finds a field with dots in its name, or else a nested field. `user` also finds an object that was flattened to
`user.email`.

Severities are ordered: debug, info, warning, error, critical. `<` and `>` use this order if one side is the field
`severity` or a text such as 'warning'. The name `level` also finds fields such as `lvl` and `log.level`, and falls back
to the severity. Comparisons with `level` ignore case, and understand numbers and abbreviations.
"""

from __future__ import annotations

import ast
import operator
from typing import Any

from moldau.connect.parsing.common_fields import ALL_LEVELS
from moldau.connect.parsing.severity import PLAIN
from moldau.connect.patterns import Pattern
from moldau.connect.settings import BadSettings
from moldau.connect.transforms.base import NamedField
from moldau.connect.transforms.logs import operations
from moldau.connect.transforms.logs.operations import as_level, as_severity, severity_rank
from moldau.connect.transforms.logs.paths import field_of, field_or_parts, path_of, readable
from moldau.worker.expressions import (
    CONSTANTS,
    Binary,
    Expression,
    ExpressionCompiler,
    applied,
    first_with_truth,
    written_name,
)

_OTHER_LEVELS = [name for name in ALL_LEVELS if name != "severity"]
_ROOTS: dict[str, Expression] = {
    "value": lambda value, _: value,
    "key": lambda _, record: readable(record.key),
    "topic": lambda _, record: record.topic,
    "headers": lambda _, record: {name: readable(header) for name, header in record.headers},
}
_ORDERS: dict[type, Binary] = {ast.Lt: operator.lt, ast.LtE: operator.le, ast.Gt: operator.gt, ast.GtE: operator.ge}


def compile_expression(
    setting: str, source: str, timeout_ms: int, named_fields: list[NamedField] | None = None, *, is_test: bool = False
) -> Expression:
    """Compile an expression into a function that takes a record's decoded value and the record.

    The fields that the expression reads are appended to `named_fields`. `is_test` means that only the truth of the
    result is needed. Raise BadSettings with the position of any mistake. The returned function raises only
    PatternTimeout.
    """
    compiler = _LogCompiler(setting, source, timeout_ms, [] if named_fields is None else named_fields)
    return compiler.compile(compiler.parse(), is_test=is_test)


class _LogCompiler(ExpressionCompiler):
    example = "status == 500 and not path.startswith('/health')"
    depth_max = 100
    functions = operations.FUNCTIONS
    operators = operations.OPERATORS
    _is_true = staticmethod(operations.is_true)

    def __init__(self, setting: str, source: str, timeout_ms: int, named_fields: list[NamedField]) -> None:
        """Prepare to compile the expression `source` from a transform's setting."""
        super().__init__(source, lambda why: BadSettings({setting: why}))
        self._named_fields = named_fields
        self._setting = setting
        self._timeout_ms = timeout_ms

    def _value(self, node: ast.expr) -> Expression:
        """Compile one syntax node, with the rules of log expressions for fields, indexes, `and` and `or`."""
        match node:
            case ast.Name(id=name) if name in CONSTANTS or name in _ROOTS:
                return _ROOTS.get(name) or super()._value(node)
            case ast.Subscript(slice=ast.Constant(value=int()) | ast.UnaryOp(ast.USub(), ast.Constant(value=int()))):
                return applied(operations.item_of, self.compile(node.value), self.compile(node.slice))
            case ast.Name() | ast.Attribute() | ast.Subscript():
                return self._field(node)
            # Use Python's truthiness here, in which any non-empty text is true. `a or b` gives `a` a default, and that
            # default must not replace the text "false".
            case ast.BoolOp(op=ast.Or()):
                return first_with_truth(list(map(self.compile, node.values)), True)
            case ast.BoolOp():
                return first_with_truth(list(map(self.compile, node.values)), False, operations.is_true)
            case ast.BinOp(ast.Name() | ast.Attribute(), ast.Sub(), ast.Name() | ast.Attribute()):
                if node.left.end_col_offset == node.right.col_offset - 1:
                    self._reject(
                        node, "write a field with a dash as value['user-agent'], and a subtraction with spaces"
                    )
        return super()._value(node)

    def _reference(self, node: ast.expr) -> tuple[Expression | None, str, str]:
        """Split a field reference into (container, dotted name as written, Unicode-normalized name).

        The container is the expression that holds the field, or None for the record's value.
        """
        names: list[tuple[str, str]] = []
        owner = None
        while True:
            match node:
                case ast.Attribute():
                    names.insert(0, (written_name(self.text, node), node.attr))
                    node = node.value
                    continue
                case ast.Subscript(value=node, slice=ast.Constant(value=str(name))):
                    names.insert(0, (name, name))
                    continue
                case ast.Name(id=name) if name not in CONSTANTS and name not in _ROOTS:
                    names.insert(0, (written_name(self.text, node), name))
                case _ if not names:
                    self._reject(node, "expected a field, such as user.name, value['user-agent'] or tags[0]")
                case ast.Name(id="value"):
                    pass
                case _:
                    owner = self.compile(node)
            written, normalized = map(".".join, zip(*names, strict=True))
            return owner, written, normalized

    def _field(self, node: ast.expr) -> Expression:
        """Compile a field reference into a function that reads the field."""
        owner, name, normalized = self._reference(node)
        if owner is None and normalized == "level":
            return lambda value, _: _level_of(value)
        if owner is not None:
            return applied(
                lambda data: field_or_parts(data, _name_in(data, name, normalized)) if isinstance(data, dict) else None,
                owner,
            )
        self._named_fields.append(NamedField(name, is_nested=True, has_parts=True))
        if name == normalized:
            return lambda value, _: field_or_parts(value, name)
        return lambda value, _: field_or_parts(value, _name_in(value, name, normalized))

    def _comparison(self, left: ast.expr, sign: ast.cmpop, right: ast.expr) -> Binary:
        """Return the function for a comparison operator, with special rules for severities and log levels."""
        names = [side.id if isinstance(side, ast.Name) else "" for side in (left, right)]
        if type(sign) in _ORDERS:
            order = operations.comparison(_ORDERS[type(sign)])
            texts = [side for side in (left, right) if isinstance(side, ast.Constant) and type(side.value) is str]
            levels = [text for text in texts if severity_rank(text.value) is not None and str(text.value).isalpha()]
            if "severity" in names and texts != levels:
                self._reject(texts[0], "the severities are debug, info, warning, error and critical")
            if "severity" in names or levels:
                return lambda one, other: order(severity_rank(one), severity_rank(other))
            return order
        is_identity = isinstance(sign, ast.Is | ast.IsNot)
        is_membership = isinstance(sign, ast.In | ast.NotIn)
        if is_identity and ast.unparse(right) not in ("None", "True", "False", *CONSTANTS):
            self._reject(right, "`is` compares only with None, True and False; use ==")
        test = operations.is_in if is_membership else operations.equal
        holds: Binary = test
        if "severity" in names:
            holds = lambda one, other: test(_severities(one), _severities(other))  # noqa: E731
        elif names[0] == "level" and not is_identity:
            holds = lambda level, wanted: test(level, _spelled_like(level, wanted))  # noqa: E731
        elif names[1] == "level" and not is_membership:
            holds = lambda wanted, level: test(level, _spelled_like(level, wanted))  # noqa: E731
        is_negated = isinstance(sign, ast.NotEq | ast.NotIn | ast.IsNot)
        return (lambda one, other: not holds(one, other)) if is_negated else holds

    def _arguments(self, function: str, arguments: list[ast.expr]) -> list[Expression]:
        """Compile the arguments of a function call.

        `exists` receives a field's container and name instead of its value. `matches` receives a compiled pattern.
        """
        if function == "exists":
            owner, name, normalized = self._reference(arguments[0])
            owner = owner or _ROOTS["value"]
            if name == normalized:
                return [owner, lambda _value, _record: name]
            return [owner, applied(lambda data: _name_in(data, name, normalized), owner)]
        if function == "matches":
            pattern = self._pattern(arguments[1])
            return [self.compile(arguments[0]), lambda _value, _record: pattern]
        return super()._arguments(function, arguments)

    def _pattern(self, node: ast.expr) -> Pattern:
        if not isinstance(node, ast.Constant) or not isinstance(node.value, str):
            self._reject(node, "the regular expression must be a text in quotes")
        if "\b" in node.value:
            self._reject(node, r"\b is a backspace here; write r before the quotes, as in r'\bword\b'")
        try:
            return Pattern(self._setting, node.value, self._timeout_ms)
        except BadSettings as bad:
            self._reject(node, bad.problems[self._setting])


def _name_in(data: Any, written: str, normalized: str) -> str:
    """Return the field name as written if the data has that field, and otherwise its Unicode-normalized form."""
    is_written = written == normalized or path_of(data, written) or field_or_parts(data, written) is not None
    return written if is_written else normalized


def _level_of(value: Any) -> Any:
    """Return a record's log level.

    Use the field `level` if there is one. Next, try the field from which the severity was parsed. The last fallback is
    the severity itself.
    """
    level = field_of(value, "level")
    if level is not None or (severity := field_of(value, "severity")) == PLAIN or severity_rank(severity) is None:
        return level
    for name in filter(value.__contains__, _OTHER_LEVELS) if type(value) is dict else ():
        if type(other := value[name]) is str and other.isalpha() and as_severity(other) == severity:
            return other
    return severity


def _spelled_like(level: Any, wanted: Any) -> Any:
    """Respell the level names in `wanted`, a name or a list, so that they can be compared with `level`.

    For example, if `level` is "WARN", then "warning" becomes "WARN".
    """
    return [as_level(name, level) for name in wanted] if type(wanted) is list else as_level(wanted, level)


def _severities(value: Any) -> Any:
    return list(map(as_severity, value)) if type(value) is list else as_severity(value)
