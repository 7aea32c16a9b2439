"""Defines a program's topology: the graph of steps that the DSL builds. Does not import polars.

Steps that run in one task form a tree. An `InputNode` ends such a tree and sends its records to an operator, which may
have several inputs and starts the next tree.
"""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import cached_property
from itertools import count
from typing import Any, ClassVar, NamedTuple

from moldau.client.views.declaration import ViewDeclaration
from moldau.serialization.changes.renames import DeclaredRename
from moldau.streams.dsl.aggregates import Aggregate
from moldau.streams.dsl.operator_traits import (
    KeyOrigin,
    Lookup,
    Metadata,
    QueriedResults,
    QueriedRows,
    QueriedState,
    Remembers,
    TimeWait,
    Writes,
)
from moldau.streams.dsl.time_rules import Revisions, TimeRules, Timing
from moldau.streams.dsl.values.expressions import Expr, fields_of
from moldau.streams.dsl.values.schema import FieldType, ValueType
from moldau.streams.dsl.windows import DynamicWindow, FixedWindow, Window, milliseconds

KEY_FIELD = "key"
TOTAL = "all"  # the key of the single group that `group_all` forms
WINDOW_START = "window_start"
WINDOW_END = "window_end"
REDUCED = "\0reduced"  # the name of the only column of a `reduce`, which holds encoded values
# A step may pick its output topics at run time without declaring them. This placeholder stands for those topics.
ANY_TOPIC = "*"

JSON = "json"
# Maps each format that needs a schema registry to its schema type.
REGISTRY_FORMATS = {"avro": "AVRO", "protobuf": "PROTOBUF", "json-schema": "JSON"}
FORMATS = (JSON, "msgpack", *REGISTRY_FORMATS)
ERRORS = ("stop", "skip")

IDLE = timedelta(seconds=5)
AHEAD = timedelta(hours=1)
HISTORY = timedelta(hours=24)
HISTORY_ROWS = 1_000_000
# Rows of a snapshot may still be missing when the partitions become idle. This is how long to wait for them.
SNAPSHOT_WAIT = timedelta(seconds=30)

# Error messages use this phrase to say which results have no event time.
TIMELESS = "the results of a table without windows, or of an outer join with ttl=None,"

# The valid names of apps and steps. They are restricted, because they become part of topic names.
_NAME = re.compile(r"[A-Za-z0-9._-]{1,150}")

next_step_number = count().__next__


@dataclass(eq=False)
class Step:
    """A node of the topology: its operation, its output type, and the steps after it.

    `is_updating` means that an output record may retract an earlier one. `is_keyed` means that all records with the
    same key are in one task. `number` grows with each new step, so sorting by it puts a step after all its inputs.
    """

    what: TopologyNode
    value: ValueType
    next: list[Step] = field(default_factory=list)
    is_updating: bool = False
    is_keyed: bool = True
    input_count: int = 1
    number: int = field(default_factory=next_step_number)
    follows: str = ""  # the `label` of the step before it
    previous: Step | None = field(default=None, repr=False)  # its input; for an operator, the first input
    inputs: Sequence[OperatorInput] = field(default=(), repr=False)  # set only for an operator
    has_source_keys: bool = False  # whether all steps since the source are stateless and keep the key
    has_event_time: bool = True  # if true, a retraction also has the timestamp of the record that it retracts
    becomes_final: bool = False  # whether records can no longer be retracted once the watermark has passed them
    is_table: bool = False  # whether each record replaces the row with the same key
    # True if only stateless steps lie between a table and this step. Several records may then have the same key.
    follows_table: bool = False
    is_rekeyed: bool = False  # whether the keys may have changed since the last stateful step
    drops_updates: bool = False  # whether a lookup may find a row for an update's old value, but none for the new one
    # The options that lookups in this table need. They are set only if the table is read from a topic.
    table_source: TableSource | None = None
    # This extra step can store a lookup's results, so that they can be retracted later. It is set only if the lookup's
    # input can be updated.
    memory: Step | None = None
    # The name of the SQL table without a key that this source step reads from change events, and that needs inserts.
    keyless_table: str = ""

    @property
    def label(self) -> str:
        """A label for use in default names.

        It is this step's name or topic. A step with neither uses the label of the nearest earlier step.
        """
        if isinstance(self.what, SourceNode):
            return self.what.topic
        return self.what.name if isinstance(self.what, AggregationNode | JoinNode | OperatorNode) else self.follows

    def then(self, what: TopologyNode, value: ValueType) -> Step:
        """Append a step after this step, and return it. The node `what` describes its operation."""
        keeps_key = not isinstance(what, StatelessNode) or what.keeps_key
        step = Step(what, value, is_updating=self.is_updating, is_keyed=self.is_keyed and keeps_key, follows=self.label)
        if isinstance(what, FilterNode | MapNode | StatelessNode | SinkNode):
            step.has_source_keys = self.has_source_keys and keeps_key
            step.take_rows_of(self, keeps_key=keeps_key, many=isinstance(what, MapNode) and what.many)
        step.has_event_time = self.has_event_time
        step.becomes_final = self.becomes_final
        step.previous = self
        self.next.append(step)
        return step

    def take_rows_of(self, source: Step, *, keeps_key: bool = True, many: bool = False) -> None:
        """Derive this step's table flags, such as `is_table`, from its input step.

        This is for steps that transform one record at a time.

        `many` means that one input record may produce several output records.
        """
        self.is_table = source.is_table and keeps_key and not many
        self.follows_table = source.is_table or source.follows_table
        self.is_rekeyed = source.is_rekeyed or not keeps_key

    def then_copy(self, step: Step) -> Step:
        """Add a copy of a stateless step, without the steps after it."""
        self.next.append(replace(step, next=[], number=next_step_number(), follows=self.label, previous=self))
        return self.next[-1]


