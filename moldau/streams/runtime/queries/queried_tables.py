"""Describes the tables that can be queried, and reads their partitions as of the last commit.

If a table's rows do not contain their key, the table gets the column `_key`. For a table that is read directly from a
topic, `_key` is the record key as text. A query may compare such keys as text or as numbers.

Queries also read state that has spilled to disk. A query by key uses an index. A query that sorts with `by` reads all
rows of the window. A range query scans all rows, except in two cases: if the key is a single string, and if the table
is a plain aggregation (with fixed windows or without windows).
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, replace
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from itertools import islice
from typing import Any, NamedTuple, Protocol, cast
from uuid import UUID

import msgspec
import polars as pl

from moldau.serialization.changes.column_values import load_json
from moldau.serialization.changes.payloads import UNREADABLE
from moldau.streams.aggregation.partial.partial_aggregates import ignore_failure
from moldau.streams.aggregation.partial.table_partition import TablePartition
from moldau.streams.aggregation.session_sliding.base import DynamicWindows
from moldau.streams.columnar.keys import group_key, plain_key
from moldau.streams.columnar.row_formats import row_format
from moldau.streams.columnar.serde import key_of, to_json
from moldau.streams.dsl.aggregate_kinds import Algorithm
from moldau.streams.dsl.captured_tables import CapturedRowsNode
from moldau.streams.dsl.direct_views import DirectView, DirectViewNode
from moldau.streams.dsl.key_types import has_number_keys
from moldau.streams.dsl.keyed_rows import KeyedRowsNode
from moldau.streams.dsl.materialized import MaterializedNode, RecentResultsNode
from moldau.streams.dsl.plan import ExecutionPlan, OperatorPlan, TablePlan
from moldau.streams.dsl.processors import ProcessNode
from moldau.streams.dsl.regrouping import StoredAggregationNode
from moldau.streams.dsl.tables import LatestRowsNode, TableJoinNode
from moldau.streams.dsl.topology import REDUCED, WINDOW_END, WINDOW_START, Grouping
from moldau.streams.dsl.values.schema import FieldType, ValueType
from moldau.streams.dsl.windowing import DynamicWindowNode
from moldau.streams.engine.engine import StreamEngine
from moldau.streams.engine.operator_task import OperatorTask
from moldau.streams.execution.table_queries import QueryableOperator
from moldau.streams.operators.factory import create_operator
from moldau.streams.operators.processor import ProcessOperator
from moldau.streams.operators.processor_context import key_decoder
from moldau.streams.runtime.queries.direct_rows import DirectRows
from moldau.streams.state.keyed_store import KeyedStore

Row = dict[str, Any]
KEY_COLUMN = "_key"  # holds the key if a table's rows do not contain it
NUMBER = re.compile(r"-?\d+(\.\d+)?([eE][-+]?\d{1,4})?")

_PAGE_ROWS = 10_000
_TEXT_IN_JSON = (datetime, date, Decimal, bytes)


class Windowing(Enum):
    NONE = 0
    FIXED = 1  # all keys have the same windows
    DYNAMIC = 2  # sessions and sliding windows


@dataclass(frozen=True, slots=True)
class RowQuery:
    """A query for the rows of one `key`, or of the keys with `start <= key < stop`.

    The rows are ordered by the column `by`, or else by key. At most `first` rows are returned.

    `window` is the start time of a single window to select. `since` and `until` select the windows that start in
    `[since, until)`. Sessions and sliding windows need only overlap that range.
    """

    key: Sequence[Any] = ()
    start: Sequence[Any] = ()
    stop: Sequence[Any] = ()
    window: int | None = None
    since: int | None = None
    until: int | None = None
    by: str = ""
    first: int = 100
    ascending: bool = False
    compare: str = ""  # how to compare record keys: "numbers", "text", or "" to choose automatically

    @property
    def has_times(self) -> bool:
        return self.since is not None or self.until is not None

    def selects(self, start: int, last: int) -> bool:
        """Return whether the query selects the window that begins at `start`.

        The window is in the query's time range if `last >= since` and `start < until`.
        """
        is_between = (self.since is None or last >= self.since) and (self.until is None or start < self.until)
        return is_between and self.window in (None, start)


class QueriedTable(NamedTuple):
    """Describes a table that can be queried.

    The table is partitioned like `topic`. With `is_by_key`, a row's partition can be computed from its key. `keys` has
    the types of the key's fields. `key_columns` is empty if the key is in KEY_COLUMN.
    """

    name: str
    changelog: str
    topic: str
    is_by_key: bool
    keys: list[FieldType]
    key_columns: list[str]
    columns: Mapping[str, FieldType]
    windowing: Windowing = Windowing.NONE
    has_nulls: bool = False  # whether null is a valid group key
    hides_key: bool = False  # if true, KEY_COLUMN is returned only for a query that has a `start`
    keep_ms: int | None = None  # how long windows are kept, counted back from the newest window
    has_number_keys: bool = False  # whether the table's record keys are compared as numbers by default

    @property
    def has_record_keys(self) -> bool:
        """Whether the table's keys are plain record keys, shown as text, rather than typed columns."""
        return not self.key_columns and self.keys == [FieldType.STR]

    def with_comparison(self, query: RowQuery) -> RowQuery:
        """Return the query, adjusted if the table's record keys are to be compared as numbers.

        In that case, `compare` is set, and the bounds are converted to record keys.
        """
        if not self.has_record_keys:
            return replace(query, compare="")
        has_numbers = any(isinstance(part, int | float | Decimal) for part in (*query.start, *query.stop))
        if query.compare or not (has_numbers or self.has_number_keys):
            return query
        start, stop = (bound and (key_of(bound).decode(),) for bound in (query.start, query.stop))
        return replace(query, start=start, stop=stop, compare="numbers")

    def kept_windows(self, starts: Iterable[int]) -> list[int]:
        """Sort the start times of windows. Leave out windows so old that some partitions may have deleted them."""
        windows = sorted(set(starts))
        return windows if self.keep_ms is None else [start for start in windows if start >= windows[-1] - self.keep_ms]

    def returned(self, query: RowQuery, rows: list[Row]) -> list[Row]:
        """Return the rows as the user sees them. A hidden key column is kept only if the query has a `start`."""
        if not self.hides_key or query.start:
            return rows
        return [{name: value for name, value in row.items() if name != KEY_COLUMN} for row in rows]

    def key_order(self, values: Sequence[Any], compare: str = "") -> tuple[Any, ...]:
        """Return a sort key for a table's key, or for its first fields. Null sorts first, and NaN last."""
        if compare == "numbers" and values:
            return _number_order(values[0])
        parts = map(comparable, values, self.keys)
        return tuple(map(_part_order, parts))

    def record_key(self, values: Sequence[Any]) -> bytes:
        return group_key(values, nulls=self.has_nulls)

    def key_in(self, row: Row, compare: str) -> tuple[Any, ...]:
        """Return the value by which a row is sorted when rows are ordered by key."""
        if self.key_columns:
            return self.key_order([row[name] for name in self.key_columns])
        return self.key_order(row[KEY_COLUMN] if len(self.keys) > 1 else [row[KEY_COLUMN]], compare)


