"""A row of a topic's table has the timestamp and headers of its record.

The table stores those that later steps read, and all of them for `map_record`. A record that changes only its timestamp
or headers is an update for those steps alone. A tombstone has the timestamp of the change that causes it.

The rows of aggregations and joins have no headers, and their timestamp is the clock's. You can write it into a result.
To filter, route, group or re-key by it, first store it with `as_table`. Otherwise such an expression is rejected.

Implementation:

Finds the steps that read the timestamp or the headers of a table's rows. Does not import polars.

To retract a row, these steps must see the metadata that it had, and not that of the change that replaces it. So a table
stores with each row the parts that are read after it; see `state/formats/metadata_format.py`.
"""

from __future__ import annotations

from collections.abc import Iterable

from moldau.streams.dsl.async_steps import AsyncNode
from moldau.streams.dsl.captured_tables import CapturedRowsNode
from moldau.streams.dsl.keyed_rows import KeyedRowsNode
from moldau.streams.dsl.materialized import MaterializedNode
from moldau.streams.dsl.merging import MergeNode
from moldau.streams.dsl.over.step import OverNode
from moldau.streams.dsl.regrouping import StoredAggregationNode
from moldau.streams.dsl.row_versions import GroupVersionsNode, KeyedVersionsNode, TopicVersionsNode
from moldau.streams.dsl.sinks import EncodeNode
from moldau.streams.dsl.stateless import BranchNode, KeyNode, RecordMapNode, RouteNode, SelectNode
from moldau.streams.dsl.tables import LatestRowsNode, TableJoinNode
from moldau.streams.dsl.topology import AggregationNode, FilterNode, InputNode, MapNode, Step
from moldau.streams.dsl.values.expressions import Expr, RecordExpr, fields_of
from moldau.streams.dsl.values.field_types import RECORD_MARK, TYPE_MARK

TIMESTAMP = f"{RECORD_MARK}timestamp"
HEADER = f"{RECORD_MARK}header "  # followed by its name
EVERYTHING = "*"  # what a function of `map_record` may read

# Only the steps that directly follow a stream's source can read these.
SOURCE_PARTITION = RecordExpr(f"{RECORD_MARK}partition{TYPE_MARK}int", "record_partition()")
SOURCE_OFFSET = RecordExpr(f"{RECORD_MARK}offset{TYPE_MARK}int", "record_offset()")
SOURCE_TIMESTAMP = RecordExpr(f"{RECORD_MARK}source timestamp{TYPE_MARK}int", "source_timestamp()")  # not event time
PACKED_HEADERS = RecordExpr(f"{RECORD_MARK}headers{TYPE_MARK}bytes", "record_headers()")

_STORING = (LatestRowsNode, CapturedRowsNode, KeyedRowsNode, TopicVersionsNode, KeyedVersionsNode)
_PASSING = (AsyncNode, MergeNode)


def reads_source_columns(source: Step) -> bool:
    columns = _columns_of([SOURCE_PARTITION, SOURCE_OFFSET, SOURCE_TIMESTAMP])
    return any(_columns_read(step) & columns for step in source.next)


def stored_metadata(table: Step) -> set[str]:
    """The parts that a stateful step stores with each row."""
    return metadata_read_after(table) if table.is_table and isinstance(table.what, _STORING) else set()


def metadata_read(step: Step) -> set[str]:
    """The parts that this step reads itself."""
    if isinstance(step.what, RecordMapNode):
        return {EVERYTHING}
    return {name for name in _columns_read(step) if name.startswith((TIMESTAMP, HEADER))}


def metadata_read_after(step: Step) -> set[str]:
    """The parts that later steps read, up to those that give their results new metadata."""
    if isinstance(step.what, InputNode):
        operator = step.what.operator
        return metadata_read_after(operator) if isinstance(operator.what, _STORING + _PASSING) else set()
    return {part for following in step.next for part in metadata_read(following) | metadata_read_after(following)}


def check_clock_timestamps(table: Step) -> None:
    """Raises ValueError if retracting a row would need the clock's time at which the table has emitted it."""
    if table.is_table and isinstance(
        table.what, AggregationNode | StoredAggregationNode | TableJoinNode | OverNode | MaterializedNode
    ):
        for step in table.next:
            _check_clock_columns(table, step, {TIMESTAMP})


def _check_clock_columns(table: Step, step: Step, columns: set[str]) -> None:
    """`columns`: those of the step's input that are computed from the timestamp."""
    what = step.what
    if isinstance(what, SelectNode):
        kept = columns.difference(what.passed, what.computed) if what.extends else {TIMESTAMP}
        passed = {name for name, field in what.passed.items() if _untyped(field) in columns}
        columns = kept | passed | {name for name, expr in what.computed.items() if columns & _columns_of([expr])}
    elif columns & _columns_read(step):
        raise ValueError(
            f"`{what}` depends on record_timestamp() of table {table.label}, which is the clock's time and is not "
            'stored, so an updated row could not be retracted. Use a field, or call as_table("NAME") on the table first'
        )
    elif isinstance(what, MapNode | RecordMapNode):
        columns = {TIMESTAMP}
    elif isinstance(what, InputNode):
        if not isinstance(what.operator.what, _PASSING):
            return
        step = what.operator
    for following in step.next:
        _check_clock_columns(table, following, columns)


def selectors_of(step: Step) -> Iterable[object]:
    """Return the conditions, keys, topics and columns that a stateless step computes: expressions or functions."""
    match step.what:
        case (
            FilterNode(predicate=selector)
            | KeyNode(key=selector)
            | RouteNode(topic=selector, is_encoded=False)
            | EncodeNode(output=RouteNode(topic=selector))
        ):
            return [selector]
        case BranchNode(conditions=conditions):
            return conditions
        case SelectNode(computed=computed):
            return computed.values()
    return ()


def _columns_read(step: Step) -> set[str]:
    """The columns in the step's expressions."""
    match step.what:
        case InputNode(operator=operator, index=index, by=by):
            node = operator.what.stored if isinstance(operator.what, GroupVersionsNode) else operator.what
            if isinstance(node, StoredAggregationNode):
                return set(map(_untyped, node.aggregation.columns))
            # A join computes the foreign keys of its left rows again.
            return _columns_of(node.on if isinstance(node, TableJoinNode) and index == 0 else by)
    return _columns_of(selectors_of(step))


def _columns_of(selectors: Iterable[object]) -> set[str]:
    return {_untyped(name) for selector in selectors if isinstance(selector, Expr) for name in fields_of(selector)}


def _untyped(column: str) -> str:
    return column.rsplit(TYPE_MARK, 1)[0]