@dataclass(frozen=True, eq=False)
class SourceNode:
    """Describes a source topic. `timestamp` gives the event time; None means the record's timestamp."""

    topic: str
    timestamp: str | Callable[[Any], Any] | None
    errors: str
    dead_letters: str | None = None  # the dead letter topic
    partitioned_by_key: bool = False
    idle_ms: int | None = milliseconds(IDLE, "idle")
    ahead_ms: int = milliseconds(AHEAD, "ahead")
    format: str = JSON
    repeated_rows: bool = False  # whether to keep the rows that a capture connector sends again
    key_format: str | None = None
    changes: str | None = None
    renames: tuple[DeclaredRename, ...] = ()
    key_types: tuple[type, ...] = ()  # the declared type of each part of the key, if any
    late_records: str | None = None  # the topic for records that are dropped because of their time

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
        return f"filter {function_name(self.predicate)}"


@dataclass(frozen=True, eq=False)
class LateNode:
    """Describes a filter that keeps only the records that a step with these windows and this timing drops as late."""

    window: Window | None
    timing: Timing

    def __str__(self) -> str:
        return "filter late records"


@dataclass(frozen=True, eq=False)
class MapNode:
    function: Callable[[Any], Any]
    many: bool
    is_builtin: bool = False  # a built-in function is fast, so its input need not be split into small batches

    def __str__(self) -> str:
        return f"{'flat_map' if self.many else 'map'} {function_name(self.function)}"