def _part_order(part: Any) -> tuple[Any, ...]:
    """Return the sort key of one field of a key. Null sorts first, and NaN last."""
    if part is None:
        return (0,)
    return (1, part) if part == part else (2,)


def _number_order(key: str) -> tuple[Any, ...]:
    """Return the parts of a record key in a form that can be compared, with numbers before text."""
    parts = [key] if key else []
    if key.startswith("["):
        with suppress(*UNREADABLE):
            parts = list(map(str, load_json(key)))
    return tuple((0, Decimal(part)) if NUMBER.fullmatch(part) else (1, part) for part in parts)


def typed(value: Any, kind: FieldType | None) -> Any:
    """Restore the type of a value that another process may have sent as a JSON string."""
    if isinstance(value, str) and kind is not None and kind.stored in _TEXT_IN_JSON:
        with suppress(msgspec.ValidationError):
            return msgspec.convert(value, kind.stored)
    return value


def comparable(value: Any, kind: FieldType | None) -> Any:
    return msgspec.to_builtins(value) if isinstance(value, Enum | UUID) else typed(value, kind)


def queried_tables(plan: ExecutionPlan) -> dict[str, QueriedTable]:
    tables = [
        _grouped_table(table, table.repartition or table.source, table.what.group, table.step.value.schema)
        for table in plan.tables.values()
    ]
    tables += filter(None, map(_operator_table, plan.operators.values()))
    by_name = {table.name: table for table in tables}
    views = plan.direct_views.items()
    return by_name | {name: _direct_table(plan.app, name, view, by_name[view.table.label]) for name, view in views}


