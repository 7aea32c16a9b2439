"""Adds stream-table joins to the topology. Does not import polars.

Such a join, also called a lookup, finds the table row that was valid at each record's time. When a stream record is
fetched, the end offsets of the table's topic are noted. The record waits until the table has been read that far.

There are two kinds of lookup. A `JoinNode` is for a table that is read directly from a topic. It usually searches an
internal copy of that topic, which keeps old row versions. A `TableLookupNode` is for a table in the program's state.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from moldau.streams.dsl.key_types import check_key_types, key_types
from moldau.streams.dsl.keyed_rows import before_keyed_rows
from moldau.streams.dsl.merging import registered_name
from moldau.streams.dsl.operator_traits import COPIED, Lookup, TimeWait
from moldau.streams.dsl.row_versions import exact_versions, row_versions, source_tables
from moldau.streams.dsl.stream_joins import HistoryLimits, JoinOptions, join_key, join_name, join_sides
from moldau.streams.dsl.time_rules import TimeRules
from moldau.streams.dsl.topology import (
    HISTORY,
    HISTORY_ROWS,
    TIMELESS,
    AggregationNode,
    FilterNode,
    InputNode,
    JoinNode,
    MapNode,
    OperatorInput,
    OperatorNode,
    StatelessNode,
    Step,
    TableSource,
    add_operator,
    checked_format,
    checked_name,
    needs_retractions,
)
from moldau.streams.dsl.values.expression_types import inferred
from moldau.streams.dsl.values.expressions import Expr, as_expr
from moldau.streams.dsl.values.schema import CombinedType, FieldType, ValueType, combined_type, type_of
from moldau.streams.dsl.values.timestamps import TimestampSource, check_timestamp
from moldau.streams.dsl.windows import milliseconds

logger = logging.getLogger("moldau.streams")


@dataclass(frozen=True, eq=False)
class GlobalTable:
    """A table that is fully replicated to every process, so that a stream can join it without repartitioning.

    Do not create it directly: use `App.global_table`. Its only use is as the argument of `join`.
    """

    source: TableSource
    # A join with another table calls this function. It adds a step that stores the topic's rows.
    read: Callable[[], Step] | None = None


@dataclass(frozen=True, eq=False)
class TableLookupNode(OperatorNode):
    """Describes the join of a stream with a table that the program computes.

    `has_event_time` says whether the table's results have event time. `has_versions` means that the rows come from
    `row_versions`. `has_spans` means that each version comes with the interval in which it is valid.
    """

    on: Sequence[Expr]
    keeps_unmatched: bool
    has_event_time: bool
    has_versions: bool
    history_ms: int
    history_rows: int
    combine: Callable[[Any, Any], Any]
    has_spans: bool = False

    passes_records = True
    shape = "the versions of a table's rows"
    lookup = Lookup.VERSIONS
    is_row_by_row = True
    field_origins = COPIED

    def awaits_table(self, input: int, step: Step) -> bool:  # noqa: ARG002
        """Return whether the lookup waits for this input to catch up. It waits for the table, which is input 1."""
        return input == 1

    @property
    def selectors(self) -> Iterable[Any]:
        return self.on

    def __str__(self) -> str:
        kind = "left join" if self.keeps_unmatched else "join"
        return f"{kind} {self.name}: on {', '.join(map(repr, self.on)) or 'key'}, as of the record's time"


@dataclass(frozen=True, eq=False, kw_only=True)
class ExactLookupNode(TableLookupNode):
    """Describes a table lookup at the time that `as_of` gives, instead of the record's timestamp."""

    as_of: Expr
    grace_ms: int

    shape = "the exact versions of a table's rows"

    @property
    def selectors(self) -> Iterable[Any]:
        return [self.as_of, *self.on]

    @property
    def time_wait(self) -> TimeWait:
        return TimeWait.EACH_SOURCE if self.grace_ms else TimeWait.NONE

    def time_note(self, rules: TimeRules) -> str:
        note = f"{self.name} keeps its results; a table row that arrives after its lookups is counted as late"
        return note if rules.revises else ""

    def __str__(self) -> str:
        return super().__str__().removesuffix("the record's time") + repr(self.as_of)


