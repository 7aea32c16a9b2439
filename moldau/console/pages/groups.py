"""A consumer group's lag is the number of records after its committed offsets.

A committed offset after the end of the log counts as no lag. The console warns of it, because the group may skip
records. The lag of a sink connector without committed offsets is counted from the oldest record.

A share group's lag is the number of records that it has not finished. Its records in flight are those that members hold
now. Apache Kafka does not report them, so they are shown as unknown there. Its dead letters are counted as all records
of its dead-letter topic, which other groups may use too. That needs DESCRIBE_CONFIGS on the group.
"""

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


def group_row(watch: ClusterMonitor, found: ClusterSnapshot, lag: GroupLag) -> dict[str, Any]:
    """A group as tables show it."""
    series, now_s = watch.groups.of(lag.group.name), found.at_ms / 1000
    change = series.change()
    points = [(time, value) for time, value, _ in series.points(now_s - TREND_S)]
    return _sortable_row(found, lag) | {
        "kind": lag.group.kind,
        "in_flight": found.in_flight.get(lag.group.name),
        "is_exact": lag.is_exact,
        "offline": lag.offline,
        "lost": lag.lost,
        "after_end": lag.after_end,
        "direction": series.direction(),
        "caught_up_s": lag.records / -change if change is not None and change < -0.1 else None,
        "line": polyline(points, points[0][0], now_s) if points else "",
    }


def _sortable_row(found: ClusterSnapshot, lag: GroupLag) -> dict[str, Any]:
    return {
        "name": lag.group.name,
        "state": lag.group.state,
        "members": len(lag.group.members),
        "records": lag.records,
        "seconds": lag.seconds(found.at_ms),
    }


@PAGE.get("/groups")
def show(context: PageContext) -> Response:
    """The list, filtered and sorted; the largest lag first."""
    found, age_s, problem = latest_snapshot(context.login)
    q, state = context.query.get("q", ""), context.query.get("state", "")
    lags = [
        lag
        for name, lag in found.groups.items()
        if q.lower() in name.lower() and (not state or lag.group.state == state)
    ]
    watch = monitor_of(context.login)
    # Sparklines are the most expensive part, so they are drawn only for the visible rows.
    page = paginate([_sortable_row(found, lag) for lag in lags], context.query, "-records", COLUMNS)
    return context.page(
        "groups.html",
        age_s=age_s,
        problem=problem,
        page=page,
        rows=[group_row(watch, found, found.groups[row["name"]]) for row in page.rows],
        q=q,
        state=state,
        states=sorted({lag.group.state for lag in found.groups.values()}),
        has_share_groups=bool(found.in_flight),
        silent=found.silent,
    )
