"""Interactive queries: the tables of a running program, from Python or over HTTP.

A view covers this process's partitions as of the last commit. Over HTTP, any process serves the whole table by querying
the others. Frames are immutable, so queries need no lock.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import date, datetime
from decimal import Decimal
from itertools import islice
from typing import Annotated, Any

import msgspec

from moldau.core.base.prometheus import Gauges, Sample
from moldau.core.protocol.partitioner import partition_of
from moldau.security.acl import AclOperation
from moldau.streams.columnar.model_hooks import write_external
from moldau.streams.columnar.serde import key_of, named_floats, stored_row
from moldau.streams.dsl.schema import FieldType
from moldau.streams.dsl.topology import REDUCED
from moldau.streams.engine.engine import StreamEngine
from moldau.streams.engine.table_partition import TablePartition
from moldau.streams.runtime.operator_tables import OperatorTable, operator_tables, queried_tables
from moldau.streams.runtime.peers import QueryPeers, QueryResponse, local_query_path
from moldau.worker.access import any_user, anyone, metrics_route, require_group, require_topics
from moldau.worker.rest import RestError, RestRequest, RestRoute, route

MAX_ROWS = 10_000
_NEVER = 1 << 62  # after every window
_Milliseconds = Annotated[int, msgspec.Meta(ge=-(1 << 62), le=1 << 62)]

Row = dict[str, Any]


class TableView:
    """One table. `engine` returns the running engine, or None."""

    def __init__(self, engine: Callable[[], StreamEngine | None], name: str) -> None:
        self._engine = engine
        self._name = name

    def windows(self) -> list[int]:
        """The start times of the queryable windows, in ms."""
        starts = [table.queried.starts() for table in self._tables()]
        starts += [table.operator.windows() for table in self._operators()]
        return sorted({window for each in starts for window in each})

    def closed(self) -> int | None:
        """The start of the last closed window, or None."""
        before = self.closed_before()
        return next((window for window in reversed(self.windows()) if window < before), None)

    def closed_before(self) -> int:
        """The results of windows that begin earlier are final."""
        times = [table.queried_before for table in self._tables() if not table.is_idle]
        times += [time for table in self._operators() if (time := table.operator.closed_before()) is not None]
        return min(times, default=_NEVER)

    def partitions(self) -> list[int]:
        """The partitions assigned to this process."""
        return sorted([*(table.partition for table in self._tables()), *(each.partition for each in self._operators())])

    def get(self, *group: Any, window: int | None = None) -> Row | None:
        """The row of a group, or None. `window` is a window's start; by default the latest window."""
        start = self._latest() if window is None else window
        for table in self._tables():
            if (found := table.queried.find(start, group)).height:
                return _readable(table.aggregator.finish(found).row(0, named=True), table)
        return next((row for each in self._operators() if (row := each.get(group, start)) is not None), None)

    def rows(self, window: int | None = None, *, by: str = "", first: int = 100, ascending: bool = False) -> list[Row]:
        """The `first` rows of a window, or of a table without windows, in descending order of column `by`.

        Nulls come last, also with `ascending`. Raises ValueError for an unknown column.
        """
        start = self._latest() if window is None else window
        found: list[Row] = []
        for rows in self._candidates(start, by, first, ascending):
            found += rows
            if by and found:
                if by not in found[0]:
                    raise ValueError(f"{self._name} has no column {by!r}; it has {', '.join(found[0])}")
                _sort(found, by, ascending)
            del found[first:]
        return found

    def _candidates(self, start: int, by: str, first: int, ascending: bool) -> Iterator[list[Row]]:
        for each in self._operators():
            rows = each.rows(start) if by else islice(each.rows(start), first)
            while page := list(islice(rows, MAX_ROWS)):
                yield page
        for table in self._tables():
            for parts in table.queried.slices(start) if by else [table.queried.between(start, (), (), first)]:
                frame = table.aggregator.finish(parts)
                # A table may have millions of rows: convert only the first.
                if by in frame.columns and not frame[by].dtype.is_object():
                    frame = frame.sort(by, descending=not ascending, nulls_last=True, maintain_order=True).head(first)
                yield [_readable(row, table) for row in frame.to_dicts()]

    def _operators(self) -> list[OperatorTable]:
        return operator_tables(self._engine(), self._name)

    def _latest(self) -> int:
        return max(self.windows(), default=0)

    def _tables(self) -> Iterator[TablePartition]:
        engine = self._engine()
        if engine is not None:
            yield from [table for (name, _), table in list(engine.tables.items()) if name == self._name]


