"""Builds the steps that compute every version of a derived table's rows. Does not import polars.

A lookup (a join of a stream with a table) needs the row that was valid at a record's time. The table itself cannot
supply that row. It applies all records of a commit at once, in order of arrival, so it never emits the intermediate
versions. The lookup therefore reads a copy of the steps that compute the table. In this copy, each stateful step is
replaced by a node that keeps track of time:

    an aggregation of a stream       `RowVersionsNode`, which takes its records in timestamp order
    a table read from a topic        `TopicVersionsNode`
    a join of tables                 `JoinVersionsNode`
    a re-keyed table                 `KeyedVersionsNode`
    an aggregation of such a table   `GroupVersionsNode`

The last four nodes accept versions in any order. They emit spans. A span is a row version with the interval in which it
is valid; see `operators/versions/spans.py`.

User functions are called twice, once by the original steps and once by the copy. `peek` steps are not copied.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import Any, NamedTuple

from moldau.streams.dsl.async_steps import AsyncNode
from moldau.streams.dsl.captured_tables import CapturedRowsNode
from moldau.streams.dsl.keyed_rows import KeyedRowsNode
from moldau.streams.dsl.merging import MergeNode, registered_name
from moldau.streams.dsl.operator_traits import COPIED, Metadata
from moldau.streams.dsl.regrouping import StoredAggregationNode
from moldau.streams.dsl.stateless import BranchArm, BranchNode, PeekNode
from moldau.streams.dsl.tables import LatestRowsNode, TableJoinNode
from moldau.streams.dsl.topology import (
    HISTORY,
    HISTORY_ROWS,
    AggregationNode,
    FilterNode,
    InputNode,
    MapNode,
    OperatorInput,
    OperatorNode,
    StatelessNode,
    Step,
    TableSource,
    add_table,
    captured_table_of,
)
from moldau.streams.dsl.values.timestamps import TimestampSource
from moldau.streams.dsl.windows import milliseconds

MICROS_PER_MS = 1000

_TOPICS = (LatestRowsNode, CapturedRowsNode)
_AGGREGATIONS = (AggregationNode, StoredAggregationNode)
_OTHERS = (FilterNode, MapNode, StatelessNode, AsyncNode, MergeNode, KeyedRowsNode, TableJoinNode)


class Backdating(Enum):
    """Says whether the oldest known row of a key is also valid before its own timestamp."""

    # The row is valid only from its timestamp on. An aggregation's input uses this mode, so that past totals do not
    # include future rows.
    NONE = 0
    PLAIN = 1  # The row is also valid before its timestamp.
    # Like PLAIN, but the row is flagged as backdated. This mode is used before rows get new keys. If two rows then have
    # the same key at the same time, the row without the flag wins.
    MARKED = 2


@dataclass(frozen=True, eq=False)
class RowVersionsNode(OperatorNode):
    """Describes a step that computes a stream's aggregation again in timestamp order, to emit every version.

    A result is valid from its timestamp on. `table` is the original step, and `stored` is its aggregation.
    """

    table: Step
    stored: StoredAggregationNode

    metadata = Metadata.OWN
    emits_versions = True

    @property
    def shape(self) -> str:
        """A description of this step, which is stored with its state to detect incompatible edits."""
        what = self.stored.aggregation
        by = ", ".join(map(repr, what.group.by.values())) or "key"
        rows = f"a reduced {what.of.type.__name__} by ({by})" if what.reduces else self.stored.shape
        return f"the versions of {rows}"

    @property
    def calls_functions(self) -> bool:
        return self.stored.calls_functions

    @property
    def field_origins(self) -> AggregationNode:
        return self.stored.aggregation

    def __str__(self) -> str:
        return f"versions {self.name}: of {self.stored.name}, in timestamp order"


@dataclass(frozen=True, eq=False, kw_only=True)
class VersionsNode(OperatorNode):
    """Base class of the steps that emit spans: row versions with the interval in which they are valid.

    `timed_inputs` holds the indexes of the inputs that are aggregated from a stream. `is_exact` is set for a join with
    `as_of`. The intervals are then in microseconds, and no row is valid before its own timestamp.
    """

    backdating: Backdating
    timed_inputs: Sequence[int]
    history_ms: int
    history_rows: int
    is_exact: bool = False

    metadata = Metadata.OWN
    emits_versions = True
    is_row_by_row = True
    may_start_empty = True

    def __str__(self) -> str:
        return f"versions {self.name}: {self.shape}"


@dataclass(frozen=True, eq=False)
class TopicVersionsNode(VersionsNode):
    """Describes a step that keeps a table's earlier row versions. The table is read from a topic.

    `is_relayed` means that the input comes from a `TableRelay`, which first sends the rows that are already stored.
    """

    topic: str
    timestamp: TimestampSource | None
    is_relayed: bool

    metadata = Metadata.STORED
    stores_topic_rows = True
    field_origins = COPIED

    @property
    def shape(self) -> str:
        return f"the {'exact ' if self.is_exact else ''}history of {self.topic}"

    @property
    def selectors(self) -> Iterable[Any]:
        return [self.timestamp]


@dataclass(frozen=True, eq=False)
class JoinVersionsNode(VersionsNode):
    join: TableJoinNode

    selectors = ()
    field_origins = COPIED

    @property
    def shape(self) -> str:
        return f"the history of {self.join.shape}"


@dataclass(frozen=True, eq=False)
class KeyedVersionsNode(VersionsNode):
    shape = "the history of a table's rows by their keys"
    takes_row_keys = True
    metadata = Metadata.STORED
    field_origins = COPIED


@dataclass(frozen=True, eq=False)
class GroupVersionsNode(VersionsNode):
    stored: StoredAggregationNode

    awaits_source_tables = True

    @property
    def shape(self) -> str:
        return f"the history of {self.stored.shape}"

    @property
    def calls_functions(self) -> bool:
        return self.stored.calls_functions

    @property
    def field_origins(self) -> AggregationNode:
        return self.stored.aggregation

    def key_columns(self, sent: InputNode) -> Iterable[str]:
        return self.stored.key_columns(sent)


class Versions(NamedTuple):
    """A step that emits the versions of a table's rows.

    `has_spans` means that each version comes with the interval in which it is valid. `is_timed` means that the step
    depends on a stream, so its progress has an event time.
    """

    step: Step
    has_spans: bool
    is_timed: bool


def row_versions(step: Step, name: str, register: Callable[[str], None], history: tuple[int, int]) -> Versions | None:
    """Add the steps that compute every version of a table's rows, and return the last one.

    Return None if the versions cannot be computed, for example for the results of windows.
    """
    return _Builder(name, register, history).versions(step, Backdating.PLAIN) if _has_versions(step) else None


def exact_versions(step: Step, name: str, register: Callable[[str], None], history: tuple[int, int]) -> Versions:
    """Add the steps that compute a table's row versions for a lookup with `as_of`.

    `step` must be a table that is read from a topic, possibly filtered or mapped. Otherwise raise ValueError.
    """
    if topic_table(step) is None:
        raise ValueError("as_of needs a table that is read from a topic: write this table to a topic first")
    return _Builder(name, register, history, is_exact=True).versions(step, Backdating.NONE)


def topic_table(step: Step) -> Step | None:
    """Follow `step` back through filters and maps to a table that is read from a topic. Return that table, or None."""
    while isinstance(step.what, FilterNode | MapNode | StatelessNode) and step.previous:
        step = step.previous
    return step if isinstance(step.what, _TOPICS) else None


def source_tables(step: Step) -> Iterator[TableSource]:
    """Yield the options of a derived table's source tables. A source table is read directly from a topic."""
    if table := captured_table_of(step) or step.table_source:
        yield table
    elif not step.has_event_time:
        for source in _sources(step):
            yield from source_tables(source)


