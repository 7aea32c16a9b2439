"""Queries of the tables that operators hold: regrouped results, tables of topics, and joins of tables."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from moldau.streams.columnar.serde import key_of
from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.dsl.regrouping import StoredAggregationNode
from moldau.streams.dsl.schema import FieldType, ValueType
from moldau.streams.dsl.tables import LatestRowsNode, TableJoinNode
from moldau.streams.engine.engine import StreamEngine
from moldau.streams.operators.table_queries import QueryableOperator

Row = dict[str, Any]
KEY_COLUMN = "_key"  # of a table whose rows do not contain their key


class QueriedTable(NamedTuple):
    """`topic` has the table's partitions; with `is_by_key` a key's partition follows from it. `keys`: their types."""

    name: str
    changelog: str
    topic: str
    is_by_key: bool
    keys: list[FieldType]
    has_windows: bool


def queried_tables(plan: ExecutionPlan) -> dict[str, QueriedTable]:
    found = {}
    for name, table in plan.tables.items():
        group, topic = table.what.group, table.repartition or table.source
        keys, has_windows = list(group.kinds.values()), group.window is not None
        found[name] = QueriedTable(name, table.changelog, topic, bool(table.repartition), keys, has_windows)
    for name, operator in plan.operators.items():
        if isinstance(what := operator.what, StoredAggregationNode):
            keys, has_windows = list(what.aggregation.group.kinds.values()), what.aggregation.group.window is not None
        elif isinstance(what, LatestRowsNode | TableJoinNode):
            keys, has_windows = [FieldType.STR], False
        else:
            continue
        found[name] = QueriedTable(name, operator.changelog, operator.repartition, True, keys, has_windows)
    return found


class OperatorTable(NamedTuple):
    """One partition."""

    partition: int
    operator: QueryableOperator
    value: ValueType
    shows_key: bool

    def get(self, group: Sequence[Any], window: int) -> Row | None:
        row = self.operator.get(key := key_of(group), window)
        return None if row is None else self._as_row(key, row)

    def rows(self, window: int) -> Iterator[Row]:
        return (self._as_row(key, row) for key, row in self.operator.rows(window))

    def _as_row(self, key: bytes, row: Any) -> Row:
        fields = self.value.as_dict(row)
        return {KEY_COLUMN: key.decode(errors="replace"), **fields} if self.shows_key else fields


def operator_tables(engine: StreamEngine | None, name: str) -> list[OperatorTable]:
    """The partitions of this process."""
    if engine is None or (plan := engine.plan.operators.get(name)) is None:
        return []
    shows_key = not isinstance(plan.what, StoredAggregationNode)
    return [
        OperatorTable(partition, task.operator, plan.step.value, shows_key)
        for (each, partition), task in list(engine.operators.items())
        if each == name and isinstance(task.operator, QueryableOperator)
    ]
