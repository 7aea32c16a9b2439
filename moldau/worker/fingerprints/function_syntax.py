"""Converts a function to a canonical text that is the same in every Python version.

The text's hash is stored, so its format must never change.

Local names are numbered, and other names are replaced by their values. Annotations, docstrings and logging are omitted.
"""

from __future__ import annotations

import ast
import dis
import logging
from fnmatch import fnmatchcase
from itertools import groupby
from types import CodeType, FunctionType
from typing import Any, Protocol

from moldau.worker.fingerprints.source_files import (
    FunctionNode,
    SourceFile,
    Variable,
    bound_name,
    last_name,
    member_name,
    source_file,
)
from moldau.worker.fingerprints.used_values import Holder, UsedValue, outer_value

_OMITTED_FIELDS = {"annotation", "returns", "type_comment", "type_params", "ctx", "asname"}
_LOG_METHODS = {"debug", "info", "warning", "error", "exception", "critical", "log"}
_CONTAINERS = {"dict", "list", "set", "tuple", "frozenset", "defaultdict", "OrderedDict", "Counter", "deque", "Decimal"}
_READING_CALLS = {"len", "abs", "min", "max", "isinstance", "isEnabledFor", "isnan", "get", "startswith", "endswith"}


class Describer(Protocol):
    """Describes what a function refers to."""

    attributes: set[str]  # the attribute names that the code uses
    keywords: set[str | None]  # the keyword names in its calls; None stands for `**`
    functions: set[ast.AST]  # the definitions that were described

    def used(self, used: UsedValue) -> str:
        """Return the fingerprint text of a value."""

    def member(self, owner: UsedValue, name: str, *, is_key: bool) -> UsedValue | None:
        """Return an attribute or dict entry of `owner`, or None if the whole `owner` must be described."""


def function_text(function: FunctionType, describer: Describer) -> str:
    """Return the canonical text of a function and its defaults, from its source or else from its bytecode."""
    code = function.__code__
    definition = _definition(function)
    positional = zip(
        reversed(code.co_varnames[: code.co_argcount]), reversed(function.__defaults__ or ()), strict=False
    )
    defaults = [
        f"{code.co_varnames.index(name)}={describer.used(argument(function, name, value))}"
        for name, value in [*positional, *(function.__kwdefaults__ or {}).items()]
    ]
    if definition is None:
        text = _bytecode(function, code, describer)
    else:
        text = _Writer(function, *definition, describer).text(definition[1])
    return f"function({text};{','.join(defaults)})"


def initial_text(used: UsedValue, describer: Describer) -> str:
    """Describe a global variable's initial value from the source, because its current value may have changed."""
    return "".join(
        _Writer(_function_in(holder.namespace), holder.file, value, describer).write(value)
        for holder in used.holders
        for value in holder.file.initial_values(holder.variable)
        if _only_calls(value, _CONTAINERS)
    )


def code_text(code: CodeType, describer: Describer) -> str:
    """Return the fingerprint text of a code object from `compile`."""
    return _bytecode(_function_in({}), code, describer)


def _function_in(namespace: dict[str, Any]) -> FunctionType:
    """Return a dummy function whose globals are `namespace`, for looking up names."""
    return FunctionType((lambda: None).__code__, namespace)


def _only_calls(expression: ast.AST, names: set[str]) -> bool:
    """Return whether an expression only reads values and calls functions with these names."""
    return not any(
        isinstance(node, ast.NamedExpr | ast.Await | ast.Yield | ast.YieldFrom)
        or (isinstance(node, ast.Call) and last_name(node.func) not in names)
        for node in ast.walk(expression)
    )


def _name_pattern(node: ast.AST) -> str:
    """Return a glob pattern for all possible string values of an expression."""
    match node:
        case ast.Constant(str(text)):
            return text
        case ast.BinOp(left, ast.Add(), right):
            return _name_pattern(left) + _name_pattern(right)
        case ast.JoinedStr(values):
            return "".join(map(_name_pattern, values))
    return "*"


