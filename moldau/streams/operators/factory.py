"""Creates the operator for a node of the topology."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from moldau.streams.aggregation.session_sliding.sessions import Sessions
from moldau.streams.aggregation.session_sliding.sliding import SlidingWindows
from moldau.streams.aggregation.stored.stored_aggregation import StoredAggregation
from moldau.streams.dsl.asof_joins import AsofJoinNode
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
from moldau.streams.execution.operator import Operator, OperatorContext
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

# Each class takes its node and the context.
OPERATORS: dict[type[OperatorNode], Callable[[Any, OperatorContext], Operator]] = {
    AsofJoinNode: AsofJoin,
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
# These operators run Python code for each row, even in a large batch.
ROW_BY_ROW = {
    AsofJoinNode,
    DeduplicationNode,
    ExactLookupNode,
    FinalResultsNode,
    GroupVersionsNode,
    JoinedRowsNode,
    JoinVersionsNode,
    KeyedRowsNode,
    KeyedVersionsNode,
    MaterializedNode,
    TableLookupNode,
    TopicVersionsNode,
}


def create_operator(node: OperatorNode, context: OperatorContext) -> Operator:
    return OPERATORS[type(node)](node, context)
