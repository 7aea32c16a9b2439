"""A running program serves its tables over HTTP, as of the last commit.

`moldau streams run` listens on `--http`: by default 127.0.0.1:8084, or a free port if that one is taken.

| Path | Response | Permission with `--login` |
|---|---|---|
| `/tables/NAME` | rows | `read` on topic `APP-NAME-changelog` |
| `/tables/NAME/KEY` | one row; a key with several fields is a JSON array | the same |
| `/` | the tables and the dropped records | `describe` on group `APP` |
| `/status` | what the console shows | the same |
| `/health` | 200 once the program runs | none |

`/metrics` has the counters for Prometheus. Any process serves a whole table by querying the others. During a rebalance,
or if a process is unreachable, the response is 503 with the reason.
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
from moldau.streams.metrics import DROPPED_RECORDS, RECORDS, WATERMARK
from moldau.streams.runtime.queries.peers import QueryPeers, QueryResponse
from moldau.streams.runtime.queries.queried_tables import NUMBER, Row, Windowing, queried_tables
from moldau.streams.runtime.queries.query_parameters import parse_query
from moldau.streams.runtime.queries.table_views import WholeTableView
from moldau.worker.access import any_user, anyone, metrics_route, require_group, require_topics
from moldau.worker.rest import RestError, RestRequest, RestRoute, route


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
    """The responses to the queries of one table. Methods raise RestError."""

    def __init__(self, engine: StreamEngine, name: str, peers: QueryPeers | None) -> None:
        self._view = WholeTableView(lambda: engine, name, lambda: peers)
        self._table = queried_tables(engine.plan)[name]
        self.changelog = self._table.changelog

    def rows(self, given: Mapping[str, str]) -> Any:
        """The first rows of all processes together."""
        with _as_http_errors():
            query = self._view.resolved(self._table, parse_query(self._with_time(given), self._table))
            shares = self._view.shares(query)
            rows = named_floats(self._table.returned(query, self._view.merged(query, shares)))
        windows = self._table.kept_windows(each for share in shares for each in share.windows)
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
            found = self._view.get(*query.key, window=start)
        if found is None:
            raise RestError(404, f"{self._table.name} has no row {key}{f' in window {start}' if start else ''}")
        return dict(named_floats(found))

    def share(self, given: Mapping[str, str]) -> QueryResponse:
        """This process's part of the response to another process's query."""
        with _as_http_errors():
            return self._view.share(parse_query(given, self._table))

    def _with_time(self, given: Mapping[str, str]) -> dict[str, str]:
        """With a time in place of `window=closed`, and without `window=latest`, which is the default."""
        found = dict(given)
        window = found.pop("window", "")
        if window == "closed":
            if self._table.windowing is Windowing.DYNAMIC:
                raise RestError(400, f"each key of {self._table.name} has its own windows: use since and until")
            if (closed := self._view.closed()) is None:
                raise RestError(404, "no window has closed yet")
            window = str(closed)
        return found if window in ("", "latest") else {**found, "window": window}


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
    """`others`: the reports of the child processes. `watermarks`: in ms, by stage."""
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

    def times() -> Iterator[Sample]:
        return (Sample({"program": program, "stage": stage}, time / 1000) for stage, time in watermarks().items())

    metrics.add(RECORDS, fed)
    metrics.add(DROPPED_RECORDS, dropped)
    metrics.add(WATERMARK, times)
    return metrics
