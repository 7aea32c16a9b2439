"""The types that carry change events to a SQL sink as columns, without an object for each record.

A run is a sequence of consecutive change events of one partition that have the same headers, types and source table.
The sink writes the run's first event as a normal record, which triggers all checks and migrations of the table. If that
event needed no special handling, the sink writes the rest of the run in bulk, in columnar form.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from typing import Any, NamedTuple

from moldau.connect.records import Offsets, SinkRecord

SOURCE_NAMES = ("connector", "name", "db", "schema", "table")  # the fields of `source` that are equal within a run

Columns = Mapping[str, Sequence[Any]]  # the values of each field


class ChangeRun(NamedTuple):
    """A change event that writes a row, and the columns of the similar events that follow it.

    The columns leave out tombstones, because each tombstone in a run only repeats the delete event before it.
    """

    first: SinkRecord
    has_row: Sequence[bool]  # one item for each following event; False for a delete
    is_update: Sequence[bool]  # one item for each row in `rows`
    keys: Columns  # the keys of the following events
    rows: Columns  # the new rows of the following events that are not deletes
    records: Callable[[], Sequence[SinkRecord]]  # decodes the following events and their tombstones as normal records


# Normal records, and the run that begins with the last of these records, if there is such a run.
BatchPart = tuple[Sequence[SinkRecord], ChangeRun | None]


class ChangeRecords(Sequence[SinkRecord]):
    """A batch that holds some of its change events as columns. Reading an item decodes all events as records."""

    def __init__(self, parts: Sequence[BatchPart], size: int, after: Offsets, without_runs: set[str]) -> None:
        self.parts = parts
        self.after = after  # the offsets after these records
        # If the sink cannot write a topic's events in columnar form, it adds the topic to this set. Later batches of
        # that topic then hold ordinary records instead of columnar runs.
        self.without_runs = without_runs
        self._size = size
        self._records = cache(lambda: list(_all_records(parts)))

    def __len__(self) -> int:
        return self._size

    def __getitem__(self, index: int | slice) -> Any:
        return self._records()[index]


def parts_of(records: Sequence[SinkRecord]) -> Sequence[BatchPart]:
    """Return the parts of a batch. A batch of normal records has a single part."""
    return records.parts if isinstance(records, ChangeRecords) else [(records, None)]


def _all_records(parts: Sequence[BatchPart]) -> Iterator[SinkRecord]:
    for records, run in parts:
        yield from records
        yield from run.records() if run else ()