@dataclass(frozen=True, eq=False)
class Grouping:
    """The group key, window and options of an aggregation. If `by` is empty, the key is the record key."""

    by: Mapping[str, Expr]
    kinds: Mapping[str, FieldType]
    window: Window | None
    timing: Timing
    keep_ms: int = 0  # how long a closed window stays queryable
    is_keyed: bool = True  # `Step.is_keyed` of the input
    early_ms: int | None = None  # the interval between early results of an open window; 0 means every update
    ttl_ms: int | None = None  # A row expires this long after its last update. This applies only without windows.
    emits_each: bool = False  # whether to emit a result per record instead of per commit
    has_nulls: bool = False  # whether null forms a group, instead of being dropped
    has_initial_row: bool = False  # whether `group_all` has a result row before the first record

    @property
    def shape(self) -> str:
        """The names and types of the group key, as text for the compatibility check of stored state."""
        suffix = " or null" if self.has_nulls else ""
        return ", ".join(f"{name}: {kind.value}{suffix}" for name, kind in self.kinds.items())

    @property
    def grace_ms(self) -> int:
        return self.timing.grace_ms

    @property
    def revisions(self) -> Revisions | None:
        """How the windows are revised, or None if there are no windows of event time."""
        return Revisions(self.timing, self.window) if self.waits_for_event_time else None

    @property
    def fixed_window(self) -> FixedWindow:
        """The grouping's window, which must not be a session or a sliding window."""
        assert isinstance(self.window, FixedWindow)
        return self.window

    @property
    def has_dynamic_windows(self) -> bool:
        """Whether the bounds of the windows depend on the records, as those of sessions and sliding windows do."""
        return isinstance(self.window, DynamicWindow)

    @property
    def waits_for_event_time(self) -> bool:
        """Whether the grouping has windows that close by event time."""
        return self.window is not None and not self.window.by_clock

    @property
    def has_corrections(self) -> bool:
        """Whether a window can have several results, because it emits early ones or can be revised."""
        is_revised = self.waits_for_event_time and self.timing.revise_ms > 0
        return is_revised or self.early_ms is not None or self.emits_each

    @property
    def needs_repartition(self) -> bool:
        """Whether the input must be repartitioned."""
        return bool(self.by) or not self.is_keyed

    @property
    def follows_clock(self) -> bool:
        """Whether the wall clock alone can make results due."""
        return bool(self.early_ms) or self.ttl_ms is not None or (self.window is not None and self.window.by_clock)

    def closed_before(self, time: int) -> int:
        """Return the start of the earliest window that is still open at stream time `time`."""
        return self.fixed_window.start(time - self.grace_ms)


@dataclass(frozen=True, eq=False)
class AggregationNode:
    name: str
    group: Grouping
    aggregates: Mapping[str, Aggregate]
    of: ValueType

    @property
    def reduces(self) -> bool:
        """Whether the aggregation is a `reduce` with a user's function."""
        return REDUCED in self.aggregates

    @property
    def calls_functions(self) -> bool:
        return self.reduces or any(call.accumulator is not None for call in self.aggregates.values())

    @property
    def columns(self) -> list[str]:
        """The fields that the aggregation reads as columns."""
        grouped = [name for expr in self.group.by.values() for name in fields_of(expr)]
        aggregated = [name for call in self.aggregates.values() for name in call.columns(self.of)]
        return list(dict.fromkeys(grouped + aggregated))

    @property
    def fields(self) -> list[str] | None:
        """The fields that the aggregation reads, or None if it needs whole values."""
        return None if any(call.needs_rows(self.of) for call in self.aggregates.values()) else self.columns

    def __str__(self) -> str:
        by = ", ".join(f"{name}={expr!r}" if repr(expr) != name else name for name, expr in self.group.by.items())
        window = f" in {self.group.window!r}" if self.group.window is not None else ""
        window += "" if self.group.ttl_ms is None else f" with ttl {timedelta(milliseconds=self.group.ttl_ms)}"
        what = ", ".join(
            repr(aggregate) if name == REDUCED else f"{name}={aggregate!r}"
            for name, aggregate in self.aggregates.items()
        )
        return f"aggregate {self.name}: {what} by {by or 'key'}{window}"


@dataclass(frozen=True, eq=False)
class StatelessNode:
    """Base class of the steps in `stateless`."""

    keeps_key = True
    is_output = False
    is_filter = False  # whether the step drops or routes records depending on their values

    def selectors(self) -> Iterable[Any]:
        """Return the expressions and functions that compute this step's conditions, keys, topics or columns."""
        return ()

    @cached_property
    def calls_functions(self) -> bool:
        return not all(isinstance(selector, Expr) for selector in self.selectors())

    def fields_read(self, _given: ValueType, _result: ValueType, later: list[str] | None, /) -> list[str] | None:
        """Return the input fields needed by this step and later steps. None means whole values.

        `later` lists the fields that later steps read from this step's output, and is None if they need whole values.
        This method is used only for steps that call no user function.
        """
        return None if later is None else [*later, *(name for expr in self.selectors() for name in fields_of(expr))]


