"""Finds the steps that read the timestamp or the headers of a table's rows. Does not import polars.

When a row is replaced, its retraction must carry the old row's metadata, not the new row's. So if later steps read
metadata, the table stores it with each row; see `state/formats/metadata_format.py`.

The rows of aggregations and joins have a wall-clock timestamp that is not stored. A step that filters, routes, groups
or re-keys by that timestamp is rejected.
"""

from __future__ import annotations

from collections.abc import Iterable

from moldau.streams.dsl.operator_traits import Metadata
from moldau.streams.dsl.stateless import RecordMapNode, RouteNode, SelectNode
from moldau.streams.dsl.topology import (
    AggregationNode,
    FilterNode,
    InputNode,
    MapNode,
    OperatorNode,
    StatelessNode,
    Step,
)
from moldau.streams.dsl.values.expressions import Expr, RecordExpr, fields_of
from moldau.streams.dsl.values.field_types import RECORD_MARK, TYPE_MARK

TIMESTAMP = f"{RECORD_MARK}timestamp"
HEADER = f"{RECORD_MARK}header "  # the prefix of a header column; the header's name follows
EVERYTHING = "*"  # stands for all metadata, because a `map_record` function may read any of it

# These expressions work only in steps that directly follow a stream's source.
SOURCE_PARTITION = RecordExpr(f"{RECORD_MARK}partition{TYPE_MARK}int", "record_partition()")
SOURCE_OFFSET = RecordExpr(f"{RECORD_MARK}offset{TYPE_MARK}int", "record_offset()")
# This is the Kafka record's own timestamp, even if the event time comes from a field.
SOURCE_TIMESTAMP = RecordExpr(f"{RECORD_MARK}source timestamp{TYPE_MARK}int", "source_timestamp()")
PACKED_HEADERS = RecordExpr(f"{RECORD_MARK}headers{TYPE_MARK}bytes", "record_headers()")


def reads_source_columns(source: Step) -> bool:
    """Return whether a step right after `source` reads a record's partition, offset or Kafka timestamp."""
    columns = _columns_of([SOURCE_PARTITION, SOURCE_OFFSET, SOURCE_TIMESTAMP])
    return any(_columns_read(step) & columns for step in source.next)


def needs_headers(step: Step) -> bool:
    """Return whether the steps after `step` may read the headers of its records, or pass them on."""
    for following in step.next:
        what = following.what
        if isinstance(what, AggregationNode):
            columns = set(what.columns)
        elif isinstance(what, FilterNode | SelectNode | MapNode) and not needs_headers(following):
            columns = _columns_read(following) | set(what.passed.values() if isinstance(what, SelectNode) else ())
        else:
            return True
        if any(name.startswith(f"{RECORD_MARK}header") for name in columns):
            return True
    return False


def stored_metadata(table: Step) -> set[str]:
    """Return the metadata columns (timestamp and headers) that a table must store with each row."""
    return metadata_read_after(table) if table.is_table and _metadata_of(table) is Metadata.STORED else set()


def metadata_read(step: Step) -> set[str]:
    """Return the metadata columns (timestamp and headers) that this step itself reads."""
    if isinstance(step.what, RecordMapNode):
        return {EVERYTHING}
    return {name for name in _columns_read(step) if name.startswith((TIMESTAMP, HEADER))}


def metadata_read_after(step: Step) -> set[str]:
    """Return the metadata columns (timestamp and headers) that the steps after `step` read.

    The search stops at operators that give their results new metadata.
    """
    if isinstance(step.what, InputNode):
        operator = step.what.operator
        return metadata_read_after(operator) if _metadata_of(operator) in (Metadata.STORED, Metadata.PASSED) else set()
    return {part for following in step.next for part in metadata_read(following) | metadata_read_after(following)}


def check_clock_timestamps(table: Step) -> None:
    """Raise ValueError if a later step depends on the wall-clock timestamps of a computed table's rows.

    These timestamps are not stored, so that step could not retract a row.
    """
    if table.is_table and _metadata_of(table) is Metadata.CLOCK:
        for step in table.next:
            _check_clock_columns(table, step, {TIMESTAMP})


def _check_clock_columns(table: Step, step: Step, columns: set[str]) -> None:
    """Raise ValueError if `step` or a later step depends on the wall-clock timestamps of `table`.

    `columns` names the input columns of `step` that are derived from the timestamp.
    """
    what = step.what
    if isinstance(what, SelectNode):
        kept = columns.difference(what.passed, what.computed) if what.extends else {TIMESTAMP}
        passed = {name for name, field in what.passed.items() if _untyped(field) in columns}
        columns = kept | passed | {name for name, expr in what.computed.items() if columns & _columns_of([expr])}
    elif columns & _columns_read(step):
        raise ValueError(
            f"`{what}` depends on record_timestamp() of table {table.label}. That is a wall-clock time and is not "
            'stored, so an updated row could not be retracted. Use a field, or call as_table("NAME") on the table first'
        )
    elif isinstance(what, MapNode | RecordMapNode):
        columns = {TIMESTAMP}
    elif isinstance(what, InputNode):
        if _metadata_of(what.operator) is not Metadata.PASSED:
            return
        step = what.operator
    for following in step.next:
        _check_clock_columns(table, following, columns)


def selectors_of(step: Step) -> Iterable[object]:
    """Return a stateless step's expressions and functions. They compute its conditions, keys, topics or columns."""
    if isinstance(what := step.what, FilterNode):
        return [what.predicate]
    is_already_routed = isinstance(what, RouteNode) and what.is_encoded
    return what.selectors() if isinstance(what, StatelessNode) and not is_already_routed else ()


def _columns_read(step: Step) -> set[str]:
    """Return the names of the columns that the step's expressions read."""
    if isinstance(sent := step.what, InputNode):
        return set(map(_untyped, sent.receiver.key_columns(sent)))
    return _columns_of(selectors_of(step))


def _metadata_of(step: Step) -> Metadata | None:
    """Return where the metadata of an operator's or an aggregation's results come from, or None for another step."""
    if isinstance(step.what, OperatorNode):
        return step.what.metadata
    return Metadata.CLOCK if isinstance(step.what, AggregationNode) else None


def _columns_of(selectors: Iterable[object]) -> set[str]:
    return {_untyped(name) for selector in selectors if isinstance(selector, Expr) for name in fields_of(selector)}


def _untyped(column: str) -> str:
    """Return a column name without its type suffix."""
    return column.rsplit(TYPE_MARK, 1)[0]
