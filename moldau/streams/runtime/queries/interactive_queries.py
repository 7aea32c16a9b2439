"""Serves a running program's tables and metrics over HTTP, as of the last commit.

Each process holds some partitions of a table, called its *share*. Any process can serve the whole table, by asking the
other processes for their shares. A query waits briefly for a partition whose owner is changing or unreachable, and then
fails with 503. If logins are required, querying a table needs the right `read` on its changelog topic.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from moldau.client.pipeline.reports import ProgramReport
from moldau.core.base.prometheus import Gauges, Sample
from moldau.security.acl import AclOperation
from moldau.streams.columnar.serde import named_floats
from moldau.streams.engine.engine import StreamEngine
from moldau.streams.errors import TableUnavailable
from moldau.streams.metrics import DROPPED_RECORDS, RECORDS, ROUNDED_VALUES, WATERMARK
from moldau.streams.runtime.queries.peers import QueryPeers, QueryResponse
from moldau.streams.runtime.queries.queried_tables import NUMBER, Row, Windowing, queried_tables
from moldau.streams.runtime.queries.query_parameters import parse_query
from moldau.streams.runtime.queries.table_views import WholeTableView
from moldau.worker.access import any_user, anyone, metrics_route, require_group, require_topics
from moldau.worker.rest import RestError, RestRequest, RestRoute, route


def http_routes(
    engine: Callable[[], StreamEngine | None], metrics: Gauges, peers: QueryPeers | None = None
) -> list[RestRoute]:
    """Return the HTTP routes for a program's overview, tables, metrics and health.

    The program's other processes use `/shares/NAME` to get this process's part of a table.
    """

    def running() -> StreamEngine:
        current = engine()
        if current is None:
            raise RestError(503, "the program is not running yet")
        return current

    def status(request: RestRequest) -> Any:
        plan = running().plan
        require_group(request, plan.app)
        return {"app": plan.app, "tables": list(queried_tables(plan)), "dropped": dict(running().dropped)}

    def health(_request: RestRequest) -> Any:
        running()
        return {"status": "healthy"}

    def query(request: RestRequest) -> TableQuery:
        name = request.path["name"]
        tables = queried_tables(running().plan)
        if name not in tables:
            changelogs = request.caller.allowed_topics(
                AclOperation.READ, [known.changelog for known in tables.values()]
            )
            readable = [known for known in tables if tables[known].changelog in changelogs]
            raise RestError(404, f"unknown table {name}; tables: {', '.join(readable) or 'none'}")
        return TableQuery(running, name, peers)

    def asked(request: RestRequest) -> TableQuery:
        table_query = query(request)
        require_topics(request, AclOperation.READ, [table_query.changelog])
        return table_query

    def share(request: RestRequest) -> QueryResponse:
        """Answer a table query forwarded by another process.

        The response has only this process's part of the result.
        """
        if peers is None:
            return asked(request).share(request.query)
        peers.require_peer(request)
        return query(request).share(request.query)

    def table(request: RestRequest) -> Any:
        return asked(request).rows(request.query)

    def row(request: RestRequest) -> Any:
        if "since" in request.query or "until" in request.query:
            return asked(request).rows({**request.query, "key": request.path["key"]})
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
    """Builds the HTTP responses to the queries of one table. Its methods raise RestError.

    `engine` returns the current engine, which a new session may replace while a query waits.
    """

    def __init__(self, engine: Callable[[], StreamEngine], name: str, peers: QueryPeers | None) -> None:
        self._view = WholeTableView(engine, name, lambda: peers)
        self._table = queried_tables(engine().plan)[name]
        self.changelog = self._table.changelog

    def rows(self, given: Mapping[str, str]) -> Any:
        """Return the response to a table query with these URL parameters, merged from all processes."""
        with _as_http_errors():
            query = self._view.resolved(self._table, parse_query(self._with_time(given), self._table))
            shares = self._view.shares(query)
            rows = named_floats(self._table.returned(query, self._view.merged(query, shares)))
        windows = self._table.kept_windows(window for share in shares for window in share.windows)
        start = (query.window or 0) if windows and not query.has_times else None
        response: dict[str, Any] = {"window_start": start, "windows": windows, "rows": rows}
        bounds = (*query.start, *query.stop) if self._table.has_record_keys and not query.compare else ()
        if any(NUMBER.fullmatch(bound) or bound.startswith("[") for bound in bounds):
            response["warning"] = "keys were compared as text, so 10 is before 9; add compare=numbers or compare=text"
        return response

    def row(self, window: str, key: str) -> Row:
        with _as_http_errors():
            query = parse_query(self._with_time({"window": window, "key": key}), self._table)
            start = self._view.resolved(self._table, query).window
            row = self._view.get(*query.key, window=start)
        if row is None:
            raise RestError(404, f"{self._table.name} has no row {key}{f' in window {start}' if start else ''}")
        return dict(named_floats(row))

    def share(self, given: Mapping[str, str]) -> QueryResponse:
        """Answer a query forwarded by another process. The response has only this process's part of the result."""
        with _as_http_errors():
            return self._view.share(parse_query(given, self._table))

    def _with_time(self, given: Mapping[str, str]) -> dict[str, str]:
        """Return the URL parameters with `window=closed` replaced by that window's start time.

        `window=latest` is removed, because it is the default.
        """
        parameters = dict(given)
        window = parameters.pop("window", "")
        if window == "closed":
            if self._table.windowing is Windowing.DYNAMIC:
                raise RestError(400, f"each key of {self._table.name} has its own windows: use since and until")
            if (closed := self._view.closed()) is None:
                raise RestError(404, "no window has closed yet")
            window = str(closed)
        return parameters if window in ("", "latest") else {**parameters, "window": window}


@contextmanager
def _as_http_errors() -> Iterator[None]:
    try:
        yield
    except TableUnavailable as error:
        raise RestError(503, str(error)) from None
    except ValueError as error:
        raise RestError(400, str(error)) from None


def stream_metrics(
    engine: Callable[[], StreamEngine | None],
    program: str,
    others: Callable[[], Sequence[ProgramReport]] = tuple,
    watermarks: Callable[[], Mapping[str, int]] = dict,
) -> Gauges:
    """Create a program's metrics: records read, records dropped, values rounded, and watermarks.

    `others` returns the reports of the child processes. `watermarks` returns milliseconds by stage.
    """
    metrics = Gauges()

    def totals(label: str, own: Mapping[str, int], theirs: Iterable[Mapping[str, int]]) -> Iterator[Sample]:
        total = Counter(own)
        for counts in theirs:
            total.update(counts)
        return (Sample({"program": program, label: name}, number) for name, number in total.items())

    def fed() -> Iterator[Sample]:
        running = engine()
        return totals("topic", dict(running.fed) if running else {}, (report.records_in for report in others()))

    def dropped() -> Iterator[Sample]:
        running = engine()
        return totals("reason", dict(running.dropped) if running else {}, (report.dropped for report in others()))

    def rounded() -> Iterator[Sample]:
        running = engine()
        own = running.plan.rounding.count if running else 0
        yield Sample({"program": program}, own + sum(report.rounded_values for report in others()))

    def times() -> Iterator[Sample]:
        return (Sample({"program": program, "stage": stage}, time / 1000) for stage, time in watermarks().items())

    metrics.add(RECORDS, fed)
    metrics.add(DROPPED_RECORDS, dropped)
    metrics.add(ROUNDED_VALUES, rounded)
    metrics.add(WATERMARK, times)
    return metrics