class NewTopic(NamedTuple):
    """The settings of an output topic that the program creates.

    `has_row_keys` means that a record may replace earlier records with the same key. `view` is the declaration of an
    output that has `view=True`.
    """

    partitions: int | None
    is_compacted: bool
    has_row_keys: bool
    retention_ms: int = -1
    view: ViewDeclaration | None = None


@dataclass(frozen=True, eq=False)
class SinkNode:
    topic: str
    format: str = JSON
    tombstones: bool = False  # whether the source's tombstones are written too
    key_format: str | None = None
    key_type: Any = str
    is_encoded: bool = False  # whether an earlier `EncodeNode` has already encoded the values
    new_topic: NewTopic | None = None

    def __str__(self) -> str:
        return f"write {self.topic}{_as(self.format)}"


@dataclass(frozen=True, eq=False)
class TableSource:
    """A topic read as a table: the latest value per key."""

    topic: str
    value: ValueType
    partitioned_by_key: bool = False
    format: str = JSON
    timestamp: str | Callable[[Any], Any] | None = None
    history_ms: int = milliseconds(HISTORY, "history")
    history_rows: int = HISTORY_ROWS
    is_global: bool = False
    key_format: str | None = None
    changes: str | None = None
    errors: str = "stop"  # the policy for a record whose key or change event cannot be read
    snapshot_wait_ms: int = milliseconds(SNAPSHOT_WAIT, "snapshot_wait")
    renames: tuple[DeclaredRename, ...] = ()
    key_types: tuple[type, ...] = ()  # the declared type of each part of the key, if any

    def has_same_rows(self, other: TableSource) -> bool:
        """Return whether both sources produce the same keys, times and encoded values."""
        options = "topic", "timestamp", "is_global", "key_format", "key_types", "changes", "renames"
        return all(getattr(self, option) == getattr(other, option) for option in options)


@dataclass(frozen=True, eq=False)
class JoinNode:
    """A stream-table join on fields, or on the record key."""

    name: str
    table: TableSource
    on: Sequence[Expr]
    keeps_unmatched: bool
    combine: Callable[[Any, Any], Any]
    is_named: bool = False

    def __str__(self) -> str:
        kind = "left join" if self.keeps_unmatched else "join"
        return f"{kind} {self.table.topic}{_as(self.table.format)} on {', '.join(map(repr, self.on)) or 'key'}"


