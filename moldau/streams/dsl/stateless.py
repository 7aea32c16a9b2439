"""Builds the stateless steps besides filters and maps: select, with_key, branch, peek and map_record."""

from __future__ import annotations

import typing
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

from moldau.streams.dsl.topology import (
    JSON,
    StatelessNode,
    Step,
    function_name,
)
from moldau.streams.dsl.values.expression_types import inferred, type_of
from moldau.streams.dsl.values.expressions import Expr, FieldExpr, as_expr, fields_of, lit
from moldau.streams.dsl.values.field_annotations import is_stored_field
from moldau.streams.dsl.values.field_types import RECORD_MARK, FieldSchema, FieldType, field_type
from moldau.streams.dsl.values.schema import ValueType, column_name, struct_type, value_type
from moldau.streams.dsl.values.value_classes import ValueField
from moldau.worker.user_code import require_sync

Selector = Expr | Callable[[Any], Any]
V = TypeVar("V")


@dataclass(slots=True)
class StreamRecord(Generic[V]):
    """A whole record, as the function of `Stream.map_record` receives and returns it.

    The function may change the record that it receives, or create new ones.

    Attributes:
        key: The key, which is bytes or None when it is read. You can assign other types, as for `Stream.with_key`.
        value: The decoded value. None is a tombstone.
        timestamp: The event time in epoch milliseconds.
        headers: The headers, as pairs of name and value. A name may occur more than once.
    """

    key: Any
    value: V
    timestamp: int
    headers: list[tuple[str, Any]] = field(default_factory=list)

    def header(self, name: str) -> Any:
        """Return the value of the last header with a name, or None if there is none.

        The value is bytes, unless your function has set it as a string.

        Args:
            name: The name of the header.
        """
        return dict(self.headers).get(name)

    def set_header(self, name: str, value: str | bytes | None) -> None:
        """Set a header, replacing all headers with the same name.

        Args:
            name: The name of the header.
            value: Its value. A string is written as UTF-8.
        """
        self.headers = [*(each for each in self.headers if each[0] != name), (name, value)]


@dataclass(frozen=True, eq=False)
class SelectNode(StatelessNode):
    """`passed`: the fields that are not computed, with their names in the input. `extends`: a dict keeps its others."""

    passed: Mapping[str, str]
    computed: Mapping[str, Expr]
    extends: bool
    text: str
    declared: str = ""  # for the fingerprint: how the passed fields were read, if the input's class does not say

    def fields_read(self, given: ValueType, result: ValueType, later: list[str] | None, /) -> list[str] | None:
        if self.extends or not all(each in given.schema for each in self.passed.values()):
            return None
        if later is None or not all(name in result.schema or name.startswith(RECORD_MARK) for name in later):
            later = list(self.passed)  # its values are built, from columns if those restore them
            if not all(given.schema[each].is_exact for each in self.passed.values()):
                return None
        return _with_fields_of(self.computed.values(), [self.passed[name] for name in later if name in self.passed])

    def __str__(self) -> str:
        return self.text


@dataclass(frozen=True, eq=False)
class KeyNode(StatelessNode):
    key: Selector

    keeps_key = False

    @property
    def calls_functions(self) -> bool:
        return not isinstance(self.key, Expr)

    def fields_read(self, _given: ValueType, _result: ValueType, later: list[str] | None, /) -> list[str] | None:
        return _with_fields_of([self.key], later)

    def __str__(self) -> str:
        return f"with_key {function_name(self.key)}"


@dataclass(frozen=True, eq=False)
class FieldsKeyNode(StatelessNode):
    """Sets the key that a group of these fields has, if null is a group. Without fields, it removes the key."""

    fields: tuple[str, ...]

    keeps_key = False

    def fields_read(self, _given: ValueType, _result: ValueType, later: list[str] | None, /) -> list[str] | None:
        return None if later is None else [*later, *self.fields]

    def __str__(self) -> str:
        return f"with_key {', '.join(self.fields) or None}"


@dataclass(frozen=True, eq=False)
class BranchNode(StatelessNode):
    """The steps after it are its `BranchArm`s, in order."""

    conditions: Sequence[Selector]

    @property
    def calls_functions(self) -> bool:
        return not all(isinstance(each, Expr) for each in self.conditions)

    def fields_read(self, _given: ValueType, _result: ValueType, later: list[str] | None, /) -> list[str] | None:
        return _with_fields_of(self.conditions, later)

    def __str__(self) -> str:
        return "branch"


@dataclass(frozen=True, eq=False)
class BranchArm(StatelessNode):
    condition: Selector | None

    is_filter = True

    def __str__(self) -> str:
        return "otherwise" if self.condition is None else f"when {function_name(self.condition)}"


@dataclass(frozen=True, eq=False)
class PeekNode(StatelessNode):
    function: Callable[[Any], object]

    calls_functions = True

    def __str__(self) -> str:
        return f"peek {function_name(self.function)}"


@dataclass(frozen=True, eq=False)
class RecordMapNode(StatelessNode):
    function: Callable[[StreamRecord[Any]], Any]

    calls_functions = True
    keeps_key = False

    def __str__(self) -> str:
        return f"map_record {function_name(self.function)}"


