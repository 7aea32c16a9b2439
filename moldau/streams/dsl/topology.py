"""The DSL, which builds a program's tree of steps and computes nothing.

    app.stream(...) -> Stream -> group_by -> Grouped -> window -> Windowed -> aggregate -> Table

Fields, types and names are checked here, before the program runs. Does not import polars.
"""

from __future__ import annotations

import re
import typing
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

import msgspec

from moldau.serialization.structs import shapes
from moldau.streams.dsl.aggregates import Aggregate
from moldau.streams.dsl.expressions import Expr, as_expr
from moldau.streams.dsl.schema import PYTHON_TYPES, FieldType, ValueType, type_of, value_type
from moldau.streams.dsl.windows import Tumbling, milliseconds
from moldau.worker.user_code import require_sync

KEY_FIELD = "key"
WINDOW_START = "window_start"
WINDOW_END = "window_end"
REDUCED = "\0reduced"  # the only column of a reduce: encoded values

JSON = "json"
REGISTRY_FORMATS = {"avro": "AVRO", "protobuf": "PROTOBUF", "json-schema": "JSON"}  # with their schema types
FORMATS = (JSON, "msgpack", *REGISTRY_FORMATS)

IDLE = timedelta(seconds=5)
AHEAD = timedelta(hours=1)
REVISE_FOR = timedelta(hours=24)
REVISE_BYTES = 64 << 20

# These names become part of topic names.
_NAME = re.compile(r"[A-Za-z0-9._-]{1,150}")


@dataclass(eq=False)
class Step:
    """A node of the topology: its operation, its output type, and the steps after it."""

    what: TopologyNode
    value: ValueType
    next: list[Step] = field(default_factory=list)

    def then(self, what: TopologyNode, value: ValueType) -> Step:
        step = Step(what, value)
        self.next.append(step)
        return step


@dataclass(frozen=True, eq=False)
class SourceNode:
    """A source topic. `timestamp`: the field with the event time; by default the record's timestamp."""

    topic: str
    timestamp: str | None
    errors: str
    dead_letters: str | None = None  # the dead letter topic
    partitioned_by_key: bool = False
    idle_ms: int | None = milliseconds(IDLE, "idle")
    ahead_ms: int = milliseconds(AHEAD, "ahead")
    format: str = JSON

    @property
    def tolerant(self) -> bool:
        """Whether the program continues after a record that fails."""
        return self.errors == "skip" or self.dead_letters is not None

    def __str__(self) -> str:
        return f"read {self.topic}{_as(self.format)}"


@dataclass(frozen=True, eq=False)
class FilterNode:
    predicate: Expr | Callable[[Any], object]

    def __str__(self) -> str:
        return f"filter {_name(self.predicate)}"


@dataclass(frozen=True, eq=False)
class MapNode:
    function: Callable[[Any], Any]
    many: bool

    def __str__(self) -> str:
        return f"{'flat_map' if self.many else 'map'} {_name(self.function)}"


@dataclass(frozen=True, eq=False)
class Grouping:
    """The grouping of an aggregation. Without `by` it is the record key."""

    by: Mapping[str, Expr]
    kinds: Mapping[str, FieldType]
    window: Tumbling | None
    grace_ms: int
    keep_ms: int = 0  # how long a closed window stays queryable
    revise_ms: int = milliseconds(REVISE_FOR, "revise_for")
    revise_bytes: int = REVISE_BYTES

    @property
    def needs_repartition(self) -> bool:
        """Whether the input must be repartitioned."""
        return bool(self.by)

    def closed_before(self, time: int) -> int:
        """At stream time `time`, the windows that start before the result are closed."""
        assert self.window is not None
        return self.window.start(time - self.grace_ms)


