"""What an operator implements, and what it is given. An operator is pure: it has no cluster, clock or disk.

    for each chunk of its repartition topic     add(input, frame)
    at each commit                              advance(progress, now_ms) -> the progress of its output

Everything that it needs after a restart must be in `context.store` when `advance` returns. The store's changes, the
emitted records and the input offsets are committed together.

An input frame has these columns, and those of its `OperatorInput.fields`, or else VALUE:

    GROUP_KEY                   the key by which it was repartitioned, as `key_of` writes it
    KEY, TIME                   the record's key and timestamp
    STREAM_TIME                 the time of its own partition when it was read: this alone may make it late
    TOPIC, PARTITION, OFFSET    where it was read; the offset is -1 for the result of a table or an operator,
                                and a stream join gets the results of a table without these columns
    HEADERS                     only if a record has some; see `columnar/headers.py`
    CHANGE                      only in an updating stream, and there not in every frame

Rows of one sender keep their order. Any other column whose name starts with NUL belongs to the record and should be
passed on.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

import polars as pl

from moldau.streams.dsl.plan import OperatorPlan
from moldau.streams.engine.source_offsets import InputOffsets, Offsets
from moldau.streams.engine.stream_time import EngineClock, TimeProgress
from moldau.streams.state.keyed_store import KeyedStore

GROUP_KEY = "\0group"
VALUE = "\0value"
TOPIC = "\0topic"


class Sender(NamedTuple):
    """A task that writes to an operator: the operator's input, and the task's partition."""

    input: int
    partition: int


class InputProgress(NamedTuple):
    """`combined.shown` never goes back. Until every sender has reported, `combined` has its earlier `shown` only.

    `senders` has every sender of each input that has been heard from, with unknown times for those that are silent.
    `is_complete`: every input has been heard from.

    A record may still arrive with a stream time before `combined.shown`, if its topic has gained a partition, or if it
    is a correction. If the state that it needs is gone, drop it as EXPIRED.
    """

    combined: TimeProgress
    inputs: Sequence[TimeProgress]
    senders: Mapping[Sender, TimeProgress]
    is_complete: bool


class OperatorContext(Protocol):
    """Methods may raise TaskFailed, StateMismatch and WriteFailed. Operators let them pass."""

    store: KeyedStore
    partition: int
    owns_total: bool  # whether the group of `group_all` belongs to this partition
    clock: EngineClock
    has_idleness: bool  # false if every input has `idle=None`
    plan: OperatorPlan
    input_offsets: InputOffsets
    output_offsets: Offsets  # those of the input, unless `advance` replaces them because it defers work
    source_ends: Offsets  # of the `awaited_topics`, looked up after the latest input was fetched; empty before that

    def values(self, input: int, frame: pl.DataFrame) -> list[Any]:
        """The decoded VALUE of each row."""

    def emit(self, frame: pl.DataFrame, values: Sequence[Any] | None = None) -> None:
        """Run the following steps. `frame` has KEY and TIME; without `values` also a column for each field.

        It may have CHANGE, STREAM_TIME (by default TIME, so that the record is not late), and TOPIC, PARTITION and
        OFFSET for error messages.
        """

    def in_pieces(self, work: Callable[[int], int]) -> bool:
        """Call `work(most_rows)`, which returns how many rows it has handled, until it returns 0. Returns whether so.

        If the commit's time is up before that, `advance` is called again soon, and the input is paused meanwhile.
        """

    def await_calls(self, *, is_full: bool, cancel: Callable[[], None]) -> None:
        """Have `advance` called again, for calls on `clock.user_loop`. `is_full` pauses the input.

        `cancel` is called if the task is closed.
        """

    def is_tolerant(self, input: int) -> bool:
        """Whether `fail` returns."""

    def drop(self, reason: str, frame: pl.DataFrame) -> None:
        """Count the rows of an input frame as dropped."""

    def fail(self, input: int, row: Mapping[str, Any], error: Exception) -> None:
        """Handle a row of an input frame, or a dict with at least its GROUP_KEY, as the input's `errors` says."""


class Operator(Protocol):
    """One partition of an operator. It is created with a store that is restored already."""

    def add(self, sender: Sender, frame: pl.DataFrame) -> None: ...

    def advance(self, progress: InputProgress, now_ms: int) -> TimeProgress:
        """The result promises that later output, except for corrections, has a stream time of at least its `shown`."""


def optional_values(context: OperatorContext, input: int, encoded: Sequence[bytes | None] | pl.Series) -> list[Any]:
    """Decode values of an input's type. None stays None."""
    column = pl.Series(VALUE, encoded, pl.Binary)
    values = iter(context.values(input, column.drop_nulls().to_frame()))
    return [None if is_null else next(values) for is_null in column.is_null().to_list()]