def _readable(row: Row, table: TablePartition) -> Row:
    for name, kind in zip(table.aggregator.columns, table.aggregator.kinds, strict=True):
        if kind.family == "decimal" and name in row:
            (row[name],) = kind.from_cells([row[name]])
    if REDUCED in row:
        row["value"] = msgspec.json.decode(row.pop(REDUCED))
    return row


def http_routes(
    engine: Callable[[], StreamEngine | None], metrics: Gauges, peers: QueryPeers | None = None
) -> list[RestRoute]:
    """`/`, `/tables/NAME`, `/tables/NAME/KEY`, `/metrics`, `/health`, and `/shares/NAME` for the other processes."""

    def running() -> StreamEngine:
        found = engine()
        if found is None:
            raise RestError(503, "the program is not running yet")
        return found

    def status(request: RestRequest) -> Any:
        plan = running().plan
        require_group(request, plan.app)
        return {"app": plan.app, "tables": list(queried_tables(plan)), "dropped": dict(running().dropped)}

    def health(_request: RestRequest) -> Any:
        running()
        return {"status": "healthy"}

    def query(request: RestRequest) -> TableQuery:
        name, tables = request.path["name"], queried_tables(running().plan)
        if name not in tables:
            changelogs = request.caller.allowed_topics(AclOperation.READ, [each.changelog for each in tables.values()])
            readable = [each for each in tables if tables[each].changelog in changelogs]
            raise RestError(404, f"unknown table {name}; tables: {', '.join(readable) or 'none'}")
        return TableQuery(running(), name, peers)

    def asked(request: RestRequest) -> TableQuery:
        found = query(request)
        require_topics(request, AclOperation.READ, [found.changelog])
        return found

    def share(request: RestRequest) -> QueryResponse:
        if peers is None:
            return asked(request).share(request.query)
        peers.require_peer(request)
        return query(request).share(request.query)

    def table(request: RestRequest) -> Any:
        first = _first(request.query.get("first", "100"))
        order = request.query.get("order", "desc")
        if order not in ("asc", "desc"):
            raise RestError(400, f"order must be asc or desc, not {order!r}")
        return asked(request).rows(request.query.get("window", ""), request.query.get("by", ""), first, order == "asc")

    def row(request: RestRequest) -> Any:
        return asked(request).row(request.query.get("window", ""), request.path["key"])

    return [
        route("GET", "/", status, any_user),
        route("GET", "/tables/{name}", table, any_user),
        route("GET", "/tables/{name}/{key}", row, any_user),
        route("GET", "/shares/{name}", share, anyone),
        route("GET", "/health", health, anyone),
        metrics_route(metrics),
    ]


