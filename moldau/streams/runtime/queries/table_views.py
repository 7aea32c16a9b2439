"""Implements table queries from Python, on this process's partitions or across all processes."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import date, datetime
from decimal import Decimal
from functools import partial
from threading import BoundedSemaphore
from typing import Any

import msgspec

from moldau.core.protocol.partitioner import partition_of
from moldau.streams.columnar.model_hooks import write_external
from moldau.streams.dsl.topology import WINDOW_END, WINDOW_START
from moldau.streams.engine.engine import StreamEngine
from moldau.streams.errors import TableUnavailable
from moldau.streams.runtime.queries.peers import QueryPeers, QueryResponse, local_query_path
from moldau.streams.runtime.queries.queried_partitions import QueriedPartition, queried_partitions
from moldau.streams.runtime.queries.queried_tables import (
    QueriedTable,
    Row,
    RowQuery,
    Windowing,
    comparable,
    queried_tables,
    typed,
)
from moldau.streams.runtime.queries.query_parameters import MAX_ROWS, parameters_of
from moldau.worker.rest import REQUESTS_MAX, RestError

_NEVER = 1 << 62  # a time later than every window
# Limits the queries that read rows at the same time, and so their memory. The listener admits more, which may wait.
_READING = BoundedSemaphore(REQUESTS_MAX)


class TableView:
    """Queries the rows of a table of a running program, as of its last commit.

    Do not create it directly: use `App.view`. A row is a dict of the table's columns, and times are epoch milliseconds.
    A view of this process's partitions is empty while the program is not running. A view of the whole table raises
    `TableUnavailable` if the program is not running, or if a partition has no owner that responds within
    `moldau.query.wait.ms`.
    """

    def __init__(self, engine: Callable[[], StreamEngine | None], name: str) -> None:
        self._engine = engine
        self._name = name

    def windows(self) -> list[int]:
        """Return the starts of the windows that can be queried, in ascending order.

        Sessions and sliding windows differ by key, and are not listed.
        """
        starts = (window for reader in self._partitions() for window in reader.windows())
        table = self._table()
        return [] if table is None else table.kept_windows(starts)

    def closed(self) -> int | None:
        """Return the start of the last closed window that can be queried, or None if there is none."""
        before = self.closed_before()
        return next((window for window in reversed(self.windows()) if window < before), None)

    def closed_before(self) -> int:
        """Return the closed windows' boundary: every window with an earlier start has closed."""
        times = (reader.closed_before() for reader in self._partitions())
        return min((time for time in times if time is not None), default=_NEVER)

    def partitions(self) -> list[int]:
        """Return the table's partitions that are assigned to this process."""
        return sorted(reader.partition for reader in self._partitions())

    def get(self, *group: Any, window: int | None = None) -> Row | None:
        """Return the row of one key, or None if there is none.

        Args:
            *group: The key, with one value for each field that the table is grouped by.
            window: The start of a window. The default is the table's latest window, or for sessions and sliding windows
                the key's latest.

        Raises:
            ValueError: The number of values does not match the table's key.
        """
        table = self._table()
        by = WINDOW_END if table is not None and table.windowing is Windowing.DYNAMIC else ""
        return next(iter(self._returned(RowQuery(self._key(group), window=window, by=by, first=1))), None)

    def history(self, *group: Any, since: int = 0, until: int | None = None, first: int = 100) -> list[Row]:
        """Return the rows of one key in a range of windows, oldest first.

        Sessions and sliding windows are selected if they overlap the range, and other windows if they start in it.

        Args:
            *group: The key, with one value for each field that the table is grouped by.
            since: The start of the range.
            until: The end of the range, which is excluded. By default, the range has no end.
            first: The maximum number of rows.

        Raises:
            ValueError: The table has no windows, or the number of values does not match its key.
        """
        return self._returned(RowQuery(self._key(group), since=since, until=until, first=first))

    def rows(
        self,
        window: int | None = None,
        *,
        by: str = "",
        first: int = 100,
        ascending: bool = False,
        start: Any = None,
        stop: Any = None,
        since: int | None = None,
        until: int | None = None,
    ) -> list[Row]:
        """Return the top rows by a column, or the rows of a range of keys.

        Args:
            window: The start of a window. The default is the latest fixed window, or all sessions or sliding windows.
            by: The column to sort by, with the highest value first and nulls last. By default, rows are sorted by key.
            first: The maximum number of rows. A view of the whole table allows at most 10,000.
            ascending: Whether `by` sorts the lowest value first.
            start: The lowest key to include. For a key with several fields, pass a tuple of its leading fields.
                If the table is read from a topic, a number as `start` or `stop` makes its keys compare as numbers.
            stop: The key at which to stop, which is excluded.
            since: The start of a range of windows, as for `history`. It cannot be combined with `window`.
            until: The end of that range, which is excluded.

        Raises:
            ValueError: The query does not fit the table, for example because it has no such column.

        Example:
            >>> app = App("shop")
            >>> orders = app.stream("orders", value=Order)
            >>> spent = orders.group_by("customer").aggregate("spent", cents=sum("cents"))
            >>> driver = TestDriver(app)
            >>> for order in Order("ann", 250), Order("bob", 900), Order("ann", 50):
            ...     driver.send("orders", order)
            >>> app.view("spent").rows(by="cents", first=1)
            [{'customer': 'bob', 'cents': 900}]
        """
        return self._returned(
            RowQuery(
                key=(),
                start=_bound(start),
                stop=_bound(stop),
                window=window,
                since=since,
                until=until,
                by=by,
                first=first,
                ascending=ascending,
            )
        )

    def select(self, query: RowQuery) -> list[Row]:
        """Return the rows that a query selects.

        For internal use.

        Args:
            query: The keys, windows, order and limit.
        """
        table = self._table()
        if table is None:
            return []
        query = self.resolved(table, query)
        rows = list[Row]()
        for partition in self._partitions():
            windows = [query.window or 0]
            if table.windowing is Windowing.FIXED and query.has_times:
                windows = [start for start in partition.windows() if query.selects(start, start)]
            for window in windows:
                for page in partition.pages(query, window):
                    rows = _first_rows(table, query, rows + page)
        return rows

    def resolved(self, table: QueriedTable, query: RowQuery) -> RowQuery:
        """Check a query and return it. If necessary, fill in the latest window.

        For internal use.

        Args:
            table: The table that is queried.
            query: The query to check.

        Returns:
            The query to run.

        Raises:
            ValueError: The query does not fit the table.
        """
        if query.has_times and table.windowing is Windowing.NONE:
            raise ValueError(f"{table.name} has no windows, so since and until do not apply")
        if query.has_times and query.window is not None:
            raise ValueError("give either window, or since and until")
        query = table.with_comparison(query)
        if max(len(query.start), len(query.stop)) > len(table.keys):
            raise ValueError(f"a bound has more fields than a key of {table.name}")
        if table.windowing is Windowing.FIXED and query.window is None and not query.has_times:
            return replace(query, window=max(self.windows(), default=0))
        if table.keep_ms is not None and query.first and (windows := self.windows()):
            if query.window is None:
                return replace(query, since=windows[0] if query.since is None else max(query.since, windows[0]))
            return query if query.window in windows else replace(query, first=0)
        return query

    def _returned(self, query: RowQuery) -> list[Row]:
        """Run a query, and remove any hidden key column from its rows."""
        rows = self.select(query)
        table = self._table()
        return rows if table is None else table.returned(query, rows)

    def _key(self, group: Sequence[Any]) -> Sequence[Any]:
        if (table := self._table()) is not None and len(group) != len(table.keys):
            raise ValueError(f"a key needs a value for each of {', '.join(table.key_columns) or 'its fields'}")
        return group

    def _table(self) -> QueriedTable | None:
        engine = self._engine()
        if engine is None:
            return None
        tables = queried_tables(engine.plan)
        if self._name not in tables:
            raise ValueError(f"{self._name} has no rows to query; the tables are {', '.join(tables) or 'none'}")
        return tables[self._name]

    def _partitions(self) -> list[QueriedPartition]:
        engine = self._engine()
        table = self._table()
        return [] if engine is None or table is None else queried_partitions(engine, table)


