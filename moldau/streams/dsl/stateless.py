"""Builds the stateless steps select, with_key, branch, peek and map_record."""

from __future__ import annotations

import typing
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from moldau.streams.dsl.topology import (
    JSON,
    StatelessNode,
    Step,
    function_name,
)
from moldau.streams.dsl.values.expression_types import inferred, type_of
from moldau.streams.dsl.values.expressions import Expr, FieldExpr, as_expr, lit
from moldau.streams.dsl.values.field_annotations import is_stored_field
from moldau.streams.dsl.values.field_types import ALIAS_HINT, RECORD_MARK, FieldSchema, FieldType, field_type
from moldau.streams.dsl.values.schema import ValueType, column_name, struct_type, value_type
from moldau.streams.dsl.values.value_classes import ValueField
from moldau.worker.function_types import return_annotation
from moldau.worker.user_code import require_sync

Selector = Expr | Callable[[Any], Any]


@dataclass(slots=True)
class StreamRecord[V]:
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
        self.headers = [*(header for header in self.headers if header[0] != name), (name, value)]


@dataclass(frozen=True, eq=False)
class SelectNode(StatelessNode):
    """Describes a `select` or `with_columns` step.

    `passed` maps each field that is copied unchanged to its name in the input. `extends` means that the values are
    dicts that also keep all their other fields.
    """

    passed: Mapping[str, str]
    computed: Mapping[str, Expr]
    extends: bool
    text: str
    # This text goes into the fingerprint that detects edits to the program. It describes how the fields in `passed`
    # were decoded. It is needed only if the input's class does not show the decoding.
    declared: str = ""

    def fields_read(self, given: ValueType, result: ValueType, later: list[str] | None, /) -> list[str] | None:
        """Return the input fields needed by this step and later steps. None means whole values.

        `later` lists the output fields that later steps read. Knowing the fields avoids decoding the others.
        """
        if self.extends or not all(name in given.schema for name in self.passed.values()):
            return None
        if later is None or not all(name in result.schema or name.startswith(RECORD_MARK) for name in later):
            # Later steps need whole values. Build them from columns, if no information is lost that way.
            later = list(self.passed)
            if not all(given.schema[name].is_exact for name in self.passed.values()):
                return None
        return super().fields_read(given, result, [self.passed[name] for name in later if name in self.passed])

    def selectors(self) -> Iterable[Selector]:
        return self.computed.values()

    def __str__(self) -> str:
        return self.text


@dataclass(frozen=True, eq=False)
class KeyNode(StatelessNode):
    key: Selector

    keeps_key = False

    def selectors(self) -> Iterable[Selector]:
        return [self.key]

    def __str__(self) -> str:
        return f"with_key {function_name(self.key)}"


@dataclass(frozen=True, eq=False)
class FieldsKeyNode(StatelessNode):
    """Describes a step that builds the record key from fields, as `group_by(...).with_nulls()` does.

    Without fields, the step removes the key.
    """

    fields: tuple[str, ...]

    keeps_key = False

    def fields_read(self, _given: ValueType, _result: ValueType, later: list[str] | None, /) -> list[str] | None:
        """Return the input fields needed by this step and later steps. None means whole values."""
        return None if later is None else [*later, *self.fields]

    def __str__(self) -> str:
        return f"with_key {', '.join(self.fields) or None}"


@dataclass(frozen=True, eq=False)
class BranchNode(StatelessNode):
    """Describes a step that splits a stream by conditions. Its next steps are its `BranchArm`s, in order."""

    conditions: Sequence[Selector]

    def selectors(self) -> Iterable[Selector]:
        return self.conditions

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
    """Describes an output that chooses a topic for each record. It is followed by one sink per declared topic."""

    topic: Selector
    format: str
    key_format: str | None = None
    key_type: Any = str
    is_encoded: bool = False  # whether an earlier `EncodeNode` has chosen the topics and encoded the values

    is_filter = is_output = True

    def selectors(self) -> Iterable[Selector]:
        return [self.topic]

    def fields_read(self, given: ValueType, result: ValueType, _later: list[str] | None, /) -> list[str] | None:
        """Return the fields needed to route and encode a record, or None if whole values are needed."""
        encoded = list(given.schema) if self.format == JSON and given.json_names else None
        return super().fields_read(given, result, encoded)

    def __str__(self) -> str:
        return f"route by {function_name(self.topic)}"