class TableQuery:
    """A query of a whole table, across all processes."""

    def __init__(self, engine: StreamEngine, name: str, peers: QueryPeers | None) -> None:
        self._view = TableView(lambda: engine, name)
        self._plan = queried_tables(engine.plan)[name]
        self.changelog = self._plan.changelog
        self._topic = self._plan.topic
        self._partitions = engine.partitions[self._topic]
        self._peers = peers

    def rows(self, window: str, by: str, first: int, ascending: bool = False) -> Any:
        """The first rows of all processes together."""
        start = self._window(window)
        shares = self._shares(
            {"window": str(start), "by": by, "first": str(first), "order": "asc" if ascending else "desc"}
        )
        found = [row for share in shares for row in share.rows]
        if by:
            _sort(found, by, ascending)
        windows = sorted({each for share in shares for each in share.windows})
        return {"window_start": start if windows else None, "windows": windows, "rows": named_floats(found[:first])}

    def row(self, window: str, key: str) -> Row:
        group = _key(key, self._plan.keys)
        start = self._window(window)
        for share in self._shares({"window": str(start), "key": key}, self._partition(group)):
            if share.rows:
                return dict(named_floats(share.rows[0]))
        raise RestError(404, f"{self._plan.name} has no row {key}{f' in window {start}' if start else ''}")

    def share(self, query: Mapping[str, str]) -> QueryResponse:
        """This process's part of the response to a query from `rows` or `row`."""
        view, window, first = self._view, _start(query.get("window", "0")), _first(query.get("first", "0"))
        if "key" in query:
            row = view.get(*_key(query["key"], self._plan.keys), window=window)
            found = [] if row is None else [row]
        else:
            try:
                found = view.rows(window, by=query.get("by", ""), first=first, ascending=query.get("order") == "asc")
            except ValueError as error:
                raise RestError(400, str(error)) from None
        own = self._peers.own() if self._peers is not None else ""
        return QueryResponse(own, view.partitions(), view.windows(), view.closed_before(), list(map(_plain, found)))

    def _window(self, text: str) -> int:
        """Resolve `latest` (the default), `closed` or a time in ms to a window's start."""
        if text not in ("", "latest", "closed"):
            return _start(text)
        if not self._plan.has_windows and text != "closed":
            return 0
        shares = self._shares({})
        windows = {window for share in shares for window in share.windows}
        if text != "closed":
            return max(windows, default=0)
        before = min(share.closed_before for share in shares)
        closed = max((window for window in windows if window < before), default=None)
        if closed is None:
            raise RestError(404, "no window has closed yet")
        return closed

    def _partition(self, group: Sequence[Any]) -> int | None:
        """The partition of a group, or None if it cannot be computed from the key."""
        is_exact = all(isinstance(each, str | int) for each in group)  # other values may be written in several ways
        key = key_of(group) if self._plan.is_by_key and is_exact else b""
        return partition_of(key, self._partitions) if key else None

    def _shares(self, asked: Mapping[str, str], partition: int | None = None) -> list[QueryResponse]:
        """The responses of the owners of one partition, or of all. Fails with 503 unless each has exactly one owner."""
        wanted = set(range(self._partitions)) if partition is None else {partition}
        shares = [self.share(asked)]
        missing = wanted.difference(shares[0].partitions)
        if missing and self._peers is not None:
            shares += self._peers.shares(self._topic, missing, local_query_path(self._plan.name, asked))
        found = sorted(each for share in shares for each in share.partitions if each in wanted)
        if found != sorted(wanted):
            moving = sorted(each for each in wanted if found.count(each) != 1)
            name = self._plan.name
            raise RestError(503, f"partitions {moving} of {name} are being rebalanced; retry in a moment")
        return sorted(shares, key=lambda share: share.partitions)


def stream_metrics(engine: Callable[[], StreamEngine | None], program: str) -> Gauges:
    metrics = Gauges()

    def fed() -> Iterator[Sample]:
        found = engine()
        for topic, number in ({} if found is None else dict(found.fed)).items():
            yield Sample({"program": program, "topic": topic}, number)

    def dropped() -> Iterator[Sample]:
        found = engine()
        for reason, number in ({} if found is None else dict(found.dropped)).items():
            yield Sample({"program": program, "reason": reason}, number)

    metrics.add("moldau_streams_records", "Records that were processed since the process began.", fed)
    metrics.add("moldau_streams_dropped_records", "Records that were not processed since the process began.", dropped)
    return metrics


def _plain(row: Row) -> Row:
    """With the records in it, such as those of `top`, as dicts."""
    return msgspec.to_builtins(row, builtin_types=(bytes, datetime, date, Decimal), enc_hook=write_external)  # type: ignore[no-any-return]


def _sort(rows: list[Row], by: str, ascending: bool) -> None:
    try:
        rows.sort(key=lambda row: ((row.get(by) is None) == ascending, row.get(by)), reverse=not ascending)
    except TypeError:
        raise ValueError(f"the values of column {by!r} have no order") from None


def _start(text: str) -> int:
    try:
        return msgspec.json.decode(text, type=_Milliseconds)
    except msgspec.DecodeError:
        raise RestError(400, f"window must be latest, closed or a time in ms, not {text!r}") from None


def _first(text: str) -> int:
    if not text.isdecimal() or int(text) > MAX_ROWS:
        raise RestError(400, f"first must be a number up to {MAX_ROWS}, not {text!r}")
    return int(text)


def _key(text: str, kinds: Sequence[FieldType]) -> tuple[Any, ...]:
    """Parse a key in its record format: a string unchanged, anything else as JSON."""
    if list(kinds) == [FieldType.STR]:
        return (text,)
    if len(kinds) == 1 and kinds[0].stored in (str, datetime, date, Decimal):
        text = msgspec.json.encode(text).decode()
    try:
        found: tuple[Any, ...] = msgspec.json.decode(text if len(kinds) > 1 else f"[{text}]", type=stored_row(kinds))
    except (msgspec.DecodeError, RecursionError) as error:
        raise RestError(
            400, f"{text!r} is not a valid key: write it as JSON, and several fields as an array ({error})"
        ) from None
    return found
