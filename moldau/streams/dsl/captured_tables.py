"""`changes="debezium"` reads envelopes, and events that `ExtractNewRecordState` has flattened.

| Event | Table | Stream |
|---|---|---|
| insert, update, row of a snapshot | Replaces the row. | A record with the new row. |
| delete, tombstone, `"__deleted": "true"` | Removes the row. | A tombstone. |
| truncate | Removes the earlier rows. | Dropped. |
| a table that capture reads again | Removes the rows that were not found. | Dropped and counted as `repeated`. |
| update without an unchanged large value | The row keeps its value. | Rejected, if the class has that field. |

JSON may have schemas or not. Only the declared columns are converted and stored. `value=dict` gets all columns, and so
does a pydantic model with `extra="allow"` or with a validator of its whole input. Stored rows keep the last values of a
dropped column, with a warning, until capture reads the table again.

If a rejected event is skipped, the table keeps the earlier row. Results do not inherit the headers that start with
`moldau.` or `__debezium.`. Without `changes=`, keys stay as they are, and a table only warns about a truncate.

Implementation:

Builds the steps of a table that is read from change events. Does not import polars.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from moldau.serialization.changes.renames import DeclaredRename
from moldau.streams.dsl.merging import registered_name
from moldau.streams.dsl.topology import OperatorInput, OperatorNode, SourceNode, Step, TableSource, add_table
from moldau.streams.dsl.values.schema import ValueType, value_type
from moldau.streams.dsl.values.timestamps import TimestampSource

DEBEZIUM = "debezium"

_NAME_MAX = 130  # leaves room for a number and a suffix


@dataclass(frozen=True, eq=False)
class CapturedRowsNode(OperatorNode):
    """Applies change events to the rows that it stores, and emits every version of a row with its time."""

    topic: str
    row: ValueType
    timestamp: TimestampSource | None
    history_ms: int
    history_rows: int
    snapshot_wait_ms: int = TableSource.snapshot_wait_ms

    @property
    def shape(self) -> str:
        return f"the captured rows of {self.topic}"

    def __str__(self) -> str:
        return f"table {self.name}: from change events"


def check_changes(changes: str | None, value: ValueType, renames: Sequence[DeclaredRename]) -> None:
    """Raises ValueError and TypeError."""
    if changes not in (None, DEBEZIUM):
        raise ValueError(f"changes must be {DEBEZIUM!r} or None, not {changes!r}")
    if renames and not changes:
        raise ValueError("renames= needs changes=")
    if changes and (value.is_plain or value.union):
        raise TypeError(f"with changes=, value must be the class of a row or dict, not {value.type.__name__}")


def read_captured_table(
    source: SourceNode, table: TableSource, name: str, register: Callable[[str], None]
) -> tuple[Step, Step]:
    """The source, whose values are the messages of `captured_format`, and the table."""
    root = Step(source, value_type(bytes), is_table=True)
    name = registered_name(name, f"{source.topic[:_NAME_MAX]}-table", register)
    node = CapturedRowsNode(
        name, table.topic, table.value, table.timestamp, table.history_ms, table.history_rows, table.snapshot_wait_ms
    )
    events = OperatorInput(root, keeps_null_keys=True, is_timed=False)
    return root, add_table(node, table.value, [events])


def captured_row(root: Step) -> ValueType | None:
    """The type of the rows, if `root` is the source of such a table."""
    nodes = (operator.what for sending in root.next for operator in sending.next)
    return next((node.row for node in nodes if isinstance(node, CapturedRowsNode)), None)