def argument(function: object, parameter: str | int, value: object) -> UsedValue:
    """Return an argument's value, linked to its parameter in the function.

    The value is a default, or an argument of `functools.partial`. The parameter is needed to find out from the source
    code whether the function changes the value, for example by using it as a cache.
    """
    if not isinstance(function, FunctionType) or (definition := _definition(function)) is None:
        return UsedValue(value)
    file, node = definition
    path = (parameter,) if isinstance(parameter, str) else function.__code__.co_varnames[parameter : parameter + 1]
    return UsedValue(value, (Holder(file, Variable(node, path), function.__globals__),))


def _definition(function: FunctionType) -> tuple[SourceFile, FunctionNode] | None:
    """Return a function's source file and syntax node, or None if the source is missing or outdated."""
    code = function.__code__
    file = source_file(code.co_filename, function.__globals__)
    is_rewritten = "@pytest_ar" in function.__globals__  # pytest rewrites asserts, so the bytecode cannot match
    if file is None or not (is_rewritten or file.compiles_to(code)):
        return None
    node = file.function(code)
    return None if node is None else (file, node)


def _bytecode(function: FunctionType, code: CodeType, describer: Describer) -> str:
    """Describe a function by its bytecode, when its source is not available.

    The text changes with the Python version, but a false alarm is safer than a missed edit.
    """
    describer.attributes.update(code.co_names)
    parts = []
    for instruction in dis.get_instructions(code):
        name = instruction.opname
        operand = instruction.argval
        if isinstance(operand, CodeType):
            text = _bytecode(function, operand, describer)
        elif name == "LOAD_GLOBAL" or (name == "LOAD_DEREF" and operand in function.__code__.co_freevars):
            text = describer.used(outer_value(function, operand))
        elif instruction.opcode in dis.hasconst:
            text = describer.used(UsedValue(code.co_consts[instruction.arg or 0]))
        else:
            text = operand if instruction.opcode in dis.hasname else str(instruction.arg)
        parts.append(f"{name} {text}")
    return ",".join(parts)


