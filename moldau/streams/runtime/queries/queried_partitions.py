"""Reads the partitions of a table for queries, as of the last commit.

Queries also read state that has spilled to disk. A query by key uses an index. A query that sorts with `by` reads all
rows of the window. A range query scans all rows, except in two cases: if the key is a single string, and if the table
is a plain aggregation (with fixed windows or without windows).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any, Protocol, cast

import msgspec
import polars as pl

from moldau.streams.aggregation.partial.partial_aggregates import ignore_failure
from moldau.streams.aggregation.partial.table_partition import TablePartition
from moldau.streams.columnar.keys import plain_key
from moldau.streams.columnar.row_formats import row_format
from moldau.streams.columnar.serde import key_of, to_json
from moldau.streams.dsl.direct_views import DirectView
from moldau.streams.dsl.topology import REDUCED, WINDOW_END, WINDOW_START
from moldau.streams.dsl.values.schema import FieldType, ValueType
from moldau.streams.dsl.windowing import aggregation_of
from moldau.streams.engine.engine import StreamEngine
from moldau.streams.engine.operator_task import OperatorTask
from moldau.streams.execution.table_queries import KeyWindows, QueryableOperator, QueryableStates, QueryableWindows
from moldau.streams.operators.processor_context import key_decoder
from moldau.streams.runtime.queries.direct_rows import DirectRows
from moldau.streams.runtime.queries.queried_tables import KEY_COLUMN, QueriedTable, Row, RowQuery

_PAGE_ROWS = 10_000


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
        if name != table.name:
            continue
        if isinstance(task.state, QueryableWindows):
            readers.append(_DynamicWindowPartition(task, table, task.state.reader()))
        elif isinstance(task.state, QueryableStates):
            readers.append(_ProcessorPartition(task, table, task.state))
        else:
            readers.append(_OperatorPartition(task, table))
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


def _scans_for_key(task: OperatorTask) -> bool:
    """Return whether a partition stores several entries per key, so that a lookup needs a range scan."""
    state = task.state
    return state.scans_for_key if isinstance(state, QueryableOperator) else isinstance(state, QueryableWindows)


class _OperatorPartition:
    """Reads one partition of an operator's table for queries.

    The store is ordered by the bytes of its keys, which matches the key order only for strings. Range queries on other
    keys scan all rows.
    """

    def __init__(self, task: OperatorTask, table: QueriedTable) -> None:
        self.partition = task.partition
        self._task = task
        self._scans_for_key = _scans_for_key(task)
        self._table = table

    def windows(self) -> list[int]:
        return operator.windows() if isinstance(operator := self._task.state, QueryableOperator) else []

    def closed_before(self) -> int | None:
        return operator.closed_before() if isinstance(operator := self._task.state, QueryableOperator) else None

    def pages(self, query: RowQuery, window: int) -> Iterator[list[Row]]:
        """Yield pages of the rows that match the query's key or key range."""
        table = self._table
        if query.key:
            if self._scans_for_key:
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
        row = cast(QueryableOperator, self._task.state).get(key, window)
        return [] if row is None else [self._as_row(key, row)]

    def _between(self, start: bytes, stop: bytes | None, _query: RowQuery, window: int) -> Iterator[Row]:
        rows = cast(QueryableOperator, self._task.state).rows(window, start, stop)
        return (self._as_row(key, row) for key, row in rows)

    def _as_row(self, key: bytes, row: Any) -> Row:
        """Convert a stored key and value to a dict for a query response."""
        aggregation = aggregation_of(self._task.plan.step)
        table = self._table
        if aggregation is not None and aggregation.reduces:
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
            if isinstance(self._groups, OperatorTask) and _scans_for_key(self._groups):
                self._groups.store.view.prepare_ranges()
            key = table.record_key(query.key)
            if (row := self._rows.get(key)) is not None:
                yield [_queried_row(table, self._value, key, row)]
            return
        rows = _in_range(table, query, (_queried_row(table, self._value, *pair) for pair in self._rows.rows()))
        while page := list(islice(rows, _PAGE_ROWS)):
            yield page


class _ProcessorPartition(_OperatorPartition):
    def __init__(self, task: OperatorTask, table: QueriedTable, states: QueryableStates) -> None:
        """Prepare to query the committed per-key states in one partition of a user's processor."""
        super().__init__(task, table)
        self._states = states
        self._decode_key = key_decoder(table.keys)

    def _of_key(self, key: bytes, _query: RowQuery, _window: int) -> list[Row]:
        state = self._states.state_of(key)
        return [] if state is None else [self._as_row(key, state)]

    def _between(self, start: bytes, stop: bytes | None, _query: RowQuery, _window: int) -> Iterator[Row]:
        return (self._as_row(key, state) for key, state in self._states.states_between(start, stop))

    def _as_row(self, key: bytes, row: Any) -> Row:
        return {KEY_COLUMN: self._decode_key(key), "state": row}


class _DynamicWindowPartition(_OperatorPartition):
    """Reads sessions or sliding windows for queries."""

    def __init__(self, task: OperatorTask, table: QueriedTable, reader: KeyWindows) -> None:
        super().__init__(task, table)
        self._reader = reader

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