class WholeTableView(TableView):
    """Queries all partitions of a table, in whichever processes they are.

    Its methods raise TableUnavailable if a partition does not have exactly one owner that responds. They first wait
    briefly, because a rebalance may give the partition a new owner.
    """

    def __init__(
        self, engine: Callable[[], StreamEngine | None], name: str, peers: Callable[[], QueryPeers | None]
    ) -> None:
        """Create a view that queries all partitions of a table, including partitions in other processes."""
        super().__init__(engine, name)
        self._local = TableView(engine, name)
        self._peers = peers

    def windows(self) -> list[int]:
        shares = self.shares(RowQuery(window=0, first=0))
        return self._running()[1].kept_windows(window for share in shares for window in share.windows)

    def closed_before(self) -> int:
        return min(share.closed_before for share in self.shares(RowQuery(window=0, first=0)))

    def select(self, query: RowQuery) -> list[Row]:
        return self.merged(query, self.shares(query))

    def merged(self, query: RowQuery, shares: Sequence[QueryResponse]) -> list[Row]:
        """Merge the responses of several processes into the query's result rows."""
        table = self._running()[1]
        rows = (row for share in shares for row in share.rows)
        return _first_rows(table, query, [_with_types(row, table.columns) for row in rows])

    def share(self, query: RowQuery) -> QueryResponse:
        """Run a query on this process's partitions only, and return that part of the result."""
        view = self._local
        peers = self._peers()
        before = view.partitions()
        rows = list[Row]()
        if query.first:
            with _READING:
                rows = [_plain(row) for row in view.select(query)]
        # Skip the list of windows for a lookup by key, which does not need it.
        windows, closed_before = ([], 0) if query.key else (view.windows(), view.closed_before())
        if view.partitions() != before:
            raise TableUnavailable(f"partitions of {self._name} are being rebalanced; retry in a moment")
        return QueryResponse("" if peers is None else peers.own(), before, windows, closed_before, rows)

    def shares(self, query: RowQuery) -> list[QueryResponse]:
        """Run a query in each process that owns a relevant partition, and return their responses."""
        if not 0 <= query.first <= MAX_ROWS:
            raise ValueError(f"first must be a number up to {MAX_ROWS}, not {query.first}")
        peers = self._peers()
        deadline_s = time.monotonic() + (0 if peers is None else peers.wait_s)
        query = self.resolved(self._running()[1], query)
        while True:
            try:
                return self._current_shares(query)
            except TableUnavailable:
                if peers is None or not peers.await_rebalance(partial(self._has_owners, query), deadline_s):
                    raise

    def _has_owners(self, query: RowQuery) -> bool:
        """Return whether each partition of a query has an owner that responds.

        The check reads no rows, because repeated scans would slow down the restore that the query waits for.
        """
        try:
            self._current_shares(replace(query, first=0))
        except TableUnavailable:
            return False
        return True

    def _current_shares(self, query: RowQuery) -> list[QueryResponse]:
        """Run a resolved query once, in the processes that own its partitions now."""
        engine, table = self._running()
        peers = self._peers()
        count = engine.partitions[table.topic]
        # Compute the key's partition only if the key consists of strings and integers. Other types have several
        # encodings, which may hash to different partitions.
        is_exact = table.is_by_key and query.key and all(isinstance(part, str | int) for part in query.key)
        key = table.record_key(query.key) if is_exact else b""
        wanted = {partition_of(key, count)} if key else set(range(count))
        shares = [self.share(query)]
        if (missing := wanted.difference(shares[0].partitions)) and peers is not None:
            try:
                shares += peers.shares(table.topic, missing, local_query_path(table.name, parameters_of(query, table)))
            except RestError as error:
                raise (ValueError if error.status == 400 else TableUnavailable)(str(error)) from None
        served = sorted(number for share in shares for number in share.partitions if number in wanted)
        if served != sorted(wanted):
            moving = sorted(number for number in wanted if served.count(number) != 1)
            raise TableUnavailable(f"partitions {moving} of {table.name} are being rebalanced; retry in a moment")
        return sorted(shares, key=lambda share: share.partitions)

    def _running(self) -> tuple[StreamEngine, QueriedTable]:
        engine = self._engine()
        table = self._table()
        if engine is None or table is None:
            raise TableUnavailable("the program is not running in this process")
        return engine, table