@dataclass(frozen=True, eq=False)
class OperatorNode(ABC):
    """Base class of operators: stateful steps whose inputs are repartitioned by key.

    `name` identifies the operator's topics and state.

    A kind of operator describes itself by overriding the members below. Other code asks these members, and never tests
    the node's class. With the defaults, an operator waits for all partitions, depends on every field of its whole
    input, cannot be queried, and has columns of unknown origin.

    The names of a kind's class and dataclass fields are part of stored fingerprints. So no member is a dataclass field,
    and no member has the name of a kind's field, whose default it would become.
    """

    name: str

    takes_row_keys = False  # whether input records keep the column ROW_KEY, which has a row's original key
    # The name of the operator's storage format, or "" for its original format. The name is appended to the stored
    # `shape`, so that older Moldau releases reject state that they cannot read.
    state_format = ""

    # These attributes say how the operator is planned and run.
    lookup: ClassVar[Lookup | None] = None  # set if the operator looks up rows in a table
    metadata = Metadata.CLOCK
    writes = Writes.NET
    awaits_source_tables = False  # whether it waits for the end offsets of the tables that lead to input 0
    forwards_changes = False  # whether it passes each change on, and waits at most for other partitions
    filters_by_clock = False  # whether its results depend on now()
    needs_all_partitions = False  # whether a partition that appears late can spoil even its immediate results
    emits_versions = False  # whether it emits the versions of a table's rows for a lookup
    decodes_source_json = False  # whether it can take a source's JSON without having it decoded first
    is_row_by_row = False  # whether it runs Python code for each row, even in a large batch

    # These attributes say how its state may be edited and rebuilt.
    remembers = Remembers.ROWS
    stores_topic_rows = False  # whether the state is the rows of an input topic, or their versions
    lists_all_rows = False  # whether the operator's `rows` yields its whole table, so that a rebuild can start there
    may_start_empty = False  # whether it can be added to an existing program without a rebuild
    has_user_state = False  # whether a user's functions define its state, and decide when it emits
    has_cell_per_column = False  # whether an aggregation stores exactly one value for each of its columns
    emits_final_results = False  # whether the steps after it cannot take back a result that it has emitted
    passes_records = False  # whether each result stands for a record of input 0, and has that record's timestamp

    @property
    @abstractmethod
    def shape(self) -> str:
        """A description of everything that the stored state depends on. State of another shape is rejected."""

    def awaits_table(self, input: int, step: Step) -> bool:  # noqa: ARG002
        """Return whether the operator must know how far the table at input number `input` has been read.

        For example, a lookup waits until its table has caught up. This applies only to tables without windows. `step`
        is the operator's own step.
        """
        return False

    @property
    def calls_functions(self) -> bool:
        return False

    @property
    def own_aggregation(self) -> AggregationNode | None:
        """The aggregation whose results the operator emits, if it has one. Queries can read these results."""
        return None

    @property
    def captured_table(self) -> TableSource | None:
        """The table that the operator decodes from a topic's change events, if it does so."""
        return None

    @property
    def async_kind(self) -> str:
        """The stateless step that the operator performs with async calls: "map", "flat_map", "filter", or "" for none.

        An edit avoids rebuilding such an operator, because a rebuild repeats all calls.
        """
        return ""

    @property
    def is_immediate(self) -> bool:
        """Whether the operator emits all results of a row at once, without waiting for time or for other input."""
        return False

    @property
    def time_wait(self) -> TimeWait:
        """The partitions whose event time the operator's results wait for."""
        return TimeWait.NONE

    @property
    def revisions(self) -> Revisions | None:
        """How the operator revises its results for late records, or None if they do not wait for event time."""
        return None

    @property
    def awaits_idle(self) -> bool:
        """Whether time makes the operator do something that it cannot take back, such as firing a timer."""
        return False

    def time_note(self, rules: TimeRules) -> str:  # noqa: ARG002
        """Return what a user must know about revised or late input of this operator, or ""."""
        return ""

    @property
    def closes_in_order(self) -> bool:
        """Whether results are emitted in timestamp order, so that the newest one shows the operator's progress."""
        return False

    def keeps_key_types(self, step: Step) -> bool:
        """Return whether the keys of the results have the types of the first input's keys."""
        return step.is_table

    def input_reader(self, step: Step) -> Step:
        """Return the step whose inputs have the rows behind the operator's results. It is usually `step`, its own."""
        return step

    def key_columns(self, sent: InputNode) -> Iterable[str]:
        """Return the columns by which the operator places the rows of an input. A retraction must repeat them."""
        return (name for expr in sent.by for name in fields_of(expr))

    @property
    def selectors(self) -> Iterable[Any] | None:
        """The expressions, field names and functions through which the operator reads the fields of whole values.

        None means that it depends on every field, for example because it identifies a row by its content.
        """
        return None

    @property
    def stored_columns(self) -> list[str] | None:
        """The names of the input columns in the state, if later steps decide which are stored. An edit may add none."""
        return None

    @property
    def queried_as(self) -> QueriedRows | QueriedResults | QueriedState | None:
        """The form in which queries read the state of an operator without `own_aggregation`, or None if they cannot."""
        return None

    @property
    def key_origin(self) -> KeyOrigin:
        """The input data that the keys of the results may reveal. The console's masks depend on it."""
        return KeyOrigin.UNKNOWN

    @property
    def field_origins(self) -> AggregationNode | Mapping[str, Aggregate | None] | None:
        """The way in which the fields of the results are computed, or None if a field may reveal any input data.

        A mapping has the aggregate of each computed field, or None for a field that reveals no value. All other fields
        are copies of the input fields with the same names. The console's masks depend on this.
        """
        return None


# The fields that an operator needs. If they depend on steps that are added later, this is a function that returns them.
InputFields = Sequence[str] | Callable[[], Sequence[str] | None] | None