@dataclass(frozen=True, eq=False)
class RouteNode(StatelessNode):
    """Writes each record to the topic that `topic` gives. The steps after it are the declared topics, if any."""

    topic: Selector
    format: str
    key_format: str | None = None
    key_type: Any = str
    is_encoded: bool = False  # an `EncodeNode` has chosen the topics and encoded the values

    is_filter = is_output = True

    @property
    def calls_functions(self) -> bool:
        return not isinstance(self.topic, Expr)

    def fields_read(self, given: ValueType, _result: ValueType, _later: list[str] | None, /) -> list[str] | None:
        return _with_fields_of([self.topic], list(given.schema) if self.format == JSON and given.json_names else None)

    def __str__(self) -> str:
        return f"route by {function_name(self.topic)}"


def _with_fields_of(exprs: Iterable[Any], later: list[str] | None) -> list[str] | None:
    return None if later is None else [*later, *(name for expr in exprs for name in fields_of(expr))]


def add_select(step: Step, fields: Sequence[str], named: Mapping[str, object], *, keeps_others: bool) -> Step:
    value, call = step.value, "with_columns" if keeps_others else "select"
    if not all(isinstance(each, str) for each in fields):
        raise TypeError("select takes names of fields, and expressions with a name, as in select(total=col(...))")
    names = [*(column_name(each, value) for each in fields), *named]
    if not names:
        raise ValueError(f"{call} needs a field or an expression")
    if twice := sorted({name for name in names if names.count(name) > 1}):
        raise ValueError(f"select has two fields named {', '.join(twice)}")
    given = [as_expr(each) if isinstance(each, str | Expr) else lit(each) for each in (*fields, *named.values())]
    exprs = {name: inferred(each, value.schema) for name, each in zip(names, given, strict=True)}
    text = f"{call} {', '.join(name if repr(each) == name else f'{name}={each!r}' for name, each in exprs.items())}"
    extends = keeps_others and value.schema.is_open
    if keeps_others and not extends:
        exprs = {**{name: FieldExpr(name) for name in value.schema}, **exprs}
    passed = {name: each.name for name, each in exprs.items() if is_stored_field(each, value)}
    computed = {name: each for name, each in exprs.items() if name not in passed}
    results = [_selected_field(name, each, value) for name, each in exprs.items()]
    if extends:
        known = {**value.schema, **{each.name: field_type(each.type) for each in results}}
        result = ValueType(dict, FieldSchema(known, is_open=True))
    else:
        config = value.type.__struct_config__ if keeps_others and value.is_struct else None
        tag = {} if config is None else {"tag": config.tag, "tag_field": config.tag_field}
        result = struct_type(f"{value.type.__name__.removesuffix('Selected')}Selected", results, **tag)
    return step.then(SelectNode(passed, computed, extends, text), result)


def _selected_field(name: str, expr: Expr, value: ValueType) -> ValueField:
    if is_stored_field(expr, value):
        for each in value.fields if not value.schema.is_open else ():
            if each.name == expr.name:
                return each if name == each.name else each._replace(name=name, encode_name=name)
        return ValueField(name, name, value.schema[expr.name].python | None, None)
    kind = type_of(expr, value.schema)
    if not kind.has_column:
        raise TypeError(f"{name}={expr!r} has a type that expressions cannot use: use map()")
    return ValueField(name, name, kind.python | None, None)


def add_key(step: Step, key: str | list[str] | Selector | None) -> Step:
    if key is None:
        return step.then(FieldsKeyNode(()), step.value)
    if isinstance(key, list):
        if unusable := [name for name in key if not step.value.schema[name].has_column]:
            raise TypeError(f"the field {unusable[0]!r} has a type that expressions cannot use: pass a function")
        return step.then(FieldsKeyNode(tuple(key)) if key else KeyNode(lit("all")), step.value)
    return step.then(
        KeyNode(checked_selector(as_expr(key) if isinstance(key, str) else key, step, "with_key")), step.value
    )


def add_branches(step: Step, conditions: Sequence[Selector]) -> list[Step]:
    if not conditions:
        raise ValueError("branch needs a condition")
    checked = [checked_selector(each, step, "branch", FieldType.BOOL) for each in conditions]
    branch = step.then(BranchNode(checked), step.value)
    return [branch.then(BranchArm(each), step.value) for each in (*checked, None)]


def add_peek(step: Step, function: Callable[[Any], object]) -> Step:
    return step.then(PeekNode(_function(function, "peek")), step.value)


def add_record_map(step: Step, function: Callable[[StreamRecord[Any]], Any], value: Any) -> Step:
    _function(function, "map_record")
    hint = typing.get_type_hints(function).get("return") if value is None and hasattr(function, "__code__") else None
    while typing.get_args(hint) and value is None:  # StreamRecord[X], or a list of them
        is_record, hint = typing.get_origin(hint) is StreamRecord, typing.get_args(hint)[0]
        value = hint if is_record and hint is not Any else None
    return step.then(RecordMapNode(function), step.value if value is None else value_type(value))


def checked_selector(given: Selector, step: Step, call: str, wanted: FieldType | None = None) -> Selector:
    if not isinstance(given, Expr):
        return _function(given, call)
    expr = inferred(given, step.value.schema, "" if wanted is None else wanted.value)
    kind = type_of(expr, step.value.schema)
    if wanted is not None and kind is not wanted and (kind.family, kind.item) != ("enum", wanted):
        raise TypeError(f"{call} needs a {wanted.value}, but {given!r} is {kind.value}")
    return expr


def _function(given: Any, call: str) -> Callable[[Any], Any]:
    if not callable(given):
        raise TypeError(f"{call} takes a function, not {given!r}")
    require_sync(given, f"the function of {call}")
    return given  # type: ignore[no-any-return]
