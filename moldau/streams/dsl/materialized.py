"""Builds the steps of `Stream.materialize` and `Stream.keep_recent`. Does not import polars."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from moldau.streams.dsl.operator_traits import COPIED, KeyOrigin, QueriedResults, Remembers
from moldau.streams.dsl.topology import (
    OperatorInput,
    OperatorNode,
    Step,
    add_operator,
    add_table,
    checked_name,
    is_awaited,
)
from moldau.streams.dsl.values.expressions import FieldExpr, lit
from moldau.streams.dsl.values.schema import ValueType


@dataclass(frozen=True, eq=False)
class MaterializedNode(OperatorNode):
    """Describes a table that stores results until they are retracted.

    A row is identified by its record key if `is_keyed` is set, and otherwise by its content. `key_fields` names the
    fields that form the key, if the rows contain them.
    """

    is_keyed: bool
    key_fields: tuple[str, ...]

    is_immediate = True
    is_row_by_row = True
    lists_all_rows = True
    field_origins = COPIED

    @property
    def shape(self) -> str:
        return f"the current rows by their {'keys' if self.is_keyed else 'content'}"

    def awaits_table(self, input: int, step: Step) -> bool:  # noqa: ARG002
        """Return whether the input table's progress must be tracked, because a later step waits for it."""
        return is_awaited(step)

    @property
    def queried_as(self) -> QueriedResults:
        return QueriedResults(self.key_fields, is_by_key=self.is_keyed)

    @property
    def key_origin(self) -> KeyOrigin:
        return KeyOrigin.RECORD_KEY if self.is_keyed else KeyOrigin.CONTENT

    def __str__(self) -> str:
        return f"table {self.name}: {self.shape}"


@dataclass(frozen=True, eq=False)
class RecentResultsNode(OperatorNode):
    """Describes a step that keeps the results of the last `keep_ms` milliseconds for queries.

    If `window_ms` is set, each result's timestamp is the last millisecond of a window of that size. `key_fields`
    identify a row within its window. Without key fields, the row's content identifies it.
    """

    row: ValueType
    key_fields: tuple[str, ...]
    keep_ms: int
    window_ms: int | None

    remembers = Remembers.RECENT_ROWS
    key_origin = KeyOrigin.CONTENT
    field_origins = COPIED

    @property
    def shape(self) -> str:
        return f"recent results with {', '.join(f'{name}: {kind.value}' for name, kind in self.row.schema.items())}"

    @property
    def queried_as(self) -> QueriedResults:
        keep_ms = None if self.window_ms is None else self.keep_ms
        return QueriedResults(self.key_fields, window_ms=self.window_ms, keep_ms=keep_ms)

    def __str__(self) -> str:
        return f"keep {self.name} for queries"


def add_materialized(source: Step, node: MaterializedNode, register: Callable[[str], None]) -> Step:
    """Add a table that stores the current results of `source`, and return its step."""
    by = [] if node.is_keyed else list(map(FieldExpr, _all_columns(source.value, "materialize without a key")))
    register(checked_name(node.name, "a table"))
    rows = OperatorInput(source, by, is_timed=False, groups_nulls=bool(by))
    return add_table(node, source.value, [rows])


def add_recent_results(
    source: Step, node: RecentResultsNode, register: Callable[[str], None], *, is_keyed: bool = False
) -> None:
    """Add a step that keeps the recent results of `source` for queries.

    Each partition expires results relative to its own newest result, so partitions can keep different time ranges.
    Queries can compensate for that only if the results have windows. Results without windows are therefore all sent to
    one partition.

    `is_keyed` means that the record key already identifies a row, so the results can be partitioned by that key.
    """
    fields = _all_columns(source.value, "keep_recent")
    if unknown := [name for name in node.key_fields if name not in fields]:
        raise ValueError(f"there is no field {unknown[0]!r}; the fields are {', '.join(fields)}")
    register(checked_name(node.name, "a table"))
    spread = () if is_keyed and node.key_fields else node.key_fields or fields
    by = [lit("")] if node.window_ms is None else [FieldExpr(name) for name in spread]
    results = OperatorInput(source, by, fields, is_timed=False, groups_nulls=True)
    add_operator(node, source.value, [results], is_updating=False)


def _all_columns(value: ValueType, call: str) -> Sequence[str]:
    """Return the names of all fields. Raise TypeError unless every field can be read as a column."""
    if value.schema.is_open or value.union or not all(kind.has_column for kind in value.schema.values()):
        raise TypeError(
            f"{call} needs values of one class, and every field must be usable in expressions: use select() first"
        )
    return list(value.schema)
