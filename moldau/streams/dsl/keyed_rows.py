"""When `with_key` or `map_record` changes a row's key, the old key is deleted, unless another row has taken it.

The next step decides what happens if rows share a key, or if a key is null:

- `group_by` sees all rows, and needs no further state.
- `to` writes each new value. When a row leaves a shared key, a remaining row is written again. The state is named
  `TOPIC-keys`, or `TABLE-route-keys`.
- `join` and `as_table` see the row with the greatest original key, compared as bytes. The others are logged and counted
  as `duplicate-key`, which can also happen briefly while a key moves between rows. A null key is counted as `null-key`.
  A join's state is named `TABLE-rekeyed`. Call `as_table` first if several joins should share one copy.

Implementation:

Builds the step that stores a table's rows under their current keys. Does not import polars.

`with_key` and `map_record` are stateless, so a grouping after them sees all rows. Whatever needs one row for each key
reads this step instead.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from moldau.streams.dsl.merging import default_name, registered_name
from moldau.streams.dsl.topology import OperatorInput, OperatorNode, Step, add_operator, is_awaited
from moldau.streams.dsl.values.schema import ValueType


@dataclass(frozen=True, eq=False)
class KeyedRowsNode(OperatorNode):
    """`is_windowed`: the input consists of window results, so a key has a row for each timestamp."""

    row: ValueType
    is_windowed: bool = False

    takes_row_keys = True

    @property
    def shape(self) -> str:
        return "window results by their keys" if self.is_windowed else "a table's rows by their keys"

    def awaits_table(self, input: int, step: Step) -> bool:  # noqa: ARG002
        return is_awaited(step)

    def __str__(self) -> str:
        return f"table {self.name}: one row for each key"


def add_keyed_rows(source: Step, name: str, register: Callable[[str], None]) -> Step:
    """`source` has a table's rows or window results."""
    is_windowed = not (source.is_table or source.follows_table)
    node = KeyedRowsNode(registered_name(name, default_name(source, "rekeyed"), register), source.value, is_windowed)
    step = add_operator(node, source.value, [OperatorInput(source, is_timed=False)], is_updating=True)
    step.is_table, step.becomes_final = not is_windowed, source.becomes_final
    return step