@dataclass(frozen=True, eq=False)
class InputNode:
    """Sends records to input `index` of an operator. See `OperatorInput` for the other fields."""

    operator: Step
    index: int
    by: Sequence[Expr]
    wanted: InputFields
    keeps_null_keys: bool
    is_timed: bool
    groups_nulls: bool = False

    @property
    def receiver(self) -> OperatorNode:
        """The node of the receiving operator."""
        assert isinstance(self.operator.what, OperatorNode)
        return self.operator.what

    @property
    def awaits_table(self) -> bool:
        """Whether the receiving operator needs to know how far the table on this input has been read."""
        return self.receiver.awaits_table(self.index, self.operator)

    @property
    def fields(self) -> Sequence[str] | None:
        return self.wanted() if callable(self.wanted) else self.wanted

    def __str__(self) -> str:
        return f"repartition by {', '.join(map(repr, self.by)) or 'key'} for {self.operator.label}"


class OperatorInput(NamedTuple):
    """Describes how the records of `step` are sent to an operator.

    `by` is the key to repartition by; if it is empty, the record key is used. `fields` lists the columns that the
    operator gets, or is None for whole values.

    `keeps_null_keys` keeps records that have no key. `is_timed` drops records whose timestamp is too far in the future.
    `groups_nulls` treats a null in `by` like any other value; see `columnar/keys.py`.
    """

    step: Step
    by: Sequence[Expr] = ()
    fields: InputFields = None
    keeps_null_keys: bool = False
    is_timed: bool = True
    groups_nulls: bool = False


TopologyNode = (
    SourceNode
    | FilterNode
    | LateNode
    | MapNode
    | AggregationNode
    | JoinNode
    | StatelessNode
    | SinkNode
    | OperatorNode
    | InputNode
)


def add_operator(what: OperatorNode, value: ValueType, inputs: Sequence[OperatorInput], *, is_updating: bool) -> Step:
    """Add a stateful step that reads `inputs` through a repartition topic, and return it.

    The new step is reachable through `next` only from its first input, so that a traversal visits it once.
    """
    operator = Step(what, value, is_updating=is_updating, is_keyed=False, input_count=len(inputs))
    operator.previous = inputs[0].step
    operator.inputs = inputs
    operator.has_event_time = all(source.step.has_event_time for source in inputs)
    for index, (step, *options) in enumerate(inputs):
        sending = step.then(InputNode(operator, index, *options), step.value)  # type: ignore[arg-type]
        if index == 0:
            sending.next.append(operator)
    return operator


def add_table(
    what: OperatorNode, row: ValueType, inputs: Sequence[OperatorInput], *, has_windows: bool = False
) -> Step:
    """Add an operator that emits updated rows, and return its step.

    With `has_windows`, the rows have an event time and eventually become final. Otherwise they have no event time, and
    can be updated forever.
    """
    step = add_operator(what, row, inputs, is_updating=True)
    step.is_table = not has_windows
    step.has_event_time = step.becomes_final = has_windows
    return step


def steps(roots: list[Step]) -> Iterator[tuple[int, Step]]:
    """Yield every step reachable from `roots` with its depth, in pre-order."""
    for root in roots:
        todo = [(0, root)]
        while todo:
            depth, step = todo.pop()
            yield depth, step
            todo += [(depth + 1, child) for child in reversed(step.next)]


def lookup_of(step: Step) -> Lookup | None:
    """Return the `lookup` of an operator, or None for any other step."""
    return step.what.lookup if isinstance(step.what, OperatorNode) else None


def async_kind(step: Step) -> str:
    """Return the `async_kind` of an operator, or "" for any other step."""
    return step.what.async_kind if isinstance(step.what, OperatorNode) else ""


def captured_table_of(step: Step) -> TableSource | None:
    """Return the `captured_table` of an operator, or None for any other step."""
    return step.what.captured_table if isinstance(step.what, OperatorNode) else None


def filters_by_clock(among: Iterable[Step]) -> bool:
    """Return whether the results of any of these steps depend on now()."""
    return any(isinstance(step.what, OperatorNode) and step.what.filters_by_clock for step in among)


def calls_functions(step: Step) -> bool:
    """Return whether this step or a later one runs a user's function."""
    return any(has_function(later.what) for _, later in steps([step]))


