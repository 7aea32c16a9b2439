"""A lookup computes the versions of a computed table with its own copy of the table's steps.

So functions are called twice, and a filter or map costs less after the join. `peek` is not copied, and only the table
itself reports failed rows. The table's results and queries do not wait for the join. The copied steps are named
`NAME-versions`, `NAME-versions-2` and so on.

A version that arrives out of order is retracted by calling the functions again, so they must then give the same result.

`history` and `history_rows` of the join default to the largest values of the tables that it is derived from. The copied
steps keep at least 24 hours and 1,000,000 versions in each partition, to place rows that are out of order. Such a row
makes an aggregation compute the later versions of its group again.

Implementation:

Builds the steps that compute every version of a derived table's rows, for a lookup. Does not import polars.

A table applies a whole commit's records at once, in their order of arrival, so its results skip versions. A lookup
reads a copy of the steps that lead to the table instead, in which each stateful step keeps the times:

    an aggregation of a stream      `RowVersionsNode`, which takes its records in timestamp order
    a topic's table                 `TopicVersionsNode`
    a join of tables                `JoinVersionsNode`
    a re-keyed table                `KeyedVersionsNode`
    an aggregation of those three   `GroupVersionsNode`

The last four take versions in any order, and emit spans: see `operators/versions/spans.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from typing import Any, NamedTuple

from moldau.streams.dsl.async_steps import AsyncNode
from moldau.streams.dsl.captured_tables import CapturedRowsNode
from moldau.streams.dsl.keyed_rows import KeyedRowsNode
from moldau.streams.dsl.merging import MergeNode, registered_name
from moldau.streams.dsl.regrouping import StoredAggregationNode
from moldau.streams.dsl.stateless import BranchArm, BranchNode, PeekNode
from moldau.streams.dsl.tables import ForeignKeyJoinNode, LatestRowsNode, TableJoinNode
from moldau.streams.dsl.topology import (
    HISTORY,
    HISTORY_ROWS,
    AggregationNode,
    FilterNode,
    MapNode,
    OperatorInput,
    OperatorNode,
    StatelessNode,
    Step,
    TableSource,
    add_table,
)
from moldau.streams.dsl.values.timestamps import TimestampSource
from moldau.streams.dsl.windows import milliseconds

MICROS_PER_MS = 1000

_TOPICS = (LatestRowsNode, CapturedRowsNode)
_AGGREGATIONS = (AggregationNode, StoredAggregationNode)
_OTHERS = (FilterNode, MapNode, StatelessNode, AsyncNode, MergeNode, KeyedRowsNode, TableJoinNode)


class Backdating(Enum):
    """Whether the oldest row of a topic's key also counts before its time."""

    NONE = 0  # before an aggregation, whose totals would otherwise include the future
    PLAIN = 1
    MARKED = 2  # before a re-keying, where it must give way to the row that had the key at that time


@dataclass(frozen=True, eq=False)
class RowVersionsNode(OperatorNode):
    """A result's timestamp is the time from which it holds. `table`: the step whose aggregation `stored` repeats."""

    table: Step
    stored: StoredAggregationNode

    @property
    def shape(self) -> str:
        what = self.stored.aggregation
        by = ", ".join(map(repr, what.group.by.values())) or "key"
        rows = f"a reduced {what.of.type.__name__} by ({by})" if what.reduces else self.stored.shape
        return f"the versions of {rows}"

    @property
    def calls_functions(self) -> bool:
        return self.stored.calls_functions

    def __str__(self) -> str:
        return f"versions {self.name}: of {self.stored.name}, in timestamp order"


@dataclass(frozen=True, eq=False, kw_only=True)
class VersionsNode(OperatorNode):
    """Base class of the steps that emit spans. `timed_inputs`: those that are aggregated from a stream.

    `is_exact`: for a lookup with `as_of`. The spans are in microseconds, and no row counts before its own time.
    """

    backdating: Backdating
    timed_inputs: Sequence[int]
    history_ms: int
    history_rows: int
    is_exact: bool = False

    def __str__(self) -> str:
        return f"versions {self.name}: {self.shape}"


@dataclass(frozen=True, eq=False)
class TopicVersionsNode(VersionsNode):
    """`is_relayed`: its input comes from a `TableRelay`, which starts with the rows that are stored already."""

    topic: str
    timestamp: TimestampSource | None
    is_relayed: bool

    @property
    def shape(self) -> str:
        return f"the {'exact ' if self.is_exact else ''}history of {self.topic}"


@dataclass(frozen=True, eq=False)
class JoinVersionsNode(VersionsNode):
    join: TableJoinNode

    @property
    def shape(self) -> str:
        return f"the history of {self.join.shape}"


@dataclass(frozen=True, eq=False)
class KeyedVersionsNode(VersionsNode):
    shape = "the history of a table's rows by their keys"
    takes_row_keys = True


@dataclass(frozen=True, eq=False)
class GroupVersionsNode(VersionsNode):
    stored: StoredAggregationNode

    @property
    def shape(self) -> str:
        return f"the history of {self.stored.shape}"

    @property
    def calls_functions(self) -> bool:
        return self.stored.calls_functions


class Versions(NamedTuple):
    """`is_timed`: it depends on a stream, so its progress has an event time."""

    step: Step
    has_spans: bool
    is_timed: bool


def row_versions(step: Step, name: str, register: Callable[[str], None], history: tuple[int, int]) -> Versions | None:
    """Add the steps for the versions of a table's rows. None for window results, and if an input has no times."""
    return _Builder(name, register, history).versions(step, Backdating.PLAIN) if _has_versions(step) else None