@dataclass(frozen=True, eq=False)
class AggregationNode:
    name: str
    group: Grouping
    aggregates: Mapping[str, Aggregate]
    of: ValueType

    @property
    def reduces(self) -> bool:
        """Whether it is a `reduce` with a user's function."""
        return REDUCED in self.aggregates

    def __str__(self) -> str:
        by = ", ".join(f"{name}={expr!r}" if repr(expr) != name else name for name, expr in self.group.by.items())
        window = f" in {self.group.window!r}" if self.group.window is not None else ""
        what = ", ".join(
            repr(aggregate) if name == REDUCED else f"{name}={aggregate!r}"
            for name, aggregate in self.aggregates.items()
        )
        return f"aggregate {self.name}: {what} by {by or 'key'}{window}"


@dataclass(frozen=True, eq=False)
class SinkNode:
    topic: str
    format: str = JSON

    def __str__(self) -> str:
        return f"write {self.topic}{_as(self.format)}"


@dataclass(frozen=True, eq=False)
class TableSource:
    """A topic read as a table: the latest value per key."""

    topic: str
    value: ValueType
    partitioned_by_key: bool = False
    format: str = JSON


@dataclass(frozen=True, eq=False)
class JoinNode:
    """A stream-table join on a field, or on the record key."""

    name: str
    table: TableSource
    on: Expr | None
    keeps_unmatched: bool

    def __str__(self) -> str:
        kind = "left join" if self.keeps_unmatched else "join"
        return f"{kind} {self.table.topic}{_as(self.table.format)} on {'key' if self.on is None else repr(self.on)}"


TopologyNode = SourceNode | FilterNode | MapNode | AggregationNode | JoinNode | SinkNode


class Stream:
    """Records, each with a key, a value and a timestamp. Methods return a new stream and leave this one unchanged."""

    def __init__(self, step: Step, register: Callable[[str], None]) -> None:
        self._step = step
        self._register = register

    def filter(self, predicate: Expr | Callable[[Any], object]) -> Stream:
        """Keep the records for which `predicate` is true: an expression, or a function of the value."""
        if isinstance(predicate, Expr):
            if type_of(predicate, self._step.value.schema) is not FieldType.BOOL:
                raise TypeError(f"a filter needs a condition, but {predicate!r} is not boolean")
        elif not callable(predicate):
            raise TypeError(f"a filter takes an expression or a function, not {predicate!r}")
        else:
            require_sync(predicate, "the function of filter")
        return self._then(FilterNode(predicate), self._step.value)

    def map(self, function: Callable[[Any], Any], *, value: Any = None) -> Stream:
        """Transform each value. `value` is the result type; by default the function's return annotation."""
        require_sync(function, "the function of map")
        return self._then(MapNode(function, many=False), _result_type(function, value, many=False))

    def flat_map(self, function: Callable[[Any], Any], *, value: Any = None) -> Stream:
        """Transform each value into zero or more values of type `value`."""
        require_sync(function, "the function of flat_map")
        return self._then(MapNode(function, many=True), _result_type(function, value, many=True))

    def group_by(self, *fields: str, **named: Expr) -> Grouped:
        """Group by fields or by named expressions. Records where one of them is null are dropped and counted."""
        by = {**{name: as_expr(name) for name in fields}, **named}
        if not by:
            raise ValueError("group_by needs a field; group_by_key() groups by the record's key")
        kinds = {name: type_of(expr, self._step.value.schema) for name, expr in by.items()}
        return Grouped(self._step, self._register, Grouping(by, kinds, None, 0))

    def group_by_key(self) -> Grouped:
        """Group by the record key, as a string, without repartitioning."""
        return Grouped(self._step, self._register, Grouping({}, {KEY_FIELD: FieldType.STR}, None, 0))

    def join(
        self, table: TableSource, on: str | Expr | None = None, *, how: str = "inner", prefix: str = "", name: str = ""
    ) -> Stream:
        """Add to each record the fields of the table's current value for its key.

        `on`: the field with the table's key; by default the record key. `how`: "inner" drops records without a match,
        "left" keeps them with nulls. `prefix` is prepended to the table's field names. `name` names the join's internal
        topics; set it to join a table more than once.
        """
        if how not in ("inner", "left"):
            raise ValueError(f"how must be 'inner' or 'left', not {how!r}")
        expr = None if on is None else as_expr(on)
        if expr is not None and type_of(expr, self._step.value.schema) not in (
            FieldType.STR,
            FieldType.INT,
            FieldType.BYTES,
        ):
            raise TypeError(f"{expr!r} cannot be a join key: it must be a str, an int or bytes")
        joined = _joined_type(self._step.value, table, prefix, how == "left")
        what = JoinNode(checked_name(name or f"{table.topic}-join", "a join"), table, expr, how == "left")
        self._register(what.name)
        return self._then(what, joined)

    def to(self, topic: str, *, format: str = JSON) -> None:
        """Write the records into a topic. `format` is as for `App.stream`; a schema is derived and registered."""
        self._step.then(SinkNode(checked_name(topic, "a topic"), checked_format(format)), self._step.value)

    def _then(self, what: TopologyNode, value: ValueType) -> Stream:
        return Stream(self._step.then(what, value), self._register)