def computes_versions(step: Step) -> bool:
    """Return whether this step, or a step before it, computes row versions for a lookup."""
    is_versions = isinstance(step.what, OperatorNode) and step.what.emits_versions
    return is_versions or (step.previous is not None and computes_versions(step.previous))


def _sources(step: Step) -> list[Step]:
    """Return the steps that `step` reads. For a foreign-key join, return the two joined tables."""
    if isinstance(step.what, OperatorNode):
        step = step.what.input_reader(step)
    return [input.step for input in step.inputs] or ([step.previous] if step.previous else [])


def _has_versions(step: Step) -> bool:
    """Return whether `step` has table rows whose history can be computed."""
    if step.has_event_time:
        return False
    if isinstance(step.what, _TOPICS):
        return True
    if isinstance(step.what, _AGGREGATIONS):
        return all(source.has_event_time or _has_versions(source) for source in _sources(step))
    return isinstance(step.what, _OTHERS) and all(map(_has_versions, _sources(step)))


@dataclass
class _Builder:
    """Copies the steps that compute a table. The copy emits every version of the table's rows."""

    _name: str
    _register: Callable[[str], None]
    _history: tuple[int, int]
    is_exact: bool = False
    _built: dict[tuple[Step, Backdating], Versions] = field(default_factory=dict)

    def versions(self, step: Step, backdating: Backdating) -> Versions:
        """Return the copy of `step` that emits row versions, building it on first use."""
        if (step, backdating) not in self._built:
            self._built[step, backdating] = self._build(step, backdating)
        return self._built[step, backdating]

    def _build(self, step: Step, backdating: Backdating) -> Versions:
        """Build the copy of `step` that emits row versions, after building the copies of its inputs."""
        what = step.what
        if isinstance(what, _TOPICS):
            timestamp = next((table.timestamp for table in source_tables(step)), None)
            is_relayed = isinstance(what, LatestRowsNode)
            topic = TopicVersionsNode(self._next_name(), what.topic, timestamp, is_relayed, **self._options(backdating))
            return _with_spans(topic, step, [OperatorInput(step)])
        if isinstance(what, _AGGREGATIONS):
            return self._aggregated(step, what, backdating)
        if isinstance(what, KeyedRowsNode):
            marked = backdating if backdating is Backdating.NONE else Backdating.MARKED
            return self._keyed(self.versions(_sources(step)[0], marked), backdating)
        sources = [self.versions(source, backdating) for source in _sources(step)]
        if isinstance(what, TableJoinNode):
            join = JoinVersionsNode(self._next_name(), what, **self._options(backdating, *sources))
            left = OperatorInput(sources[0].step, what.on, keeps_null_keys=True)
            return _with_spans(join, step, [left, OperatorInput(sources[1].step)])
        if isinstance(what, PeekNode):
            return sources[0]
        if isinstance(what, OperatorNode):
            return self._copied_operator(step, what, sources, backdating)
        return sources[0]._replace(step=_copied_step(step, sources[0].step))

    def _aggregated(
        self, step: Step, what: AggregationNode | StoredAggregationNode, backdating: Backdating
    ) -> Versions:
        """Build the step that emits every version of an aggregation's rows."""
        (source,) = _sources(step)
        if isinstance(what, AggregationNode):
            what = StoredAggregationNode(what.name, what, step.value, source.is_updating, source.has_event_time, False)
        rows = Versions(source, False, True) if source.has_event_time else self.versions(source, Backdating.NONE)
        by = list(what.aggregation.group.by.values())
        nulls = what.aggregation.group.has_nulls
        if rows.has_spans:
            node = GroupVersionsNode(self._next_name(), what, **self._options(backdating, rows))
            return _with_spans(node, step, [OperatorInput(rows.step, by, groups_nulls=nulls)])
        sent = OperatorInput(rows.step, by, what.aggregation.fields, keeps_null_keys=True, groups_nulls=nulls)
        return rows._replace(step=_table(RowVersionsNode(self._next_name(), step, what), step, [sent]))

    def _keyed(self, rows: Versions, backdating: Backdating) -> Versions:
        """Add a step that stores row versions under their current keys."""
        node = KeyedVersionsNode(self._next_name(), **self._options(backdating, rows))
        return _with_spans(node, rows.step, [OperatorInput(rows.step)])

    def _copied_operator(
        self, step: Step, what: OperatorNode, sources: list[Versions], backdating: Backdating
    ) -> Versions:
        """Copy a merge or an async step, so that it reads row versions. Its logic needs no change for that."""
        if has_spans := any(rows.has_spans for rows in sources):
            sources = [
                self._keyed(rows, backdating) if rows.step.is_table and not rows.has_spans else rows for rows in sources
            ]
        inputs = [input._replace(step=rows.step) for input, rows in zip(step.inputs, sources, strict=True)]
        copy = _table(replace(what, name=self._next_name()), step, inputs)
        copy.is_table = step.is_table
        copy.follows_table = step.follows_table
        copy.is_rekeyed = step.is_rekeyed
        return Versions(copy, has_spans, any(rows.is_timed for rows in sources))

    def _next_name(self) -> str:
        return registered_name("", self._name, self._register)

    def _options(self, backdating: Backdating, *inputs: Versions) -> dict[str, Any]:
        """Return the keyword arguments that every `VersionsNode` takes."""
        return {
            "backdating": backdating,
            "timed_inputs": [index for index, rows in enumerate(inputs) if rows.is_timed],
            # Keep at least the default amount of history, even if the lookup asks for less. It is needed to handle row
            # versions that arrive out of order.
            "history_ms": max(self._history[0], milliseconds(HISTORY, "history")),
            "history_rows": max(self._history[1], HISTORY_ROWS),
            "is_exact": self.is_exact,
        }


def _copied_step(step: Step, source: Step) -> Step:
    """Attach a copy of the stateless `step` to `source`, and return the copy.

    A branch is copied with all its arms, because an arm gets only the rows that no earlier arm has matched.
    """
    if isinstance(step.what, BranchArm):
        return next(arm for arm in source.next if arm.what is step.what)
    copy = source.then_copy(step)
    for arm in step.next if isinstance(step.what, BranchNode) else ():
        copy.then_copy(arm)
    return copy


def _with_spans(node: VersionsNode, original: Step, inputs: Sequence[OperatorInput]) -> Versions:
    """Add `node` as a table that emits the row versions of `original` with their validity intervals."""
    return Versions(_table(node, original, inputs), True, bool(node.timed_inputs))


def _table(node: OperatorNode, original: Step, inputs: Sequence[OperatorInput]) -> Step:
    """Add `node` as a table with the value type of `original`. Each input gets `is_timed=False`."""
    return add_table(node, original.value, [input._replace(is_timed=False) for input in inputs])
