"""Defines how a kind of stateful step describes itself to the engine. The planner asks its `OperatorNode` instead.

Every default is right for any operator, and each other value is an optimization that the operator must allow.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, NamedTuple, Protocol

import polars as pl

from moldau.streams.columnar.batch import ColumnBatch
from moldau.streams.dsl.column_layout import ColumnLayout
from moldau.streams.state.time_progress import TimeProgress


class Combination(NamedTuple):
    """Lets one instance of a `PartitionOperator` run on the stores of several partitions.

    Such an operator has no timers, keeps nothing in memory between commits, and stores each entry under a key from
    which the input row's key can be read.
    """

    stored_key: Callable[[bytes], bytes | None]  # returns None for an entry that describes the whole partition
    works_in_pieces: bool = False  # whether it may leave a part of its input for the next commit
    shared_keys: tuple[bytes, ...] = ()  # the entries that must be equal in all partitions


class ValueForm(Enum):
    """The form in which an operator needs whole values."""

    ENCODED = auto()  # in msgspec's own notation, so that a row can be identified by its bytes
    ANY_JSON = auto()  # as in the source topic, if the value is small
    STORED = auto()  # as in the source topic, whatever its size
    CANONICAL = auto()  # like ENCODED, and marked in the column CANONICAL if equal values have equal bytes


class Traces(Enum):
    """How a result finds the traces of the input records that caused it."""

    OWN = auto()  # The operator passes on its input's headers, or keeps the traces itself.
    BY_KEY = auto()
    BY_KEY_AND_TIME = auto()
    BY_GROUP = auto()  # by the group and the window of an aggregation
    BY_WINDOW = auto()  # like BY_GROUP, but the operator attaches the traces to its results


@dataclass(frozen=True, kw_only=True)
class Traits:
    """The facts that the engine needs to run a step."""

    # Time.
    has_timers: bool = True  # whether `advance` may have work without new rows or new progress
    follows_clock: bool = False  # whether it must run in every commit, because results are due by the wall clock
    has_event_time: bool = True  # false if its output is always idle
    ignores_time: bool = False  # whether it needs no progress of its input
    grace_ms: int = 0  # how far the input's time must pass a result before that result is emitted
    # State.
    is_packed: bool = False  # whether it uses its store in batches; see `KeyedStore`
    uses_slots: bool = False  # whether updates keep replacing its store's keys; see `KeyedStore.use_slots`
    groups_input: bool = False  # whether its input needs much memory at the commit, as an aggregation's does
    combination: Combination | None = None
    # Input.
    # The inputs for which it must know the upstream partition that has sent a row. None stands for all.
    sender_inputs: tuple[int, ...] | None = None
    needs_result_offsets: bool = True  # whether an aggregation's results need the columns of their source positions
    value_form: ValueForm = ValueForm.ENCODED
    joins_record_keys: bool = False  # whether to warn if its inputs encode their keys differently
    is_relayed: bool = False  # whether its rows come from a `TableRelay`
    # Keys. The two functions convert keys to a form in which a result has the key of its input row.
    traces: Traces = Traces.OWN
    input_key: Callable[[bytes], bytes] | None = None
    result_key: Callable[[bytes], bytes] | None = None


def table_traits(combination: Combination, **others: Any) -> Traits:
    """Return the traits of an operator that has no timers, ignores its senders, and combines its partitions."""
    return Traits(combination=combination, has_timers=False, sender_inputs=(), **others)


class Combiner(Protocol):
    def combine(self, batch: ColumnBatch) -> Sequence[ColumnBatch]:
        """Return fewer rows that give the same results as a batch."""


class ResultFilter(Protocol):
    def candidates(self, frame: pl.DataFrame, before: TimeProgress | None, after: TimeProgress, /) -> pl.DataFrame:
        """Return the window results that can matter, of a sender whose time has moved from `before` to `after`."""


class StepKind:
    """The description of a kind of step. `operators/factory.py` lists the kind of each node class."""

    @staticmethod
    def traits(_node: Any, /) -> Traits:
        return Traits()

    @staticmethod
    def combiner(_node: Any, _layout: ColumnLayout, /) -> Combiner | None:
        """Return an object that shrinks the input before it is repartitioned, or None."""
        return None

    @staticmethod
    def result_filter(_node: Any, /) -> ResultFilter | None:
        """Return an object that drops needless input before it is repartitioned, or None."""
        return None