class Grouped:
    """Grouped records. `aggregate` or `reduce` turns them into a table."""

    def __init__(self, step: Step, register: Callable[[str], None], group: Grouping) -> None:
        self._step = step
        self._register = register
        self._group = group

    def window(
        self,
        window: Tumbling,
        grace: timedelta = timedelta(0),
        keep: timedelta | None = None,
        *,
        revise_for: timedelta = REVISE_FOR,
        revise_bytes: int = REVISE_BYTES,
    ) -> Grouped:
        """Aggregate per window. A window's result is emitted when it has ended and `grace` has passed.

        It stays queryable for `keep` after that; by default for the window's size.

        A window that idleness closed keeps its state for corrections: for `revise_for` after its close, and up to
        `revise_bytes` of such state in each partition of the table.
        """
        if self._group.window is not None:
            raise ValueError("window() was already called on this grouping")
        keep_ms = window.size_ms if keep is None else milliseconds(keep, "keep")
        if not isinstance(revise_bytes, int) or revise_bytes < 0:
            raise ValueError(f"revise_bytes must be a number of bytes, not {revise_bytes!r}")
        budget = milliseconds(revise_for, "revise_for"), revise_bytes
        group = Grouping(self._group.by, self._group.kinds, window, milliseconds(grace, "grace"), keep_ms, *budget)
        return Grouped(self._step, self._register, group)

    def aggregate(self, name: str, **aggregates: Aggregate) -> Table:
        """A table with one column per aggregate. `name` identifies its stored state, so do not change it."""
        if not aggregates:
            raise ValueError(f"{name} needs an aggregate, such as n=count()")
        schema = self._step.value.schema
        kinds = {column: aggregate.result(schema) for column, aggregate in aggregates.items()}
        taken = {*self._group.kinds, WINDOW_START, WINDOW_END} & set(kinds)
        if taken:
            raise ValueError(f"{name} has two columns named {', '.join(sorted(taken))}")
        fields = dict(self._group.kinds)
        if self._group.window is not None:
            fields |= {WINDOW_START: FieldType.INT, WINDOW_END: FieldType.INT}
        columns = [(column, PYTHON_TYPES[kind] | None) for column, kind in {**fields, **kinds}.items()]
        row = msgspec.defstruct(name, columns, namespace={shapes.SCHEMA_DEFAULTS: dict.fromkeys(kinds)})
        return self._table(AggregationNode(name, self._group, aggregates, self._step.value), value_type(row))

    def reduce(self, name: str, function: Callable[[Any, Any], Any]) -> Table:
        """A table named `name` with one value per group: `function(a, b)` combines two values.

        It must be associative: subsets of a group are reduced first, and then their results.
        """
        require_sync(function, "the function of reduce")
        aggregates = {REDUCED: Aggregate("reduce", function=function)}
        return self._table(AggregationNode(name, self._group, aggregates, self._step.value), self._step.value)

    def _table(self, what: AggregationNode, value: ValueType) -> Table:
        self._register(checked_name(what.name, "a table"))
        return Table(self._step.then(what, value), self._register)