@dataclass(frozen=True, eq=False)
class CurrentLookupNode(TableLookupNode):
    """Describes a lookup of the row that a table has when a record is processed. No earlier versions are stored."""

    shape = "the current rows of a table"
    lookup = Lookup.CURRENT
    is_row_by_row = False

    def __str__(self) -> str:
        return super().__str__().removesuffix("the record's time") + "now"


@dataclass(frozen=True, eq=False)
class JoinedRowsNode(OperatorNode):
    """Describes a step that stores the results of a table lookup, so that they can be retracted later.

    The step is needed if the lookup's left input can be updated. `left` is the value type of that input, and
    `becomes_final` says whether its rows eventually stop changing.
    """

    left: ValueType
    becomes_final: bool
    history_ms: int

    shape = "joined results that may be retracted"
    is_row_by_row = True
    field_origins = COPIED

    def __str__(self) -> str:
        return f"keep {self.name} for retractions"


def table_source(
    topic: str, value: ValueType, form: str, timestamp: TimestampSource | None, history: HistoryLimits
) -> TableSource:
    """Check the arguments that describe a table's rows and their times, and return its source."""
    if timestamp is not None:
        check_timestamp(timestamp, value)
    topic = checked_name(topic, "a topic")
    form = checked_format(form, value)
    history_ms, history_rows = _history_limits(*history)
    return TableSource(topic, value, format=form, timestamp=timestamp, history_ms=history_ms, history_rows=history_rows)


def _history_limits(history: timedelta | None, rows: int | None) -> tuple[int, int]:
    """Validate a table's history limits, and return them as (milliseconds, rows) with defaults applied."""
    if rows is not None and (not isinstance(rows, int) or rows < 0):
        raise ValueError(f"history_rows must be a number of versions, not {rows!r}")
    return milliseconds(HISTORY if history is None else history, "history"), HISTORY_ROWS if rows is None else rows


def join_table(stream: Step, table: TableSource, options: JoinOptions, register: Callable[[str], None]) -> Step:
    """Add and return a stream-table join. The table is read from a topic."""
    by, (value, combine) = _checked(stream, table.value, options, ())
    name = registered_name(options.name, checked_name(f"{table.topic}-join", "a join"), register)
    step = stream.then(JoinNode(name, table, by, options.how == "left", combine, is_named=bool(options.name)), value)
    step.is_keyed = stream.is_keyed or not table.is_global
    return _with_memory(step, stream, table.history_ms, register)


def join_computed_table(stream: Step, table: Step, options: JoinOptions, register: Callable[[str], None]) -> Step:
    """Add and return a stream-table join. The table is part of the program's state."""
    how = options.how
    history = options.history
    as_of = options.as_of
    history_ms, history_rows = _history_limits(*history)
    if history[0] is None:
        history_ms = max((source.history_ms for source in source_tables(table)), default=history_ms)
    if history[1] is None:
        history_rows = max((source.history_rows for source in source_tables(table)), default=history_rows)
    limits = (history_ms, history_rows)
    kinds = key_types(table)
    by, (value, combine) = _checked(stream, table.value, options, kinds)
    check_key_types(stream, join_key(options.on, stream.value, kinds)[1], table)
    name = join_name(options.name, (stream, table), register)
    versions = (row_versions if as_of is None else exact_versions)(table, f"{name}-versions", register, limits)
    has_spans = versions is not None and versions.has_spans
    has_event_time = table.has_event_time and not table.is_table
    if has_event_time and _is_filtered(table):
        logger.warning(
            "join %s finds the last window that passed the filter, however old it is. To use the latest window, filter "
            "after the join",
            name,
        )
    node = TableLookupNode(name, by, how == "left", has_event_time, versions is not None, *limits, combine, has_spans)
    if as_of is not None:
        grace_ms = 0 if options.grace is None else milliseconds(options.grace, "grace")
        node = ExactLookupNode(**vars(node), as_of=_lookup_time(as_of, stream.value), grace_ms=grace_ms)
    inputs = [
        OperatorInput(stream, by, keeps_null_keys=how == "left", is_timed=False),
        OperatorInput(versions.step if versions else table, is_timed=False),
    ]
    return _add_lookup(node, value, inputs, register)


