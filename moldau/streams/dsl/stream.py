"""The DSL, which builds a program's topology and computes nothing.

    app.stream(...) -> Stream -> group_by -> Grouped -> window -> Grouped -> aggregate -> Table

Fields, types and names are checked here, before the program runs. Does not import polars.
"""

from __future__ import annotations

import typing
from collections.abc import Callable, Sequence
from datetime import timedelta
from functools import cached_property, partial
from typing import Any, Unpack

import msgspec

from moldau.serialization.structs import shapes
from moldau.streams.dsl.aggregates import Aggregate
from moldau.streams.dsl.async_steps import AsyncOptions, StepKind, add_async_step, is_async
from moldau.streams.dsl.merging import add_deduplication, add_merge, registered_name
from moldau.streams.dsl.processors import Context, add_processor
from moldau.streams.dsl.regrouping import exploder
from moldau.streams.dsl.stateless import (
    Selector,
    StreamRecord,
    add_branches,
    add_key,
    add_peek,
    add_record_map,
    add_select,
    add_sink,
)
from moldau.streams.dsl.stream_joins import JoinKey, NotGiven, join_bound, join_streams
from moldau.streams.dsl.table_lookups import GlobalTable, HistoryLimits, join_computed_table, join_table, reject_history
from moldau.streams.dsl.tables import join_tables
from moldau.streams.dsl.topology import (
    JSON,
    KEY_FIELD,
    REDUCED,
    REVISE_BYTES,
    REVISE_FOR,
    WINDOW_END,
    WINDOW_START,
    AggregationNode,
    FilterNode,
    Grouping,
    MapNode,
    OperatorNode,
    Step,
    TableSource,
    TopologyNode,
    checked_name,
    function_name,
)
from moldau.streams.dsl.values.expression_types import inferred
from moldau.streams.dsl.values.expressions import Expr, as_expr, lit
from moldau.streams.dsl.values.schema import PYTHON_TYPES, FieldType, ValueType, column_name, type_of, value_type
from moldau.streams.dsl.windowing import late_step, split_ttl, window_step, windowed, with_ttl
from moldau.streams.dsl.windows import ON_CLOSE, Tumbling, Window
from moldau.worker.user_code import require_sync


