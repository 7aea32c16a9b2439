"""Lists the kinds of stateful steps, and creates the operator for a node of the topology."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from moldau.streams.aggregation.session_sliding.sessions import Sessions
from moldau.streams.aggregation.session_sliding.sliding import SlidingWindows
from moldau.streams.aggregation.stored.stored_aggregation import StoredAggregation
from moldau.streams.dsl.asof_joins import AsofJoinNode
from moldau.streams.dsl.async_batches import AsyncBatchNode
from moldau.streams.dsl.async_steps import AsyncNode
from moldau.streams.dsl.captured_tables import CapturedRowsNode
from moldau.streams.dsl.clock_filters import ClockFilterNode
from moldau.streams.dsl.current_joins import CurrentJoinNode
from moldau.streams.dsl.final_results import FinalResultsNode
from moldau.streams.dsl.keyed_rows import KeyedRowsNode
from moldau.streams.dsl.materialized import MaterializedNode, RecentResultsNode
from moldau.streams.dsl.merging import DeduplicationNode, MergeNode
from moldau.streams.dsl.over.step import OverNode
from moldau.streams.dsl.processors import ProcessNode
from moldau.streams.dsl.regrouping import StoredAggregationNode
from moldau.streams.dsl.row_versions import (
    GroupVersionsNode,
    JoinVersionsNode,
    KeyedVersionsNode,
    RowVersionsNode,
    TopicVersionsNode,
)
from moldau.streams.dsl.sinks import OutputKeysNode
from moldau.streams.dsl.stream_joins import SemiJoinNode, StreamJoinNode
from moldau.streams.dsl.table_lookups import CurrentLookupNode, ExactLookupNode, JoinedRowsNode, TableLookupNode
from moldau.streams.dsl.tables import ForeignKeyJoinNode, LatestRowsNode, MatchNode, TableJoinNode
from moldau.streams.dsl.topology import OperatorNode
from moldau.streams.dsl.windowing import SessionNode, SlidingNode
from moldau.streams.execution.input_rows import InputRows
from moldau.streams.execution.operator import InputProgress, Operator, OperatorContext, PartitionOperator, StepContext
from moldau.streams.execution.step_kind import Traits
from moldau.streams.operators.async_batches import AsyncBatchOperator
from moldau.streams.operators.async_calls import AsyncOperator
from moldau.streams.operators.captured_table import CapturedTable
from moldau.streams.operators.clock_filter import ClockFilter
from moldau.streams.operators.deduplication import DeduplicationOperator
from moldau.streams.operators.final_results import FinalResults
from moldau.streams.operators.joins.asof import AsofJoin
from moldau.streams.operators.joins.current_lookup import CurrentLookup
from moldau.streams.operators.joins.exact_lookup import ExactLookup
from moldau.streams.operators.joins.join_operators import CurrentJoin, MatchFinder
from moldau.streams.operators.joins.joined_rows import JoinedRows
from moldau.streams.operators.joins.joined_table import JoinedTable
from moldau.streams.operators.joins.semi import SemiJoinOperator
from moldau.streams.operators.joins.stream_join import StreamJoinOperator
from moldau.streams.operators.joins.table_lookup import TableLookupOperator
from moldau.streams.operators.keyed_rows import KeyedRows, OutputKeys
from moldau.streams.operators.latest_rows import LatestRows
from moldau.streams.operators.materialized import MaterializedRows
from moldau.streams.operators.merge import MergeOperator
from moldau.streams.operators.over.operator import OverOperator
from moldau.streams.operators.processor import ProcessOperator
from moldau.streams.operators.recent_results import RecentResults
from moldau.streams.operators.row_versions import RowVersions
from moldau.streams.operators.versions.group_versions import GroupVersions
from moldau.streams.operators.versions.join_versions import JoinVersions
from moldau.streams.operators.versions.keyed_versions import KeyedVersions
from moldau.streams.operators.versions.topic_versions import TopicVersions
from moldau.streams.state.time_progress import TimeProgress

Kind = type[Operator[Any]] | type[PartitionOperator]

OPERATORS: dict[type[OperatorNode], Kind] = {
    AsofJoinNode: AsofJoin,
    AsyncBatchNode: AsyncBatchOperator,
    AsyncNode: AsyncOperator,
    CapturedRowsNode: CapturedTable,
    ClockFilterNode: ClockFilter,
    CurrentJoinNode: CurrentJoin,
    CurrentLookupNode: CurrentLookup,
    DeduplicationNode: DeduplicationOperator,
    FinalResultsNode: FinalResults,
    ForeignKeyJoinNode: JoinedTable,
    GroupVersionsNode: GroupVersions,
    JoinedRowsNode: JoinedRows,
    JoinVersionsNode: JoinVersions,
    KeyedRowsNode: KeyedRows,
    KeyedVersionsNode: KeyedVersions,
    LatestRowsNode: LatestRows,
    MatchNode: MatchFinder,
    MaterializedNode: MaterializedRows,
    MergeNode: MergeOperator,
    OutputKeysNode: OutputKeys,
    OverNode: OverOperator,
    ProcessNode: ProcessOperator,
    RecentResultsNode: RecentResults,
    RowVersionsNode: RowVersions,
    SemiJoinNode: SemiJoinOperator,
    SessionNode: Sessions,
    SlidingNode: SlidingWindows,
    StoredAggregationNode: StoredAggregation,
    StreamJoinNode: StreamJoinOperator,
    ExactLookupNode: ExactLookup,
    TableLookupNode: TableLookupOperator,
    TableJoinNode: JoinedTable,
    TopicVersionsNode: TopicVersions,
}


def kind_of(node: OperatorNode) -> Kind:
    """Return the class that runs a node. Raise TypeError if there is none."""
    if type(node) not in OPERATORS:
        raise TypeError(f"no operator runs a {type(node).__name__}: add one to OPERATORS")
    return OPERATORS[type(node)]


def traits_of(node: OperatorNode) -> Traits:
    return kind_of(node).traits(node)


def create_operator(node: OperatorNode, context: StepContext) -> Operator[Any]:
    kind = kind_of(node)
    return kind(node, context) if issubclass(kind, Operator) else _EachPartition(kind, node, context)


class _EachPartition(Operator[PartitionOperator]):
    """Runs a `PartitionOperator`."""

    combines_partitions = False

    def __init__(self, kind: type[PartitionOperator], node: OperatorNode, context: StepContext) -> None:
        super().__init__(node, context)
        self._result_delay_ms = kind.traits(node).grace_ms
        self._kind = kind
        self._node = node

    def open(self, context: OperatorContext) -> PartitionOperator:
        return self._kind(self._node, context)

    def advance(
        self, states: Mapping[int, PartitionOperator], inputs: Sequence[InputRows], progress: InputProgress, now_ms: int
    ) -> list[TimeProgress]:
        (operator,) = states.values()
        for rows in inputs:
            for _, sender, frame in rows.frames():
                operator.add(sender, frame)
        return [operator.advance(progress, now_ms)]