def add_current_lookup(stream: Step, table: Step, options: JoinOptions, register: Callable[[str], None]) -> Step:
    """Add and return the join of a stream with a table's current rows. `options.right_on` must identify a row."""
    left, right = join_sides((stream, table), options)
    is_left = options.how == "left"
    value, combine = combined_type(stream.value, table.value, options.prefix, right_optional=is_left)
    name = join_name(options.name, (stream, table), register)
    inputs = [
        OperatorInput(stream, left.by, keeps_null_keys=is_left, is_timed=False),
        OperatorInput(table, right.by, keeps_null_keys=True, is_timed=False),
    ]
    # The flags say that the table's rows keep their own timestamps, and have no versions.
    node = CurrentLookupNode(name, left.by, is_left, True, False, history_ms=0, history_rows=0, combine=combine)
    return _add_lookup(node, value, inputs, register)


def reports_offsets(step: Step) -> bool:
    """Return whether `step` can report how far its source topics have been read. Table lookups wait for that."""
    earlier = [source.step for source in step.inputs] or list(filter(None, [step.previous]))
    return not isinstance(step.what, AggregationNode | JoinNode) and all(map(reports_offsets, earlier))


def _add_lookup(
    node: TableLookupNode, value: ValueType, inputs: Sequence[OperatorInput], register: Callable[[str], None]
) -> Step:
    """Add and return the operator of a lookup. Its results have the event time of the stream, which is input 0."""
    stream = inputs[0].step
    step = add_operator(node, value, inputs, is_updating=stream.is_updating)
    step.has_event_time = stream.has_event_time
    step.becomes_final = stream.becomes_final
    return _with_memory(step, stream, node.history_ms, register)


def _is_filtered(step: Step) -> bool:
    """Return whether a filter lies between `step` and the aggregation that it reads from."""
    step = before_keyed_rows(step)
    while step.previous is not None and isinstance(step.what, MapNode | StatelessNode):
        step = step.previous
    return isinstance(step.what, FilterNode)


def _lookup_time(as_of: str | Expr, value: ValueType) -> Expr:
    """Return `as_of` as a typed expression. Raise TypeError unless it is a datetime or an int."""
    time = inferred(as_expr(as_of), value.schema, "int")
    if (kind := type_of(time, value.schema)) not in (FieldType.INT, FieldType.DATETIME):
        raise TypeError(f"as_of must be a datetime or an int of milliseconds, not {kind.value}")
    return time


def _with_memory(join: Step, stream: Step, history_ms: int, register: Callable[[str], None]) -> Step:
    """Prepare a step that stores the join's results if `stream` can retract records. Return `join`.

    `insert_memory` later decides whether the step is needed.
    """
    if stream.is_updating:
        register(name := f"{join.label}-results")
        node = JoinedRowsNode(name, stream.value, stream.becomes_final, max(history_ms, milliseconds(HISTORY, "")))
        join.memory = Step(node, join.value, is_updating=True)
    return join


def insert_memory(join: Step) -> None:
    """Insert the step that stores a lookup's results, if a later step needs their retractions.

    Call this after the whole topology is built, because the later steps are unknown until then.
    """
    if join.memory is None or not any(map(needs_retractions, join.next)):
        return
    memory = join.memory
    memory.next += [step for step in join.next if memory not in step.next]
    sending = Step(
        InputNode(memory, index=0, by=(), wanted=None, keeps_null_keys=True, is_timed=False), join.value, [memory]
    )
    sending.is_updating, join.next = True, [sending]


def _checked(
    stream: Step, table: ValueType, options: JoinOptions, kinds: Sequence[Any]
) -> tuple[list[Expr], CombinedType]:
    """Check the options of a lookup, and return its key and the type of its results."""
    if options.how not in ("inner", "left"):
        raise ValueError(f"how must be 'inner' or 'left' in a join with a table, not {options.how!r}")
    if stream.is_updating and not stream.has_event_time:
        raise ValueError(
            f"{TIMELESS} cannot look up a table, because they have no event time: "
            "use a table-table join with app.table(...), or write the results into a topic first"
        )
    by, _ = join_key(options.on, stream.value, kinds)
    return by, combined_type(stream.value, table, options.prefix, right_optional=options.how == "left")