def exact_versions(step: Step, name: str, register: Callable[[str], None], history: tuple[int, int]) -> Versions:
    """Like `row_versions`, for a lookup with `as_of`. Raises ValueError."""
    if topic_table(step) is None:
        raise ValueError("as_of needs a topic's table, which may be filtered or mapped: write this one to a topic")
    return _Builder(name, register, history, is_exact=True).versions(step, Backdating.NONE)


def topic_table(step: Step) -> Step | None:
    """Return the topic's table that `step` only filters or maps, or None if there is none."""
    while isinstance(step.what, FilterNode | MapNode | StatelessNode) and step.previous:
        step = step.previous
    return step if isinstance(step.what, _TOPICS) else None


def source_tables(step: Step) -> Iterator[TableSource | CapturedRowsNode]:
    """The options of the topics' tables that a table is derived from."""
    if isinstance(step.what, CapturedRowsNode):
        yield step.what
    elif step.table_source is not None:
        yield step.table_source
    elif not step.has_event_time:
        for source in _sources(step):
            yield from source_tables(source)


def computes_versions(step: Step) -> bool:
    """Whether `row_versions` has added a step."""
    is_versions = isinstance(step.what, VersionsNode | RowVersionsNode)
    return is_versions or (step.previous is not None and computes_versions(step.previous))


def _sources(step: Step) -> list[Step]:
    if isinstance(step.what, ForeignKeyJoinNode):
        return _sources(step.inputs[1].step)
    return [input.step for input in step.inputs] or ([step.previous] if step.previous else [])


def _has_versions(step: Step) -> bool:
    if step.has_event_time:
        return False
    if isinstance(step.what, _TOPICS):
        return True
    if isinstance(step.what, _AGGREGATIONS):
        return all(source.has_event_time or _has_versions(source) for source in _sources(step))
    return isinstance(step.what, _OTHERS) and all(map(_has_versions, _sources(step)))


class _Builder:
    def __init__(
        self, name: str, register: Callable[[str], None], history: tuple[int, int], *, is_exact: bool = False
    ) -> None:
        self._is_exact = is_exact
        self._name = name
        self._register = register
        # These steps need history for versions that are out of order, however little the lookup keeps.
        self._history_ms = max(history[0], milliseconds(HISTORY, "history"))
        self._history_rows = max(history[1], HISTORY_ROWS)
        self._built: dict[tuple[Step, Backdating], Versions] = {}

    def versions(self, step: Step, backdating: Backdating) -> Versions:
        if (step, backdating) not in self._built:
            self._built[step, backdating] = self._build(step, backdating)
        return self._built[step, backdating]

    def _build(self, step: Step, backdating: Backdating) -> Versions:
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
        (source,) = _sources(step)
        if isinstance(what, AggregationNode):
            what = StoredAggregationNode(what.name, what, step.value, source.is_updating, source.has_event_time, False)
        rows = Versions(source, False, True) if source.has_event_time else self.versions(source, Backdating.NONE)
        by, nulls = list(what.aggregation.group.by.values()), what.aggregation.group.has_nulls
        if rows.has_spans:
            node = GroupVersionsNode(self._next_name(), what, **self._options(backdating, rows))
            return _with_spans(node, step, [OperatorInput(rows.step, by, groups_nulls=nulls)])
        sent = OperatorInput(rows.step, by, what.aggregation.fields, keeps_null_keys=True, groups_nulls=nulls)
        return rows._replace(step=_table(RowVersionsNode(self._next_name(), step, what), step, [sent]))

    def _keyed(self, rows: Versions, backdating: Backdating) -> Versions:
        node = KeyedVersionsNode(self._next_name(), **self._options(backdating, rows))
        return _with_spans(node, rows.step, [OperatorInput(rows.step)])

    def _copied_operator(
        self, step: Step, what: OperatorNode, sources: list[Versions], backdating: Backdating
    ) -> Versions:
        """A merge or an async function passes versions on like any changes."""
        if has_spans := any(rows.has_spans for rows in sources):
            sources = [
                self._keyed(rows, backdating) if rows.step.is_table and not rows.has_spans else rows for rows in sources
            ]
        inputs = [input._replace(step=rows.step) for input, rows in zip(step.inputs, sources, strict=True)]
        copy = _table(replace(what, name=self._next_name()), step, inputs)
        copy.is_table, copy.follows_table, copy.is_rekeyed = step.is_table, step.follows_table, step.is_rekeyed
        return Versions(copy, has_spans, any(rows.is_timed for rows in sources))

    def _next_name(self) -> str:
        return registered_name("", self._name, self._register)

    def _options(self, backdating: Backdating, *inputs: Versions) -> dict[str, Any]:
        return {
            "backdating": backdating,
            "timed_inputs": [index for index, rows in enumerate(inputs) if rows.is_timed],
            "history_ms": self._history_ms,
            "history_rows": self._history_rows,
            "is_exact": self._is_exact,
        }


def _copied_step(step: Step, source: Step) -> Step:
    """A branch is copied with all its arms, because the earlier ones take rows away."""
    if isinstance(step.what, BranchArm):
        return next(arm for arm in source.next if arm.what is step.what)
    copy = source.then_copy(step)
    for arm in step.next if isinstance(step.what, BranchNode) else ():
        copy.then_copy(arm)
    return copy


def _with_spans(node: VersionsNode, original: Step, inputs: Sequence[OperatorInput]) -> Versions:
    return Versions(_table(node, original, inputs), True, bool(node.timed_inputs))


def _table(node: OperatorNode, original: Step, inputs: Sequence[OperatorInput]) -> Step:
    return add_table(node, original.value, [input._replace(is_timed=False) for input in inputs])
