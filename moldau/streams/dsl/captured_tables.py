"""Builds the steps of a table that is read from Debezium change events. Does not import polars.

The events may be envelopes, or flattened by `ExtractNewRecordState`. The table's rows are always stored, because some
events depend on the existing rows. A truncate removes the earlier rows. A new snapshot removes the rows that it does
not contain. An update may omit an unchanged large value.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from moldau.serialization.changes.renames import DeclaredRename
from moldau.streams.dsl.merging import registered_name
from moldau.streams.dsl.operator_traits import Metadata, QueriedRows, Writes
from moldau.streams.dsl.topology import OperatorInput, OperatorNode, SourceNode, Step, TableSource, add_table
from moldau.streams.dsl.values.schema import ValueType, value_type
from moldau.streams.dsl.values.timestamps import TimestampSource

DEBEZIUM = "debezium"

_NAME_MAX = 130  # limits the topic part of a default step name, to leave room for a suffix


@dataclass(frozen=True, eq=False)
class CapturedRowsNode(OperatorNode):
    """Applies change events to the rows that it stores, and emits every version of a row with its time."""

    topic: str
    row: ValueType
    timestamp: TimestampSource | None
    history_ms: int
    history_rows: int
    snapshot_wait_ms: int = TableSource.snapshot_wait_ms

    state_format = " in the format of version 0.5"
    metadata = Metadata.STORED
    writes = Writes.ALL
    awaits_source_tables = True
    is_immediate = True
    stores_topic_rows = True
    lists_all_rows = True
    queried_as = QueriedRows()

    @property
    def shape(self) -> str:
        return f"the captured rows of {self.topic}"

    @property
    def captured_table(self) -> TableSource:
        return TableSource(
            self.topic, self.row, timestamp=self.timestamp, history_ms=self.history_ms, history_rows=self.history_rows
        )

    @property
    def selectors(self) -> Iterable[Any]:
        return [self.timestamp]

    def __str__(self) -> str:
        return f"table {self.name}: from change events"


def check_changes(changes: str | None, value: ValueType, renames: Sequence[DeclaredRename]) -> None:
    """Raise ValueError or TypeError if `changes` is unknown, or conflicts with `value` or `renames`."""
    if changes not in (None, DEBEZIUM):
        raise ValueError(f"changes must be {DEBEZIUM!r} or None, not {changes!r}")
    if renames and not changes:
        raise ValueError("renames= needs changes=")
    if changes and (value.is_plain or value.union):
        raise TypeError(f"with changes=, value must be the class of a row or dict, not {value.type.__name__}")


def read_captured_table(
    source: SourceNode, table: TableSource, name: str, register: Callable[[str], None]
) -> tuple[Step, Step]:
    """Build the steps that read change events into a table. Return the source step and the table step.

    The values of the source step are bytes, encoded as `captured_format` describes.
    """
    root = Step(source, value_type(bytes), is_table=True)
    name = registered_name(name, f"{source.topic[:_NAME_MAX]}-table", register)
    node = CapturedRowsNode(
        name, table.topic, table.value, table.timestamp, table.history_ms, table.history_rows, table.snapshot_wait_ms
    )
    events = OperatorInput(root, keeps_null_keys=True, is_timed=False)
    return root, add_table(node, table.value, [events])


def captured_row(root: Step) -> ValueType | None:
    """Return the row type of a table built from change events.

    `root` is the source step of these events. Return None if it feeds no such table.
    """
    nodes = (operator.what for sending in root.next for operator in sending.next)
    return next((node.row for node in nodes if isinstance(node, CapturedRowsNode)), None)