class _Writer:
    """Writes a function's syntax tree as canonical text."""

    def __init__(self, function: FunctionType, file: SourceFile, root: ast.AST, describer: Describer) -> None:
        self._function = function
        self._file = file
        self._describer = describer
        self._outer_scopes = set(file.scopes(root))
        self._locals: dict[Variable, int] = {}

    def text(self, root: FunctionNode) -> str:
        """Return a function's parameters and body as canonical text, for its fingerprint."""
        self._describer.functions.add(root)
        args = root.args
        body = [ast.Return(root.body)] if isinstance(root, ast.Lambda) else root.body
        return self.write([args.posonlyargs + args.args, args.vararg, args.kwonlyargs, args.kwarg, body])

    def write(self, node: Any) -> str:
        """Return the canonical text of a syntax node, a list of nodes, or a plain value."""
        if isinstance(node, list):
            return f"[{','.join(self.write(part) for part in node if not self._has_no_effect(part))}]"
        if not isinstance(node, ast.AST):
            return ascii(node)
        if (used := self._resolve(node)) is not None:
            return self._describer.used(used)
        match node:
            case ast.Constant():
                return self._describer.used(UsedValue(node.value))
            case ast.Name():
                return self._local(node.id, node)
            case ast.Attribute():
                self._describer.attributes.add(node.attr)
                return f"{self.write(node.value)}.{node.attr}"
            case ast.AnnAssign(value=ast.expr() as value):
                return self.write(ast.Assign([node.target], value))
            case ast.JoinedStr():
                return self._formatted(node)
            case ast.Call(ast.Name("globals"), []):
                return self._globals(node)
            case ast.Call():
                self._describer.keywords.update(keyword.arg for keyword in node.keywords if not self._forwards(keyword))
        return self._fields(node)

    def _forwards(self, keyword: ast.keyword) -> bool:
        """Return whether a call's argument only passes on the enclosing function's `**kwargs`."""
        block = self._file.block(keyword)
        rest = block.args.kwarg if isinstance(block, FunctionNode) else None
        return keyword.arg is None and rest is not None and rest.arg == last_name(keyword.value)

    def _globals(self, call: ast.Call) -> str:
        """Describe the global values that a `globals()` lookup may return.

        If the key has literal parts, as in `f"on_{kind}"`, all matching global names are included. If the key could be
        anything, the module's functions that are never called by name are included.
        """
        file = self._file
        namespace = self._function.__globals__
        match file.parents[call], file.parents[file.parents[call]]:
            case (ast.Subscript(slice=key, ctx=ast.Load()), _) | (ast.Attribute(attr="get"), ast.Call(args=[key, *_])):
                pattern = _name_pattern(key)
            case _:
                pattern = "*"
        if pattern.strip("*"):
            names = [name for name in file.global_names() if fnmatchcase(name, pattern)]
        else:
            names = [node.name for node in file.tree.body if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
            names = [name for name in names if not any(map(file.times_called, file.uses(name)))]
        parts = []
        for name in sorted(names):
            used = outer_value(self._function, name, Holder(file, Variable(file.tree, (name,)), namespace))
            parts.append(f"{name}={self._describer.used(used)}")
        return f"globals({','.join(parts)})"

    def _fields(self, node: ast.AST) -> str:
        """Return the text of a syntax node from its type and its non-empty fields."""
        name = bound_name(node)
        parts = [] if name is None else [self._local(name, node)]
        for field, value in sorted(ast.iter_fields(node)):
            is_local_name = value == name and not isinstance(node, ast.alias)
            if field == "orelse" and isinstance(value, list) and all(map(self._has_no_effect, value)):
                continue
            # Skip empty fields, so that syntax fields added by later Python versions do not change the text.
            if field not in _OMITTED_FIELDS and value not in (None, []) and not is_local_name:
                parts.append(f"{field}={self.write(value)}")
        return f"{type(node).__name__}({','.join(parts)})"

    def _formatted(self, node: ast.JoinedStr) -> str:
        """Return the text of an f-string.

        Adjacent literals are joined, because Python versions split them differently.
        """
        parts: list[Any] = []
        values: list[Any] = node.values
        for is_literal, group in groupby(values, lambda part: isinstance(part, ast.Constant)):
            run = list(group)
            parts += ["".join(part.value for part in run)] if is_literal else run
        return f"f{self.write([part for part in parts if part])}"

    def _local(self, name: str, node: ast.AST) -> str:
        """Return a numbered placeholder for a local name, so that renaming it does not change the text."""
        variable = self._file.lookup(name, node)
        if isinstance(variable.scope, ast.ClassDef):
            return name
        return f"${self._locals.setdefault(variable, len(self._locals))}"

    def _resolve(self, node: ast.AST) -> UsedValue | None:
        """Return the value of a global or closure variable, or None. Members such as `settings.limit` work too."""
        if isinstance(node, ast.Name):
            variable = self._file.lookup(node.id, node)
            if variable.scope in self._outer_scopes:
                return outer_value(self._function, node.id, Holder(self._file, variable, self._function.__globals__))
        elif isinstance(node, ast.Attribute | ast.Subscript):
            name = member_name(node)
            if name is not None and (owner := self._resolve(node.value)) is not None:
                return self._describer.member(owner, name, is_key=isinstance(node, ast.Subscript))
        return None

    def _has_no_effect(self, node: object) -> bool:
        """Return whether a statement cannot affect results, such as a docstring, `pass`, logging or `print`."""
        match node:
            case ast.Expr(ast.Constant()) | ast.AnnAssign(value=None) | ast.Pass() | ast.Global() | ast.Nonlocal():
                return True
            case ast.If(test, body, orelse):
                return all(map(self._has_no_effect, body + orelse)) and _only_calls(test, _READING_CALLS)
            case ast.Expr(ast.Call(ast.Attribute(owner, method))) if method in _LOG_METHODS:
                logger = getattr(self._resolve(owner), "value", None)
                return logger is logging or isinstance(logger, logging.Logger | logging.LoggerAdapter)
            case ast.Expr(ast.Call(function)):
                return getattr(self._resolve(function), "value", None) is print
        return False
