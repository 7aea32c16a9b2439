"""The types that carry change events to a SQL sink as columns, without an object for each record.

A run is a sequence of consecutive change events of one topic, from any of its partitions, that have the same headers,
types and source table. The sink writes the run's first event as a normal record, which triggers all checks and
migrations of the table. If that event needed no special handling, the sink writes the rest of the run in bulk.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import compress
from typing import Any, NamedTuple

from moldau.connect.records import Offsets, SinkRecord

SOURCE_NAMES = ("connector", "name", "db", "schema", "table")  # the fields of `source` that are equal within a run

Row = tuple[Any, ...]
Columns = Mapping[str, Sequence[Any]]  # the values of each field


class RunStart(NamedTuple):
    """The place of a run's first write or first delete in one partition."""

    partition: int
    offset: int
    timestamp: int
    has_row: bool


class ChangeRun(NamedTuple):
    """A change event, and the columns of the similar events that follow it.

    The columns leave out a tombstone that only repeats the delete directly before it.
    """

    first: SinkRecord
    size: int  # the number of following messages
    operations: Sequence[str | None]  # the `op` of each following event, or None for a tombstone
    has_row: Sequence[bool]  # one item for each following event; False for a delete or a tombstone
    keys: Columns  # the keys of the following events
    rows: Columns  # the new rows of the following events that have one
    starts: Sequence[RunStart]
    records: Callable[[], Sequence[SinkRecord]]  # decodes the following events and their tombstones as normal records

    def only(self, kept: Sequence[object]) -> ChangeRun:
        """Return the run without the deletes and tombstones whose item in `kept` is false."""
        operations = list(compress(self.operations, kept))
        return self._replace(
            size=len(operations),
            operations=operations,
            has_row=list(compress(self.has_row, kept)),
            keys={name: list(compress(values, kept)) for name, values in self.keys.items()},
        )


# Normal records, and the run that begins with the last of these records, if there is such a run.
BatchPart = tuple[Sequence[SinkRecord], ChangeRun | None]


@dataclass
class RunHints:
    """What the sink has learned about its tables. Later batches are decoded accordingly, to avoid wasted work."""

    without_runs: set[str] = field(default_factory=set)  # the topics that the sink cannot write from columns
    may_regroup: bool = True  # whether the order between records of different topics is irrelevant


class ChangeRecords(Sequence[SinkRecord]):
    """A batch that holds some of its change events as columns.

    Reading an item decodes all events as records, in the order of their messages.
    """

    def __init__(
        self, parts: Sequence[BatchPart], size: int, order: Sequence[int] | None, after: Offsets, hints: RunHints
    ) -> None:
        self.parts = parts
        # If the parts have been regrouped by topic, this holds the original index of each of their messages.
        self.order = order
        self.after = after  # the offsets after these records
        self.hints = hints
        self._size = size

    def __len__(self) -> int:
        return self._size

    def __getitem__(self, index: int | slice) -> Any:
        return self.records[index]

    @cached_property
    def records(self) -> list[SinkRecord]:
        records: list[SinkRecord] = []
        for normal, run in self.parts:
            records += normal
            records += run.records() if run else ()
        if self.order is None:
            return records
        return [records[index] for index in sorted(range(self._size), key=self.order.__getitem__)]


def parts_of(records: Sequence[SinkRecord]) -> Sequence[BatchPart]:
    """Return the parts of a batch. A batch of normal records has a single part."""
    return records.parts if isinstance(records, ChangeRecords) else [(records, None)]