def _direct_table(app: str, name: str, view: DirectView, groups: QueriedTable) -> QueriedTable:
    """Describe a direct view. It has the partitions of its aggregation, `groups`."""
    assert isinstance(view.step.what, DirectViewNode)
    names = column_names(view.step.value)
    columns = {names[field]: kind for field, kind in view.step.value.schema.items()}
    key = [names[field] for field in view.step.what.key_fields]
    return groups._replace(
        name=name,
        changelog=f"{app}-{name}-changelog",  # There is no such topic, but both forms of a view need the same ACL.
        keys=[columns[column] for column in key] or [FieldType.STR],
        key_columns=key,
        columns=columns,
        has_nulls=bool(key),
        hides_key=not key and KEY_COLUMN not in columns,
    )


def _grouped_table(
    plan: TablePlan | OperatorPlan, topic: str, group: Grouping, columns: Mapping[str, FieldType]
) -> QueriedTable:
    """Describe an aggregation, whichever engine computes it."""
    fixed = Windowing.NONE if group.window is None else Windowing.FIXED
    windowing = Windowing.DYNAMIC if isinstance(plan.what, DynamicWindowNode) else fixed
    place = (plan.what.name, plan.changelog, topic, bool(plan.repartition))
    kinds = group.kinds
    return QueriedTable(*place, list(kinds.values()), list(kinds), {**columns, **kinds}, windowing, group.has_nulls)


def _operator_table(plan: OperatorPlan) -> QueriedTable | None:
    """Describe an operator's state as a table for queries. Return None if it cannot be queried."""
    what = plan.what
    names = column_names(plan.step.value)
    columns = {names[name]: kind for name, kind in plan.step.value.schema.items()}
    if isinstance(what, MaterializedNode | RecentResultsNode):
        return _results_table(plan, what, columns, [names[name] for name in what.key_fields])
    if isinstance(what, StoredAggregationNode | DynamicWindowNode):
        return _grouped_table(plan, plan.repartition, what.aggregation.group, columns)
    place = what.name, plan.changelog, plan.repartition, True
    if (form := row_format(plan.step.value.type)) is not None:
        columns = {column: kind for column, kind in columns.items() if column in form.decoded}
    if isinstance(what, CapturedRowsNode | LatestRowsNode | TableJoinNode | KeyedRowsNode) and plan.step.is_table:
        return QueriedTable(*place, [FieldType.STR], [], columns, has_number_keys=has_number_keys(plan.step))
    return QueriedTable(*place, list(what.kinds), [], {}) if isinstance(what, ProcessNode) else None


def column_names(value: ValueType) -> dict[str, str]:
    """Return the name that each field has in queries."""
    form = row_format(value.type)
    return dict(zip(value.schema, value.schema if form is None else form.attributes, strict=True))


