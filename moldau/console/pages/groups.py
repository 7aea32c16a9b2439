"""The page that lists consumer groups and share groups with their lag and its trend."""

from __future__ import annotations

from typing import Any

from starlette.responses import Response

from moldau.client.groups.lag import GroupLag
from moldau.console.monitoring.cluster_monitor import ClusterMonitor, ClusterSnapshot, latest_snapshot, monitor_of
from moldau.console.page import ConsolePage, PageContext
from moldau.console.rendering.sparkline import polyline
from moldau.console.rendering.tables import paginate

PAGE = ConsolePage("/groups", "Consumer groups")
COLUMNS = ("name", "state", "members", "records", "seconds")
TREND_S = 3600.0


def group_row(watch: ClusterMonitor, snapshot: ClusterSnapshot, lag: GroupLag) -> dict[str, Any]:
    """Return a group's table row, including the trend and sparkline of its lag."""
    series = watch.groups.of(lag.group.name)
    now_s = snapshot.at_ms / 1000
    change = series.change()
    points = [(time, value) for time, value, _ in series.points(now_s - TREND_S)]
    return _sortable_row(snapshot, lag) | {
        "lag": lag,
        "in_flight": snapshot.in_flight.get(lag.group.name),
        "direction": series.direction(),
        "caught_up_s": lag.records / -change if change is not None and change < -0.1 else None,
        "line": polyline(points, points[0][0], now_s) if points else "",
    }


def _sortable_row(snapshot: ClusterSnapshot, lag: GroupLag) -> dict[str, Any]:
    return {
        "name": lag.group.name,
        "state": lag.group.state,
        "members": len(lag.group.members),
        "records": lag.records,
        "seconds": lag.seconds(snapshot.at_ms),
    }


@PAGE.get("/groups")
def show(context: PageContext) -> Response:
    """Show the groups that match the filters, by default with the largest lag first."""
    snapshot = context.showing(latest_snapshot(context.login))
    q = context.query.get("q", "")
    state = context.query.get("state", "")
    matching = (lag for name, lag in snapshot.groups.items() if q.lower() in name.lower())
    lags = [lag for lag in matching if not state or lag.group.state == state]
    watch = monitor_of(context.login)
    # Sparklines are the most expensive part, so they are drawn only for the visible rows.
    page = paginate([_sortable_row(snapshot, lag) for lag in lags], context.query, "-records", COLUMNS)
    return context.page(
        "groups.html",
        page=page,
        rows=[group_row(watch, snapshot, snapshot.groups[row["name"]]) for row in page.rows],
        q=q,
        state=state,
        states=sorted({lag.group.state for lag in snapshot.groups.values()}),
        has_share_groups=bool(snapshot.in_flight),
        silent=snapshot.silent,
    )