def add_select(step: Step, fields: Sequence[str], named: Mapping[str, object], *, keeps_others: bool) -> Step:
    """Add a `select` step and return it. With `keeps_others`, add a `with_columns` step instead."""
    value = step.value
    call = "with_columns" if keeps_others else "select"
    if not all(isinstance(name, str) for name in fields):
        raise TypeError("select takes names of fields, and expressions with a name, as in select(total=col(...))")
    names = [*(column_name(name, value) for name in fields), *named]
    if not names:
        raise ValueError(f"{call} needs a field or an expression")
    if twice := sorted({name for name in names if names.count(name) > 1}):
        raise ValueError(f"select has two fields named {', '.join(twice)}")
    raw = [as_expr(item) if isinstance(item, str | Expr) else lit(item) for item in (*fields, *named.values())]
    exprs = {name: inferred(expr, value.schema) for name, expr in zip(names, raw, strict=True)}
    text = f"{call} {', '.join(name if repr(expr) == name else f'{name}={expr!r}' for name, expr in exprs.items())}"
    extends = keeps_others and value.schema.is_open
    if keeps_others and not extends:
        exprs = {**{name: FieldExpr(name) for name in value.schema}, **exprs}
    passed = {name: expr.name for name, expr in exprs.items() if is_stored_field(expr, value)}
    computed = {name: expr for name, expr in exprs.items() if name not in passed}
    results = [_selected_field(name, expr, value) for name, expr in exprs.items()]
    if extends:
        known = {**value.schema, **{column.name: field_type(column.type) for column in results}}
        result = ValueType(dict, FieldSchema(known, is_open=True))
    else:
        config = value.type.__struct_config__ if keeps_others and value.is_struct else None
        tag = {} if config is None else {"tag": config.tag, "tag_field": config.tag_field}
        result = struct_type(f"{value.type.__name__.removesuffix('Selected')}Selected", results, **tag)
    return step.then(SelectNode(passed, computed, extends, text), result)


def _selected_field(name: str, expr: Expr, value: ValueType) -> ValueField:
    """Return the declaration of the result field `name`, which `select` computes with `expr`."""
    if is_stored_field(expr, value):
        for source in value.fields if not value.schema.is_open else ():
            if source.name == expr.name:
                return source if name == source.name else source._replace(name=name, encode_name=name)
        return ValueField(name, name, value.schema[expr.name].python | None, None)
    kind = type_of(expr, value.schema)
    if not kind.has_column:
        raise TypeError(f"expressions cannot use the type of {name}={expr!r}: use map() instead")
    return ValueField(name, name, kind.python | None, None)


def add_key(step: Step, key: str | list[Any] | Selector | None) -> Step:
    """Add the step of `Stream.with_key`, which replaces or removes the record key, and return it."""
    if key is None:
        return step.then(FieldsKeyNode(()), step.value)
    if isinstance(key, list):
        names = tuple(map(_field_name, key))
        if unusable := [name for name in names if not step.value.schema[name].has_column]:
            raise TypeError(
                f"the field {unusable[0]!r} has a type that expressions cannot use: pass a function. {ALIAS_HINT}"
            )
        return step.then(FieldsKeyNode(names) if key else KeyNode(lit("all")), step.value)
    return step.then(
        KeyNode(checked_selector(as_expr(key) if isinstance(key, str) else key, step, "with_key")), step.value
    )


def _field_name(part: str | Expr) -> str:
    """Return the column that a part of a key names. Raise TypeError if the part computes something."""
    if isinstance(field := as_expr(part), FieldExpr):
        return field.name
    raise TypeError(f"with_key takes a list of names or col(NAME, TYPE): compute {part!r} with with_columns first")


def add_branches(step: Step, conditions: Sequence[Selector]) -> list[Step]:
    """Add a branch. Return one step for each condition, and a last step for the remaining records."""
    if not conditions:
        raise ValueError("branch needs a condition")
    checked = [checked_selector(condition, step, "branch", FieldType.BOOL) for condition in conditions]
    branch = step.then(BranchNode(checked), step.value)
    return [branch.then(BranchArm(condition), step.value) for condition in (*checked, None)]


def add_peek(step: Step, function: Callable[[Any], object], *, call: str) -> Step:
    """Add a step that calls `function` for its side effect. `call` is the method that an error names."""
    return step.then(PeekNode(_function(function, call)), step.value)


def add_record_map(step: Step, function: Callable[[StreamRecord[Any]], Any], value: Any) -> Step:
    """Add a `map_record` step and return it.

    The result type is `value` if given. Otherwise it comes from the function's return annotation. Without either, it is
    the input type.
    """
    _function(function, "map_record")
    hint = return_annotation(function) if value is None and hasattr(function, "__code__") else None
    while typing.get_args(hint) and value is None:  # find X in StreamRecord[X] or list[StreamRecord[X]]
        is_record = typing.get_origin(hint) is StreamRecord
        hint = typing.get_args(hint)[0]
        value = hint if is_record and hint is not Any else None
    return step.then(RecordMapNode(function), step.value if value is None else value_type(value))


def checked_selector(selector: Selector, step: Step, call: str, wanted: FieldType | None = None) -> Selector:
    """Validate the function or expression passed to the method `call`, and return it with inferred types.

    If `wanted` is given, an expression must have that type.
    """
    if not isinstance(selector, Expr):
        return _function(selector, call)
    expr = inferred(selector, step.value.schema, "" if wanted is None else wanted.value)
    kind = type_of(expr, step.value.schema)
    if wanted is not None and kind is not wanted and (kind.family, kind.item) != ("enum", wanted):
        raise TypeError(f"{call} needs a {wanted.value}, but {selector!r} is {kind.value}")
    return expr


def _function(function: Any, call: str) -> Callable[[Any], Any]:
    """Return the argument of the method `call`. Raise TypeError unless it is a synchronous function."""
    if not callable(function):
        raise TypeError(f"{call} takes a function, not {function!r}")
    require_sync(function, f"the function of {call}")
    return function  # type: ignore[no-any-return]
