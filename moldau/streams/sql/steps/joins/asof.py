"""Translates ASOF JOIN: to a lookup if the right side is a keyed table, and otherwise to `join_asof`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import NamedTuple

from sqlglot import exp

from moldau.streams.columnar.row_formats import row_format
from moldau.streams.dsl.asof_joins import ASOF_HISTORY, add_asof_join
from moldau.streams.dsl.row_versions import topic_table
from moldau.streams.dsl.stream import Stream
from moldau.streams.dsl.stream_joins import JoinOptions
from moldau.streams.dsl.topology import HISTORY
from moldau.streams.dsl.values.expressions import Expr, lit, when
from moldau.streams.dsl.values.field_types import FieldType
from moldau.streams.sql.nodes import Computation, Filter, Join, Node, Scan, fields_in
from moldau.streams.sql.relations import Changes, Relation
from moldau.streams.sql.steps.joins.conditions import (
    Comparison,
    all_of,
    comparison_of,
    join_keys,
    split_conditions,
    uncast,
)
from moldau.streams.sql.steps.joins.time_bounds import is_same_clock
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.topics.tables import DeclaredTable
from moldau.streams.sql.translation import Translation
from moldau.streams.sql.values.types import field_type

_GROWTH = (
    "this ASOF JOIN stores every row of a stream. To limit that, declare each table's time column in CREATE TABLE ... "
    "WITH (timestamp = 'COLUMN'), and compare the two columns with >= or >"
)
_ONLY_CURRENT_ROWS = (
    "this ASOF JOIN sees only the current rows of its right side, so an update changes earlier results, and its state "
    "grows without bound. To see earlier versions, declare the topic with CREATE TABLE and a PRIMARY KEY, and "
    "join that table"
)
_PYTHON_TABLE = (
    "an ASOF JOIN cannot see the earlier versions of a Python table: declare its topic with CREATE TABLE and a "
    "PRIMARY KEY, or use join() in Python"
)
_LATEST_ROWS = "it keeps the latest right row of each key; to let tombstones delete rows, declare a PRIMARY KEY"
_AS_STREAM = "or declare the table without PRIMARY KEY, so that each record is a row"


class _Match(NamedTuple):
    """The conditions of an ASOF JOIN: its equalities, and the one inequality in `order`.

    `guard` combines the conditions that read only the left side. A left row that fails them matches no right row.
    """

    equalities: list[Comparison]
    order: Comparison
    guard: Expr | None

    def guarded(self, keys: list[Expr]) -> list[Expr]:
        """Return the left join keys, with a null key for each row that fails the left-side conditions (`guard`)."""
        return keys if self.guard is None else [when(self.guard).then(keys[0]), *keys[1:]]


class _KeyedScan(NamedTuple):
    """A read of a table with a primary key, possibly followed by filters and computations.

    `columns` has the table column for each field that is passed through unchanged. `filter` is a condition on non-key
    columns, if there is one.
    """

    table: DeclaredTable
    columns: Mapping[str, str]
    filter: exp.Expr | None = None

    def column(self, value: exp.Expr) -> str | None:
        """Return the table column that `value` refers to, or None if it is not a plain column."""
        return self.columns.get(value.name) if isinstance(value, exp.Column) else None


def build_asof_join(node: Join, needed: set[str], translation: Translation) -> Relation:
    """Add the steps of an ASOF JOIN, and return its relation.

    The right side may be a keyed table, with the inequality on a column outside the key. Each left row is then looked
    up in that table's row versions. In all other cases, the DSL's `join_asof` is used. `join_asof` keeps all rows
    forever, unless it compares the event times of both sides with >= or >.
    """
    if node.kind not in ("inner", "left"):
        raise SqlError("ASOF RIGHT JOIN and ASOF FULL JOIN are not supported: use ASOF LEFT JOIN", node.at)
    match, right_node = _match(node, translation)
    kept = needed | fields_in(*node.conditions)
    left = translation.selected(translation.build(node.left, kept), kept)
    scan = _keyed_scan(right_node)
    if scan is not None and scan.column(uncast(match.order.right)) not in scan.table.primary_key:
        column = _version_time(match.order, left, scan, translation)
        versions = translation.build(_with_versions(right_node, scan.table, column), kept)
        return _look_up(node, match, left, versions, scan, translation)
    right = translation.selected(replace(translation.build(right_node, kept), key=None), kept)
    order = match.order
    offset = left.times.get(uncast(order.left).name)
    is_timed = _looks_back(order, translation) and offset is not None
    is_timed = is_timed and offset == right.times.get(uncast(order.right).name)
    on, right_on = join_keys(match.equalities, translation)
    by = translation.compiled(translation.scalars.sort_key(order.left, translation.types))
    right_by = translation.compiled(translation.scalars.sort_key(order.right, translation.types))
    grace = right.grace if is_timed else None
    history = ASOF_HISTORY + left.grace
    options = JoinOptions(match.guarded(on), right_on, node.kind, name=translation.step_name("join"), grace=grace)
    steps = (left.stream._step, right.stream._step)
    register = left.stream._register
    step = add_asof_join(
        steps,
        options,
        by=(by, right_by),
        register=register,
        comparison=order.operator,
        history=history,
        has_proven_times=True,
    )
    stream = Stream(step, register)
    if is_timed:
        if match.equalities:
            translation.warn_of_growth(_LATEST_ROWS, node.at)
        return replace(left, stream=stream, changes=Changes.CORRECTIONS)
    if scan is None and right.changes is Changes.UPDATES and offset is not None:
        if _is_python_table(right):
            raise SqlError(_PYTHON_TABLE, node.at)
        # Insert at the front, because only a view's first warning is shown.
        translation.warnings.insert(0, (_ONLY_CURRENT_ROWS, node.at))
    elif left.grows or right.grows:
        translation.warn_of_growth(_GROWTH, node.at)
    return Relation(stream, Changes.UPDATES, left.key, grows=left.grows)


def _is_python_table(relation: Relation) -> bool:
    """Return whether the rows come from a topic that was declared as a table in Python instead of SQL."""
    table = topic_table(relation.stream._step)
    return table is not None and row_format(table.value.type) is None


def _match(node: Join, translation: Translation) -> tuple[_Match, Node]:
    """Split the conditions of an ASOF JOIN into equalities, one inequality and one-sided conditions.

    Also return the right side, filtered by the conditions that read only that side.
    """
    equalities, others = split_conditions(node, translation)
    order = None
    guards = []
    right = node.right
    for condition in others:
        if fields_in(condition).issubset(node.left.fields):
            guards.append(condition)
        elif fields_in(condition).issubset(node.right.fields):
            right = Filter(right, condition)
        elif order is not None or (order := comparison_of(condition, node, translation)) is None:
            raise SqlError(
                "an ASOF JOIN compares its sides with equalities and one inequality: move this condition to WHERE, "
                "or use a plain JOIN with QUALIFY row_number()",
                condition,
            )
    if order is None:
        raise SqlError("an ASOF JOIN needs an inequality, such as orders.placed >= prices.since", node.at)
    return _Match(equalities, order, all_of(guards, translation)), right


def _looks_back(order: Comparison, translation: Translation) -> bool:
    """Return whether the inequality is `left >= right` or `left > right` on two comparable time fields."""
    left, right = uncast(order.left), uncast(order.right)
    are_fields = isinstance(left, exp.Column) and isinstance(right, exp.Column)
    return are_fields and order.operator.startswith(">") and is_same_clock(left.name, right.name, translation)


def has_versions(node: Node) -> bool:
    """Return whether the node is a scan of a keyed table, followed only by filters and computations."""
    return _keyed_scan(node) is not None


def _keyed_scan(node: Node) -> _KeyedScan | None:
    """Describe `node` if it is a keyed table followed only by filters and computations. Otherwise return None."""
    if isinstance(node, Scan) and isinstance(node.source, DeclaredTable) and node.source.primary_key:
        return _KeyedScan(node.source, node.columns)
    if not isinstance(node, Computation | Filter) or (scan := _keyed_scan(node.input)) is None:
        return None
    # A filter on the key is harmless, because it keeps either all versions of a row or none.
    if isinstance(node, Filter):
        is_on_key = all(scan.columns.get(name) in scan.table.primary_key for name in fields_in(node.condition))
        return scan if is_on_key else scan._replace(filter=node.condition)
    aliases = {name: column for name, value in node.values.items() if (column := scan.column(value.unnest()))}
    return scan._replace(columns={**scan.columns, **aliases})


def _with_versions(node: Node, table: DeclaredTable, time_column: str) -> Node:
    """Return a copy of a chain of filters and computations in which the scan reads the history of `table`.

    `time_column` says when each row became valid.
    """
    if isinstance(node, Scan):
        return Scan(partial(table.versions, time_column=time_column), node.columns)
    assert isinstance(node, Computation | Filter)
    return replace(node, input=_with_versions(node.input, table, time_column))


def _version_time(order: Comparison, left: Relation, scan: _KeyedScan, translation: Translation) -> str:
    """Return the table column with the start time of each row version.

    Raise SqlError unless the ASOF JOIN compares that column with the left side's event time.
    """
    column = scan.column(uncast(order.right))
    if column is None or not _looks_back(order, translation) or uncast(order.left).name not in left.times:
        raise SqlError(
            "an ASOF JOIN with a keyed table needs STREAM.time >= TABLE.time (or >), with equal types: declare the "
            f"stream's column as its event time in WITH (timestamp = '...'), {_AS_STREAM}",
            order.condition,
        )
    if column in scan.table.hidden_columns and (declared := scan.table.time_column or column) != column:
        raise SqlError(f"the timestamp column of this table is {declared}: compare that column", order.condition)
    return column


def _look_up(
    node: Join, match: _Match, left: Relation, right: Relation, scan: _KeyedScan, translation: Translation
) -> Relation:
    """Build an ASOF JOIN as a lookup by primary key in the history of a keyed table."""
    order = match.order
    table = scan.table
    if scan.filter is not None:
        raise SqlError(
            f"an ASOF JOIN cannot skip versions of a keyed table: filter after the join, {_AS_STREAM}", scan.filter
        )
    values = {scan.column(equality.right): equality.left for equality in match.equalities if equality.operator == "="}
    if values.keys() != set(table.primary_key) or len(values) < len(match.equalities):
        raise SqlError(
            f"an ASOF JOIN with a keyed table needs one equality for each of {', '.join(table.primary_key)}, with the "
            f"same type on both sides: move other conditions to WHERE, {_AS_STREAM}",
            node.at,
        )
    # The lookup time can be earlier than the record's timestamp, for example if it is the start of a window. Extend the
    # table's history by that difference.
    lag = timedelta(milliseconds=max(0, left.times[uncast(order.left).name]))
    stream = left.stream.join(
        right.stream,
        match.guarded(_record_key([values[column] for column in table.primary_key], translation)),
        how=node.kind,
        name=translation.step_name("join"),
        as_of=_lookup_time(order, scan, translation),
        grace=table.grace,
        history=table.options.get("history", HISTORY) + left.grace + lag,
    )
    return replace(left, stream=stream)


def _lookup_time(order: Comparison, scan: _KeyedScan, translation: Translation) -> Expr:
    """Return an expression for an ASOF JOIN's lookup time: the latest time that satisfies its inequality."""
    left = uncast(order.left)
    time = translation.compiled(left)
    is_epoch = field_type(translation.type_of(left)) is FieldType.INT
    if order.operator == ">":
        time -= 1 if is_epoch else timedelta(microseconds=1)
    # The hidden column `_timestamp` has only millisecond precision.
    has_whole_ms = scan.column(uncast(order.right)) in scan.table.hidden_columns and not scan.table.time_column
    return time.cast(int) if has_whole_ms else time


def _record_key(values: list[exp.Expr], translation: Translation) -> list[Expr]:
    r"""Compile primary key values into expressions for the record key of a declared table.

    The key `\N` stands for NULL. A single text or binary value that looks like this key gets an extra backslash.
    """
    kinds = [field_type(translation.type_of(value)) for value in values]
    if FieldType.FLOAT in kinds:
        raise SqlError(f"a key of floats cannot be looked up: use DECIMAL, {_AS_STREAM}", values[0])
    parts = [translation.compiled(value) for value in values]
    if kinds == [FieldType.STR]:
        return [when(parts[0].str.matches(r"^\\+N$")).then(lit("\\") + parts[0]).otherwise(parts[0])]
    if kinds == [FieldType.BYTES]:
        escaped = "CASE WHEN regexp_full_match(hex(value), '(5C)+4E') THEN unhex('5C') || value ELSE value END"
        return [translation.scalars.applied(escaped, parts[0], translation.type_of(values[0]))]
    return parts