class Stream:
    """Records, each with a key, a value and a timestamp. Methods return a new stream and leave this one unchanged."""

    def __init__(self, step: Step, register: Callable[[str], None]) -> None:
        self._step = step
        self._register = register

    def filter(self, predicate: Expr | Callable[[Any], object], **options: Unpack[AsyncOptions]) -> Stream:
        """Keep the records for which `predicate` is true: an expression, or a function of the value."""
        if is_async(predicate, options) and callable(predicate):
            return self._async("filter", predicate, self._step.value, options)
        if isinstance(predicate, Expr):
            predicate = inferred(predicate, self._step.value.schema, "bool")
            if type_of(predicate, self._step.value.schema) is not FieldType.BOOL:
                raise TypeError(f"a filter needs a condition, but {predicate!r} is not boolean")
        elif not callable(predicate):
            raise TypeError(f"a filter takes an expression or a function, not {predicate!r}")
        return self._then(FilterNode(predicate), self._step.value)

    def map(self, function: Callable[[Any], Any], *, value: Any = None, **options: Unpack[AsyncOptions]) -> Stream:
        """Transform each value. `value` is the result type; by default the function's return annotation.

        Here, in `flat_map` and in `filter`, the function may be an `async def`. Only then do `options` apply.
        """
        if is_async(function, options):
            return self._async("map", function, _result_type(function, value, many=False), options)
        return self._then(MapNode(function, many=False), _result_type(function, value, many=False))

    def flat_map(self, function: Callable[[Any], Any], *, value: Any = None, **options: Unpack[AsyncOptions]) -> Stream:
        """Transform each value into zero or more values of type `value`."""
        if is_async(function, options):
            return self._async("flat_map", function, _result_type(function, value, many=True), options)
        return self._then(MapNode(function, many=True), _result_type(function, value, many=True))

    def map_record(self, function: Callable[[StreamRecord[Any]], Any], *, value: Any = None) -> Stream:
        """Transform key, value, timestamp and headers: `function` returns a `StreamRecord`, or a list of any number.

        `value` is the type of the new values; by default that of the annotation `StreamRecord[X]`, else the old one.
        The timestamp can be changed only if no stateful step follows.
        """
        return Stream(add_record_map(self._step, function, value), self._register)

    def select(self, /, *fields: str, **expressions: object) -> Stream:
        """Values with only these fields and named expressions. As in polars, a string names a field."""
        return Stream(add_select(self._step, fields, expressions, keeps_others=False), self._register)

    def with_columns(self, /, **expressions: object) -> Stream:
        """Add fields, or replace them."""
        return Stream(add_select(self._step, (), expressions, keeps_others=True), self._register)

    def with_key(self, key: str | Selector) -> Stream:
        """Replace the record key with a field, an expression, or the result of a function of the value."""
        return Stream(add_key(self._step, key), self._register)

    def branch(self, *conditions: Selector) -> list[Stream]:
        """A stream for each condition, and a last one for the rest. A record goes to the first that it matches."""
        return [Stream(step, self._register) for step in add_branches(self._step, conditions)]

    def peek(self, function: Callable[[Any], object]) -> Stream:
        """Call a function with each value. After a failure, it may be called again with the same one."""
        return Stream(add_peek(self._step, function), self._register)

    def foreach(self, function: Callable[[Any], object]) -> None:
        """`peek` at the end of a stream."""
        self.peek(function)

    def explode(self, field: str) -> Stream:
        """A record for each item of the list `field`, such as the result of `top` or `collect`."""
        items, value = exploder(self._step.value, field)
        return self._then(MapNode(items, many=True, is_builtin=True), value)

    def group_by(self, *fields: str, **named: str | Expr) -> Grouped:
        """Group by fields or by named expressions. Records where one of them is null are dropped and counted."""
        given = {**{column_name(name, self._step.value): name for name in fields}, **named}
        by = {name: inferred(as_expr(each), self._step.value.schema) for name, each in given.items()}
        if not by:
            raise ValueError("group_by needs a field; group_by_key() groups by key, and group_all() has one group")
        kinds = {name: type_of(expr, self._step.value.schema) for name, expr in by.items()}
        return Grouped(self._step, self._register, Grouping(by, kinds, None, 0))

    def group_all(self) -> Grouped:
        """Put all records into one group. Its key, and the field `group` of its results, is "all"."""
        return self.group_by(group=lit("all"))

    def group_by_key(self) -> Grouped:
        """Group by the record key, as a string. Unless the keys have changed, this needs no repartitioning."""
        group = Grouping({}, {KEY_FIELD: FieldType.STR}, None, 0, is_keyed=self._step.is_keyed)
        return Grouped(self._step, self._register, group)

    def join(
        self,
        table: Stream | GlobalTable,
        on: JoinKey = None,
        *,
        right_on: JoinKey = None,
        how: str = "inner",
        prefix: str = "",
        name: str = "",
        within: timedelta | tuple[timedelta, timedelta] | None = None,
        window: Tumbling | None = None,
        ttl: timedelta | NotGiven | None = NotGiven.NOT_GIVEN,
        grace: timedelta | None = None,
        revise_for: timedelta = REVISE_FOR,
        revise_bytes: int = REVISE_BYTES,
        history: timedelta | None = None,
        history_rows: int | None = None,
    ) -> Stream:
        """Join with a table's row as of each record's time, or with the records of another stream.

        `on`: the field or fields to join by; by default the record key. `how`: "inner", or "left" to keep records
        without a match. `prefix` is prepended to the other side's field names. `name` identifies the stored state.

        A join of two streams also takes `how="right"` or `"outer"`, `right_on` if the other side's fields have other
        names, and one of these: `within`, how far the times of a pair may differ, or (before, after) for the right
        record; `window`, which both must be in; `ttl`, how long a record is kept, or None for ever. `grace` is how far
        records may be out of order; by default `within` or `ttl`. `revise_for` and `revise_bytes` are as for windows.

        `history` and `history_rows` are for a table that the program computes, and are as for `App.table`.

        Two tables without windows give a table: by key, with any `how`; with `on`, by the left one's foreign key.
        """
        other = table  # the argument keeps its released name, also for a stream
        is_bounded = within is not None or window is not None or ttl is not NotGiven.NOT_GIVEN
        if not isinstance(other, Stream | GlobalTable):
            raise TypeError(f"join takes a stream or a table, not {other!r}")
        if isinstance(other, SourceTable | GlobalTable) or (not is_bounded and self._looks_up(other)):
            if is_bounded or right_on is not None or grace is not None:
                raise ValueError("a table is joined by its key: right_on, within, window, ttl and grace need a stream")
            return self._join_table(other, on, how, prefix, name, (history, history_rows))
        reject_history(history, history_rows)
        step = join_streams(
            (self._step, other._step),
            (on, on if right_on is None else right_on),
            partial(registered_name, name, f"{self._step.label}-{other._step.label}-join"[-140:], self._register),
            how=how,
            prefix=prefix,
            bound=join_bound(within, window, ttl, grace),
            is_eager=ttl is not NotGiven.NOT_GIVEN,
            revise_for=revise_for,
            revise_bytes=revise_bytes,
        )
        return Stream(step, self._register)

    def _looks_up(self, other: Stream) -> bool:
        """Whether `other` is a table for this stream. The results of two windows are both streams."""
        return other._step.is_table or (isinstance(other, Table) and not isinstance(self, Table))

    def _join_table(
        self, table: Stream | GlobalTable, on: JoinKey, how: str, prefix: str, name: str, history: HistoryLimits
    ) -> Stream:
        step, register = self._step, self._register
        if isinstance(table, Stream) and step.is_table:
            reject_history(*history)
            return Table(join_tables(step, table._step, on, how, prefix, name, register), register)
        if isinstance(table, SourceTable | GlobalTable):
            reject_history(*history)
            return Stream(join_table(step, table.source, on, how, prefix, name, register), register)
        return Stream(join_computed_table(step, table._step, on, how, prefix, name, register, history), register)

    def merge(self, *others: Stream, name: str = "") -> Stream:
        """The records of this stream and of `others`, which have the same value type, in timestamp order.

        `name` names the step's internal topics; by default "INPUT-merge", after the topic or named step before it.
        """
        if not all(isinstance(other, Stream) for other in others):
            raise TypeError(f"merge takes streams, not {others!r}")
        return Stream(add_merge([each._step for each in (self, *others)], name, self._register), self._register)

    def deduplicate(self, *by: str | Expr, within: timedelta, name: str = "") -> Stream:
        """Keep the first record with each value of the fields `by`, or with each key. Drop others for `within`.

        `name` identifies the stored state; by default "INPUT-deduplicate".
        """
        return Stream(add_deduplication(self._step, by, within, name, self._register), self._register)

    def to(
        self, topic: str | Selector, *, format: str = JSON, topics: Sequence[str] = (), tombstones: bool = False
    ) -> None:
        """Write the records into a topic. `format` is as for `App.stream`; a schema is derived and registered.

        `topic` may be an expression or a function of the value, which chooses a topic for each record. If `topics`
        lists the choices, a record with any other fails; without it, the topics must exist.

        `tombstones`: also write the source's records that have no value, whatever the filters say.
        """
        add_sink(self._step, topic, format, topics, tombstones=tombstones)

    def _async(self, kind: StepKind, function: Callable[[Any], Any], value: ValueType, options: AsyncOptions) -> Stream:
        return Stream(add_async_step(self._step, kind, function, value, options, self._register), self._register)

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
        window: Window,
        grace: timedelta = timedelta(0),
        keep: timedelta | None = None,
        *,
        emit: str | timedelta = ON_CLOSE,
        time: str = "event",
        revise_for: timedelta = REVISE_FOR,
        revise_bytes: int = REVISE_BYTES,
    ) -> Grouped:
        """Aggregate per window. A window's result is emitted when it has ended and `grace` has passed.

        It stays queryable for `keep` after that; by default for the window's size.

        With `emit="update"` an open window also emits each change, and with a timedelta its changes at that interval.
        These results have the header `moldau.early`. `time="processing"` uses the clock instead of the timestamps.

        A window that idleness closed keeps its state for corrections: for `revise_for` after its close, and up to
        `revise_bytes` of such state in each partition of the table.
        """
        for name in (WINDOW_START, WINDOW_END):
            if name in self._group.kinds:
                raise ValueError(
                    f"the window adds a column {name}, so the group needs another name: "
                    f'group_by({name.removeprefix("window_")}="{name}")'
                )
        group = windowed(self._group, window, grace, keep, emit, time, revise_for, revise_bytes)
        return Grouped(self._step, self._register, group)

    def aggregate(self, name: str, **given: Aggregate | timedelta | None) -> Table:
        """A table with one column per aggregate. `name` identifies its stored state, so do not change it.

        `ttl=timedelta(...)`: without windows, a row is deleted when it has had no record for that long, by the clock.
        """
        aggregates, ttl = split_ttl(given)
        group = with_ttl(self._step, self._group, ttl)
        if not aggregates:
            raise ValueError(f"{name} needs an aggregate, such as n=count()")
        aggregates = {column: each.inferred(self._step.value.schema) for column, each in aggregates.items()}
        kinds = {column: aggregate.annotation(self._step.value) for column, aggregate in aggregates.items()}
        taken = {*self._group.kinds, WINDOW_START, WINDOW_END} & set(kinds)
        if taken:
            raise ValueError(f"{name} has two columns named {', '.join(sorted(taken))}")
        fields = dict(self._group.kinds)
        if self._group.window is not None:
            fields |= {WINDOW_START: FieldType.INT, WINDOW_END: FieldType.INT}
        columns = [(column, PYTHON_TYPES[kind] | None) for column, kind in fields.items()]
        columns += [(column, kind | None) for column, kind in kinds.items()]
        row = msgspec.defstruct(name, columns, namespace={shapes.SCHEMA_DEFAULTS: dict.fromkeys(kinds)})
        return self._table(AggregationNode(name, group, aggregates, self._step.value), value_type(row))

    def reduce(self, name: str, function: Callable[[Any, Any], Any], *, ttl: timedelta | None = None) -> Table:
        """A table named `name` with one value per group: `function(a, b)` combines two values.

        It must be associative: subsets of a group are reduced first, and then their results. `ttl`: as for
        `aggregate`.
        """
        require_sync(function, "the function of reduce")
        aggregates = {REDUCED: Aggregate("reduce", function=function)}
        group = with_ttl(self._step, self._group, ttl)
        return self._table(AggregationNode(name, group, aggregates, self._step.value), self._step.value)

    def process(
        self,
        name: str,
        on_record: Callable[[Any, Context[Any]], object],
        *,
        on_timer: Callable[[Context[Any]], object] | None = None,
        state: Any = None,
        value: Any = None,
        ttl: timedelta | None = None,
    ) -> Stream:
        """Call `on_record(value, ctx)` for each record in timestamp order, and `on_timer(ctx)` for each due timer.

        `name` identifies the stored state. `state` is the type of `ctx.state`, and `value` that of what `ctx.emit` adds
        to the result. A key's state expires when `ttl` of event time has passed without a call for it.
        """
        return self.cogroup().process(name, on_record, on_timer=on_timer, state=state, value=value, ttl=ttl)

    def cogroup(self, *others: Grouped) -> Cogrouped:
        """Process these records together with those of `others`, whose keys have the same type."""
        if not all(isinstance(other, Grouped) for other in others):
            raise TypeError("cogroup takes grouped streams: call group_by(...) or group_by_key() on each")
        return Cogrouped([(each._step, each._group) for each in (self, *others)], self._register)

    def _table(self, what: AggregationNode, value: ValueType) -> Table:
        self._register(checked_name(what.name, "a table"))
        step = window_step(self._step, what, value)
        return Table(step, self._register, lambda: late_step(self._step, self._group))


