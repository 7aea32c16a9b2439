"""Builds the steps that store updated results: as a table, or for queries of recent windows. Does not import polars."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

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
    """`is_keyed`: the record key identifies a row. `key_fields`: the fields that it consists of, if rows have them."""

    is_keyed: bool
    key_fields: tuple[str, ...]

    @property
    def shape(self) -> str:
        return f"the current rows by their {'keys' if self.is_keyed else 'content'}"

    def awaits_table(self, input: int, step: Step) -> bool:  # noqa: ARG002
        return is_awaited(step)

    def __str__(self) -> str:
        return f"table {self.name}: {self.shape}"


@dataclass(frozen=True, eq=False)
class RecentResultsNode(OperatorNode):
    """`window_ms`: a result's timestamp is the last millisecond of a window of this size, if it is not None.

    `key_fields` identify a row, within such a window. Without them, its content does.
    """

    row: ValueType
    key_fields: tuple[str, ...]
    keep_ms: int
    window_ms: int | None

    @property
    def shape(self) -> str:
        return f"recent results with {', '.join(f'{name}: {kind.value}' for name, kind in self.row.schema.items())}"

    def __str__(self) -> str:
        return f"keep {self.name} for queries"


def add_materialized(source: Step, node: MaterializedNode, register: Callable[[str], None]) -> Step:
    by = [] if node.is_keyed else list(map(FieldExpr, _all_columns(source.value, "materialize without a key")))
    register(checked_name(node.name, "a table"))
    rows = OperatorInput(source, by, is_timed=False, groups_nulls=bool(by))
    return add_table(node, source.value, [rows])


def add_recent_results(
    source: Step, node: RecentResultsNode, register: Callable[[str], None], *, is_keyed: bool = False
) -> None:
    """A partition expires results by its own newest one. Queries can hide that only for whole windows.

    `is_keyed`: the record key identifies a row, so no other key has to be computed to spread a window.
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
    if value.schema.is_open or value.union or not all(kind.has_column for kind in value.schema.values()):
        raise TypeError(f"{call} needs values of one class, whose fields expressions can use: select() them first")
    return list(value.schema)