def _first_rows(table: QueriedTable, query: RowQuery, rows: list[Row]) -> list[Row]:
    """Sort rows by the query's column, or else by key, and return as many as the query asks for."""
    by = query.by
    kind = table.columns.get(query.by)
    if not by:
        key_in = partial(table.key_in, compare=table.with_comparison(query).compare)
        with suppress(TypeError):  # leave the rows unsorted if their keys, such as structs, have no order
            rows = sorted(rows, key=lambda row: (key_in(row), row.get(WINDOW_START) if table.key_columns else 0))
        return rows[: query.first]
    if rows and by not in rows[0]:
        raise ValueError(f"{table.name} has no column {by!r}; it has {', '.join(rows[0])}")
    try:
        rows.sort(
            key=lambda row: ((row.get(by) is None) == query.ascending, comparable(row.get(by), kind)),
            reverse=not query.ascending,
        )
    except TypeError:
        raise ValueError(f"the values of column {by!r} cannot be sorted") from None
    return rows[: query.first]


def _with_types(row: Row, columns: Mapping[str, Any]) -> Row:
    return {name: typed(value, columns.get(name)) for name, value in row.items()}


def _plain(row: Row) -> Row:
    """Return a row with its nested records, such as the results of `top`, converted to dicts."""
    plain: Row = msgspec.to_builtins(row, builtin_types=(bytes, datetime, date, Decimal), enc_hook=write_external)
    return plain


def _bound(key: Any) -> tuple[Any, ...]:
    """Return the fields of a key that limits a range. The tuple is empty if there is no limit."""
    if key is None:
        return ()
    return key if isinstance(key, tuple) else (key,)