def _results_table(
    plan: OperatorPlan, what: MaterializedNode | RecentResultsNode, columns: Mapping[str, FieldType], key: list[str]
) -> QueriedTable:
    """Describe the table in which `materialize` or `keep_recent` stores results."""
    is_by_key = isinstance(what, MaterializedNode) and what.is_keyed
    keep_ms = what.keep_ms if isinstance(what, RecentResultsNode) and what.window_ms is not None else None
    return QueriedTable(
        what.name,
        plan.changelog,
        topic=plan.repartition,
        is_by_key=is_by_key,
        keys=[columns[name] for name in key] or [FieldType.STR],
        key_columns=key,
        columns=columns,
        windowing=Windowing.NONE if keep_ms is None else Windowing.FIXED,
        has_nulls=bool(key),
        hides_key=not key and KEY_COLUMN not in columns,
        keep_ms=keep_ms,
    )


class QueriedPartition(Protocol):
    """Reads one partition of a table, as of its last commit."""

    partition: int

    def windows(self) -> list[int]:
        """Return the starts of the partition's fixed windows."""

    def closed_before(self) -> int | None:
        """Return a cutoff time: every window that starts before it has closed.

        Return None if this partition does not keep any window open.
        """

    def pages(self, query: RowQuery, window: int) -> Iterator[list[Row]]:
        """Yield pages of candidate rows for a query. The caller sorts them and applies the limit.

        `window` is the start of a fixed window, or 0 if the table has no fixed windows.
        """


def queried_partitions(engine: StreamEngine, table: QueriedTable) -> list[QueriedPartition]:
    """Return this process's partitions of a table, except those that are being restored."""
    readers: list[QueriedPartition] = [
        _AggregatePartition(state) for (name, _), state in list(engine.tables.items()) if name == table.name
    ]
    for (name, _), task in list(engine.operators.items()):
        if name == table.name and table.windowing is Windowing.DYNAMIC:
            readers.append(_DynamicWindowPartition(task, table))
        elif name == table.name:
            kind = _ProcessorPartition if isinstance(task.operator, ProcessOperator) else _OperatorPartition
            readers.append(kind(task, table))
    if view := engine.plan.direct_views.get(table.name):
        states = (engine.tables | engine.operators).items()
        readers += [_DirectPartition(view, state, table) for (name, _), state in states if name == view.table.label]
    return [reader for reader in readers if engine.is_open(table.topic, reader.partition)]


class _AggregatePartition:
    """Reads one partition of a plain aggregation for queries."""

    def __init__(self, table: TablePartition) -> None:
        self.partition = table.partition
        self._table = table

    def windows(self) -> list[int]:
        return self._table.queried.starts()

    def closed_before(self) -> int | None:
        return None if self._table.is_idle else self._table.queried_before

    def pages(self, query: RowQuery, window: int) -> Iterator[list[Row]]:
        """Yield pages of the aggregation results that match a query."""
        aggregator = self._table.aggregator
        by = query.by
        kinds = list(zip(aggregator.columns, aggregator.kinds, strict=True))
        for parts in self._parts(query, window):
            frame = aggregator.finish(parts, ignore_failure)
            # A table may have millions of rows, so sort and limit them before converting them to dicts.
            if by in frame.columns and not frame[by].dtype.is_object():
                frame = frame.sort(by, descending=not query.ascending, nulls_last=True, maintain_order=True)
                frame = frame.head(query.first)
            yield [_readable(row, kinds) for row in frame.to_dicts()]

    def _parts(self, query: RowQuery, window: int) -> Iterator[pl.DataFrame]:
        """Yield the stored partial aggregates of a window that a query needs."""
        view = self._table.queried
        start = query.start
        if query.key:
            yield view.find(window, query.key)
        elif not query.by:
            yield view.between(window, start, query.stop, query.first)
        elif not start and not query.stop:
            yield from view.slices(window)
        else:
            while (rows := view.between(window, start, query.stop, _PAGE_ROWS + 1)).height > _PAGE_ROWS:
                rows = rows.sort(self._table.aggregator.group)
                yield rows[:-1]
                start = rows.select(self._table.aggregator.group).row(-1)
            yield rows