class Table(Stream):
    """Results by group, and their stream: emitted when a window closes, or without windows on every change."""

    @property
    def name(self) -> str:
        what = self._step.what
        assert isinstance(what, AggregationNode)
        return what.name

    def group_by(self, *fields: str, **named: Expr) -> Grouped:  # noqa: ARG002
        raise ValueError(f"write {self.name} into a topic, and group what app.stream() reads from there")

    def group_by_key(self) -> Grouped:
        return self.group_by()

    def join(self, *_: Any, **__: Any) -> Stream:
        raise ValueError(f"write {self.name} into a topic, and join what app.stream() reads from there")


def steps(roots: list[Step]) -> Iterator[tuple[int, Step]]:
    """Every step with its depth, in pre-order."""
    for root in roots:
        todo = [(0, root)]
        while todo:
            depth, step = todo.pop()
            yield depth, step
            todo += [(depth + 1, each) for each in reversed(step.next)]


def calls_functions(step: Step) -> bool:
    """Whether this step or one after it runs a user's function."""
    return any(
        isinstance(what, MapNode)
        or (isinstance(what, FilterNode) and not isinstance(what.predicate, Expr))
        or (isinstance(what, AggregationNode) and what.reduces)
        for what in (each.what for _, each in steps([step]))
    )


def _joined_type(left: ValueType, table: TableSource, prefix: str, optional: bool) -> ValueType:
    if not left.is_struct or not table.value.is_struct:
        raise TypeError("a join needs a msgspec.Struct on both sides")
    ours = {field.name: field.type for field in msgspec.structs.fields(left.type)}
    theirs = {
        f"{prefix}{field.name}": field.type | None if optional else field.type
        for field in msgspec.structs.fields(table.value.type)
    }
    if both := set(ours) & set(theirs):
        raise ValueError(f"both sides have a field {', '.join(sorted(both))}: set prefix= to rename the table's")
    names = {field.name: field.encode_name for field in msgspec.structs.fields(left.type)}
    names |= {prefix + field.name: prefix + field.encode_name for field in msgspec.structs.fields(table.value.type)}
    if both := {name for name in names.values() if list(names.values()).count(name) > 1}:
        raise ValueError(f"both sides write a field {', '.join(sorted(both))}: set prefix= to rename the table's")
    # A side that gains a field with a default must not make the schema of the result incompatible.
    defaults = dict.fromkeys(theirs) if optional else _defaults(table.value.type, prefix)
    stated = {shapes.SCHEMA_DEFAULTS: _defaults(left.type, "") | defaults}
    fields = list({**ours, **theirs}.items())
    return value_type(msgspec.defstruct(f"{left.type.__name__}Joined", fields, rename=names, namespace=stated))


def _defaults(struct: type[msgspec.Struct], prefix: str) -> dict[str, Any]:
    stated = getattr(struct, shapes.SCHEMA_DEFAULTS, {})
    return {prefix + each.name: stated.get(each.name, shapes.constant(each)) for each in msgspec.structs.fields(struct)}


def _result_type(function: Callable[[Any], Any], given: Any, *, many: bool) -> ValueType:
    if given is None:
        hints = typing.get_type_hints(function) if hasattr(function, "__annotations__") else {}
        given = hints.get("return")
        if many and given is not None:
            (given, *_) = typing.get_args(given) or (None,)
    if given is None:
        raise TypeError(f"the result type of {_name(function)} is unknown: pass value=..., or annotate it")
    return value_type(given)


def _name(function: object) -> str:
    return repr(function) if isinstance(function, Expr) else getattr(function, "__name__", repr(function))


def _as(form: str) -> str:
    return "" if form == JSON else f" as {form}"


def checked_format(form: str) -> str:
    if form not in FORMATS:
        raise ValueError(f"format must be one of {', '.join(map(repr, FORMATS))}, not {form!r}")
    return form


def checked_name(name: str, what: str) -> str:
    if not isinstance(name, str) or not _NAME.fullmatch(name) or name in (".", ".."):
        raise ValueError(f"{name!r} is not a valid name for {what}: use up to 150 letters, digits, '.', '_' and '-'")
    return name