def has_function(what: TopologyNode) -> bool:
    """Return whether a single step runs a user's function."""
    if isinstance(what, MapNode):
        return not what.is_builtin
    if isinstance(what, FilterNode):
        return not isinstance(what.predicate, Expr)
    return isinstance(what, AggregationNode | OperatorNode | StatelessNode) and what.calls_functions


def fields_read_after(step: Step) -> list[str] | None:
    """Return the fields needed by all later steps. Return None if any of them needs whole values."""
    names: list[str] = []
    for following in step.next:
        what = following.what
        if isinstance(what, FilterNode) and isinstance(what.predicate, Expr):
            later = fields_read_after(following)
            if later is None:
                return None
            names += [*fields_of(what.predicate), *later]
        elif isinstance(what, StatelessNode) and not what.calls_functions:
            later = what.fields_read(step.value, following.value, fields_read_after(following))
            if later is None:
                return None
            names += later
        elif isinstance(what, SinkNode) and what.format == JSON and step.value.json_names:
            names += step.value.schema
        elif isinstance(what, AggregationNode) and what.fields is not None:
            names += what.fields
        elif isinstance(what, InputNode) and (what.fields is not None or step.value.json_names):
            sent = step.value.schema if what.fields is None else what.fields
            names += [*sent, *(name for expr in what.by for name in fields_of(expr))]
        else:
            return None
    return names


def needs_retractions(step: Step) -> bool:
    """Return whether this step or a later one feeds an operator, which needs an updated row's old value."""
    return isinstance(step.what, InputNode) or any(map(needs_retractions, step.next))


def needs_old_values(step: Step) -> bool:
    """Return whether this step or a later one needs the old value of an updated row.

    An operator needs the old value to retract it. An output needs it if the update may remove the row from the topic.
    """
    return needs_retractions(step) or any(_may_remove_row(later) and _writes(later) for _, later in steps([step]))


def _may_remove_row(step: Step) -> bool:
    """Return whether updating an input row can make a row disappear from this step's output."""
    what = step.what
    if isinstance(what, MapNode):
        return what.many or _skips_failures(step)
    if isinstance(what, StatelessNode):
        return what.is_filter or not what.keeps_key or _skips_failures(step)
    return isinstance(what, FilterNode) or step.drops_updates


def _writes(step: Step) -> bool:
    """Return whether this step or a later one writes to an output topic."""
    what = step.what
    is_output = isinstance(what, SinkNode) or (isinstance(what, StatelessNode) and what.is_output)
    return is_output or any(map(_writes, step.next))


def _skips_failures(step: Step) -> bool:
    """Return whether a record that fails in this step is skipped instead of stopping the program."""
    while step.previous is not None:
        step = step.previous
    return not isinstance(step.what, SourceNode) or step.what.tolerant


def is_awaited(step: Step) -> bool:
    """Return whether an operator that reads `step`, directly or through other steps, waits for it to catch up.

    If so, `step` must report its progress.
    """
    return any(
        child.what.awaits_table if isinstance(child.what, InputNode) else is_awaited(child) for child in step.next
    )


def function_name(function: object) -> str:
    return repr(function) if isinstance(function, Expr) else getattr(function, "__name__", repr(function))


def _as(form: str) -> str:
    """Return " as FORMAT" for a step's description, or nothing for the default, JSON."""
    return "" if form == JSON else f" as {form}"


def checked_format(form: str, value: ValueType) -> str:
    """Return the format `form`. Raise an error if it is unknown, or cannot encode this value type."""
    if form not in FORMATS:
        raise ValueError(f"format must be one of {', '.join(map(repr, FORMATS))}, not {form!r}")
    if value.union and form in REGISTRY_FORMATS:
        raise TypeError(f"format={form!r} needs one class, not a union: use 'json' or 'msgpack', or a single class")
    return form


def checked_name(name: str, what: str) -> str:
    if not isinstance(name, str) or not _NAME.fullmatch(name) or name in (".", ".."):
        raise ValueError(f"{name!r} is not a valid name for {what}: use up to 150 letters, digits, '.', '_' and '-'")
    return name