def _readable(row: Row, kinds: Sequence[tuple[str, FieldType]]) -> Row:
    """Convert a stored row for a query response. This affects decimals and the result of `reduce()`."""
    for name, kind in kinds:
        if kind.family == "decimal" and name in row:
            (row[name],) = kind.from_cells([row[name]])
    if REDUCED in row:
        row["value"] = msgspec.json.decode(row.pop(REDUCED))
    return row


def _has_ranges_per_key(plan: OperatorPlan) -> bool:
    """Return whether an operator stores several entries per key, so that a lookup needs a range scan."""
    if isinstance(plan.what, StoredAggregationNode):
        return any(column.traits.algorithm is Algorithm.COLLECT for column in plan.what.aggregation.aggregates.values())
    return isinstance(plan.what, DynamicWindowNode)


class _OperatorPartition:
    """Reads one partition of an operator's table for queries.

    The store is ordered by the bytes of its keys, which matches the key order only for strings. Range queries on other
    keys scan all rows.
    """

    def __init__(self, task: OperatorTask, table: QueriedTable) -> None:
        self.partition = task.partition
        self._task = task
        self._table = table

    def windows(self) -> list[int]:
        return operator.windows() if isinstance(operator := self._task.operator, QueryableOperator) else []

    def closed_before(self) -> int | None:
        return operator.closed_before() if isinstance(operator := self._task.operator, QueryableOperator) else None

    def pages(self, query: RowQuery, window: int) -> Iterator[list[Row]]:
        """Yield pages of the rows that match the query's key or key range."""
        table = self._table
        if query.key:
            if _has_ranges_per_key(self._task.plan):
                self._task.store.view.prepare_ranges()
            with self._task.store.view.lock:  # read all entries of a row from the same commit
                matches = self._of_key(table.record_key(query.key), query, window)
            yield matches
            return
        if table.keys == [FieldType.STR] and not table.has_nulls and query.compare != "numbers":
            start, stop = (key_of(bound) if bound else None for bound in (query.start, query.stop))
            rows = self._between(start or b"", stop, query, window)
            rows = rows if query.by else islice(rows, query.first)
        else:
            rows = _in_range(table, query, self._between(b"", None, query, window))
        while page := list(islice(rows, _PAGE_ROWS)):
            yield page

    def _of_key(self, key: bytes, _query: RowQuery, window: int) -> list[Row]:
        row = cast(QueryableOperator, self._task.operator).get(key, window)
        return [] if row is None else [self._as_row(key, row)]

    def _between(self, start: bytes, stop: bytes | None, _query: RowQuery, window: int) -> Iterator[Row]:
        rows = cast(QueryableOperator, self._task.operator).rows(window, start, stop)
        return (self._as_row(key, row) for key, row in rows)

    def _as_row(self, key: bytes, row: Any) -> Row:
        """Convert a stored key and value to a dict for a query response."""
        what = self._task.plan.what
        table = self._table
        if isinstance(what, StoredAggregationNode) and what.aggregation.reduces:
            plain = plain_key(key) if table.has_nulls else key
            group: Any = None if plain is None else key_decoder(table.keys)(plain)
            columns = zip(table.key_columns, group if len(table.keys) > 1 else [group], strict=True)
            return {**dict(columns), "value": msgspec.json.decode(to_json(row))}
        return _queried_row(table, self._task.plan.step.value, key, row)


def _queried_row(table: QueriedTable, value: ValueType, key: bytes, row: Any) -> Row:
    """Convert a record key and a row of the type `value` to a dict for a query response."""
    fields = value.as_dict(row) if (form := row_format(value.type)) is None else form.queried(row)
    return fields if table.key_columns else {KEY_COLUMN: key.decode(errors="replace"), **fields}


