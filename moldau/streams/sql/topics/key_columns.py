"""Finds the columns of a view that hold the parts of its record key."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from duckdb.sqltypes import DuckDBPyType
from sqlglot import exp

from moldau.streams.sql.binding.trees import bare
from moldau.streams.sql.nodes import GroupingSets, Join, Node
from moldau.streams.sql.values.types import INTEGERS


def key_columns(
    query: Node, key: Sequence[str], columns: Mapping[str, str], types: Mapping[str, DuckDBPyType]
) -> tuple[tuple[str, ...], ...]:
    """Return, for each key field, the columns that always have its value. `columns` maps each column to its field.

    A column qualifies if it selects the key field, or a field that inner joins compare with it for equality.
    """
    equal_fields = {name: {name} for name in types}
    for left, right in _equalities(query):
        # Values of different types can be equal without being the same, as '01' and 1 are.
        if types[left] == types[right] or (types[left].id in INTEGERS and types[right].id in INTEGERS):
            merged = equal_fields[left] | equal_fields[right]
            equal_fields |= dict.fromkeys(merged, merged)
    return tuple(tuple(column for column, name in columns.items() if name in equal_fields[part]) for part in key)


def _equalities(node: Node) -> Iterator[tuple[str, str]]:
    """Yield the pairs of fields that are equal in all rows of a node because of an inner join."""
    if isinstance(node, GroupingSets):  # A grouping may replace only one of two equal fields with NULL.
        return
    if isinstance(node, Join) and node.kind == "inner":
        for condition in node.conditions:
            if isinstance(condition, exp.EQ | exp.NullSafeEQ):
                left, right = bare(condition.this), bare(condition.expression)
                if isinstance(left, exp.Column) and isinstance(right, exp.Column):
                    yield left.name, right.name
    for child in vars(node).values():
        if isinstance(child, Node):
            yield from _equalities(child)
