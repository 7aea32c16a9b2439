"""Converts the records of a joined table, if the join uses the table's topic instead of an operator's state."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import NamedTuple

from moldau.streams.columnar.records import RecordColumns
from moldau.streams.columnar.serde import Broken, ValueSerde
from moldau.streams.dsl.topology import TableSource
from moldau.streams.engine.repeated_rows import TableRows, repeated_kinds
from moldau.streams.engine.sources.change_events import TableChanges
from moldau.streams.engine.sources.source_records import PlainRecords
from moldau.streams.engine.topic_formats import TopicFormats
from moldau.streams.execution.error_handling import BROKEN, RecordWriter, record_failed
from moldau.streams.state.captured_rows import CapturedRows, IncompleteRow
from moldau.streams.state.changelog import Pair
from moldau.streams.state.formats.captured_format import decode_message
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.memory_budget import MemoryBudget

_SWEPT_AT_ONCE = 10_000


class TableContext(NamedTuple):
    """The resources that all joined tables of an engine share.

    `dropped` is called with the reason and the position of each dropped record.
    """

    formats: TopicFormats
    memory: MemoryBudget
    write: RecordWriter
    dropped: Callable[[str, tuple[str, int, int]], None]


class LookupRows:
    """Converts the records of a joined table whose values are plain rows, not change events."""

    def __init__(self, table: TableSource, partition: int, context: TableContext) -> None:
        self._table_rows = TableRows(table.topic, partition)
        self._converter = PlainRecords(table, table.value, context.formats, is_table=True)
        self._reject = partial(_reject, table, context)

    def read(self, records: RecordColumns, partition: int) -> RecordColumns:
        """Return the converted records. An invalid record raises TaskFailed, unless the table skips errors."""
        records = self._table_rows.taken(records, repeated_kinds(records))
        return self._converter.convert(records, partial(self._reject, partition, records)).records


class GlobalChanges:
    """Applies change events to a global table. `put` gets the key, the JSON and the time of each row version."""

    def __init__(
        self, table: TableSource, context: TableContext, put: Callable[[Sequence[Pair], Sequence[int]], None]
    ) -> None:
        self._converter = cache(partial(TableChanges, table, table.value, context.formats))
        self._reject = partial(_reject, table, context)
        serde = ValueSerde(table.value, is_external=True)
        store = KeyedStore(context.memory, logged=False)
        self._rows = CapturedRows(
            store, lambda key, time, _, new: put([(key, new)], [time]), lambda row: serde.decode([row])
        )

    def feed(self, records: RecordColumns, partition: int) -> None:
        """Apply change events. An invalid event raises TaskFailed, unless the table skips errors."""
        messages = self._converter(partition).convert(records, partial(self._reject, partition, records)).records
        for index, (key, value) in enumerate(zip(messages.keys.to_list(), messages.values, strict=True)):
            try:
                self._rows.apply(key, decode_message(value or b""))
            except (Broken, IncompleteRow) as error:
                self._reject(partition, messages, index, error)
            self._sweep()

    def caught_up(self) -> None:
        """Stop waiting for the rest of any snapshot, because every partition was read to its end."""
        self._rows.stop_waiting(())
        self._sweep()

    def _sweep(self) -> None:
        """Delete the rows that a truncate or a new snapshot has made obsolete."""
        while self._rows.is_sweeping:
            self._rows.sweep(_SWEPT_AT_ONCE)


def _reject(
    table: TableSource, context: TableContext, partition: int, records: RecordColumns, index: int, error: Exception
) -> None:
    """Count a table's invalid record as dropped. Raise TaskFailed if the table does not skip errors."""
    offset = int(records.offsets[index])
    if table.errors != "skip":
        advice = 'to skip such records, set errors="skip" on the table'
        raise record_failed(table.topic, partition, offset, f"{error}; {advice}") from error
    context.dropped(BROKEN, (table.topic, partition, offset))
