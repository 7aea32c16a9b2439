"""Builds the step that stores a table's rows under their current keys. Does not import polars.

`with_key` and `map_record` are stateless, so several rows may share a key afterwards. A grouping can handle this, but
`join` and `as_table` need one row for each key. This step therefore comes before a `join` or `as_table`. If rows share
a key, the step emits the row whose original key is greatest, compared as bytes.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from moldau.streams.dsl.merging import default_name, registered_name
from moldau.streams.dsl.operator_traits import COPIED, Metadata, QueriedRows
from moldau.streams.dsl.topology import OperatorInput, OperatorNode, Step, add_operator, is_awaited
from moldau.streams.dsl.values.schema import ValueType


@dataclass(frozen=True, eq=False)
class KeyedRowsNode(OperatorNode):
    """Describes a step that stores one row for each record key.

    If `is_windowed` is set, the input consists of window results, and a key has one row for each timestamp.
    """

    row: ValueType
    is_windowed: bool = False

    takes_row_keys = True
    metadata = Metadata.STORED
    is_immediate = True
    is_row_by_row = True
    lists_all_rows = True
    queried_as = QueriedRows()
    field_origins = COPIED

    @property
    def shape(self) -> str:
        return "window results by their keys" if self.is_windowed else "a table's rows by their keys"

    def awaits_table(self, input: int, step: Step) -> bool:  # noqa: ARG002
        """Return whether a later step waits until this step's input table has caught up.

        If so, the progress of that table must be tracked.
        """
        return is_awaited(step)

    def keeps_key_types(self, step: Step) -> bool:  # noqa: ARG002
        return True

    def __str__(self) -> str:
        return f"table {self.name}: one row for each key"


def add_keyed_rows(source: Step, name: str, register: Callable[[str], None]) -> Step:
    """Add a step that stores the table rows or window results of `source` by key, and return it."""
    is_windowed = not (source.is_table or source.follows_table)
    node = KeyedRowsNode(registered_name(name, default_name(source, "rekeyed"), register), source.value, is_windowed)
    step = add_operator(node, source.value, [OperatorInput(source, is_timed=False)], is_updating=True)
    step.is_table = not is_windowed
    step.becomes_final = source.becomes_final
    return step


def before_keyed_rows(step: Step) -> Step:
    """Return the input of a step that `add_keyed_rows` has added. Return any other step itself."""
    return step.inputs[0].step if isinstance(step.what, KeyedRowsNode) else step