class Cogrouped:
    """Grouped streams of any value types that share the state and timers of each key."""

    def __init__(self, groups: list[tuple[Step, Grouping]], register: Callable[[str], None]) -> None:
        self._groups = groups
        self._register = register

    def process(
        self,
        name: str,
        on_record: Callable[[Any, Context[Any]], object],
        *,
        on_timer: Callable[[Context[Any]], object] | None = None,
        state: Any = None,
        value: Any = None,
        ttl: timedelta | None = None,
    ) -> Stream:
        """As `Grouped.process`. `on_record` gets each value in the type of its own stream."""
        step = add_processor(self._groups, self._register, name, on_record, on_timer, state, value, ttl)
        return Stream(step, self._register)


class Table(Stream):
    """Results by group, and their stream: emitted when a window closes, or without windows on every change."""

    def __init__(self, step: Step, register: Callable[[str], None], late: Callable[[], Step] | None = None) -> None:
        super().__init__(step, register)
        self._late = late

    @property
    def late(self) -> Stream:
        """The input records that came too late for all their windows. They are still counted as `late`."""
        if self._late is None:
            raise ValueError(f"{self.name} has no windows, so no record is late")
        return Stream(self._late(), self._register)

    @property
    def name(self) -> str:
        what = self._step.what
        assert isinstance(what, AggregationNode | OperatorNode)
        return what.name


class SourceTable(Table):
    """A topic read as a table. It has steps of its own only once it is used for more than the lookups of a stream."""

    def __init__(self, source: TableSource, read: Callable[[], Step], register: Callable[[str], None]) -> None:
        self.source = source
        self._read = read
        self._register = register
        self._late = None

    @cached_property
    def _step(self) -> Step:  # type: ignore[override]
        return self._read()


def _result_type(function: Callable[[Any], Any], given: Any, *, many: bool) -> ValueType:
    if given is None:
        hints = typing.get_type_hints(function) if hasattr(function, "__annotations__") else {}
        given = hints.get("return")
        if many and given is not None:
            (given, *_) = typing.get_args(given) or (None,)
    if given is None:
        raise TypeError(f"the result type of {function_name(function)} is unknown: pass value=..., or annotate it")
    return value_type(given)