def _in_range(table: QueriedTable, query: RowQuery, rows: Iterator[Row]) -> Iterator[Row]:
    """Return the rows whose keys are within the query's bounds."""
    low, high = (table.key_order(bound, query.compare) for bound in (query.start, query.stop))
    if not low and not high:
        return rows
    keyed = ((table.key_in(row, query.compare), row) for row in rows)
    return (row for key, row in keyed if low <= key and (not high or key < high))


class _DirectPartition:
    """Reads one partition of a direct view for queries. A range query scans all rows."""

    def __init__(self, view: DirectView, groups: TablePartition | OperatorTask, table: QueriedTable) -> None:
        self.partition = groups.partition
        self._groups = groups
        self._rows = DirectRows(view, groups)
        self._value = view.step.value
        self._table = table

    def windows(self) -> list[int]:
        return []

    def closed_before(self) -> int | None:
        return None

    def pages(self, query: RowQuery, window: int) -> Iterator[list[Row]]:  # noqa: ARG002
        """Yield pages of the rows that match the query's key or key range."""
        table = self._table
        if query.key:
            if isinstance(self._groups, OperatorTask) and _has_ranges_per_key(self._groups.plan):
                self._groups.store.view.prepare_ranges()
            key = table.record_key(query.key)
            if (row := self._rows.get(key)) is not None:
                yield [_queried_row(table, self._value, key, row)]
            return
        rows = _in_range(table, query, (_queried_row(table, self._value, *pair) for pair in self._rows.rows()))
        while page := list(islice(rows, _PAGE_ROWS)):
            yield page


class _ProcessorPartition(_OperatorPartition):
    def __init__(self, task: OperatorTask, table: QueriedTable) -> None:
        """Prepare to query the committed per-key states in one partition of a user's processor."""
        super().__init__(task, table)
        self._states = cast(ProcessOperator, task.operator).states.reading(_committed(task))
        self._decode_key = key_decoder(table.keys)

    def _of_key(self, key: bytes, _query: RowQuery, _window: int) -> list[Row]:
        state = self._states.get(key)
        return [] if state is None else [self._as_row(key, state)]

    def _between(self, start: bytes, stop: bytes | None, _query: RowQuery, _window: int) -> Iterator[Row]:
        return (self._as_row(key, state) for key, state in self._states.items(start, stop))

    def _as_row(self, key: bytes, row: Any) -> Row:
        return {KEY_COLUMN: self._decode_key(key), "state": row}


class _DynamicWindowPartition(_OperatorPartition):
    """Reads sessions or sliding windows for queries, using a copy of the operator that sees only committed state."""

    def __init__(self, task: OperatorTask, table: QueriedTable) -> None:
        """Prepare to query sessions or sliding windows, using a copy of the operator on the committed state."""
        super().__init__(task, table)
        context = copy(task)
        context.store = _committed(task)
        self._reader = cast(DynamicWindows, create_operator(task.plan.what, context))

    def _of_key(self, key: bytes, query: RowQuery, _window: int) -> list[Row]:
        """Return a key's sessions or sliding windows that are in the query's time range."""
        with self._task.store.view.lock:
            frame = self._reader.windows(key) if query.since is None else self._reader.windows(key, query.since)
        kinds = list(self._table.columns.items())
        rows = frame.sort(WINDOW_START).to_dicts()
        selected = (row for row in rows if query.selects(row[WINDOW_START], self._reader.last_time(row[WINDOW_END])))
        return [_readable(row, kinds) for row in selected]

    def _between(self, start: bytes, stop: bytes | None, query: RowQuery, window: int) -> Iterator[Row]:
        return (row for key in self._reader.keys(start, stop) for row in self._of_key(key, query, window))


def _committed(task: OperatorTask) -> KeyedStore:
    return cast(KeyedStore, task.store.view)  # queries call only `get` and `range`
