"""A topic's consumers tab: the groups that consume it, and their lag."""

from __future__ import annotations

from dataclasses import replace

from starlette.responses import Response

from moldau.client.groups.group_admin import SHARE
from moldau.console.monitoring.cluster_monitor import latest_snapshot
from moldau.console.page import ConsolePage, PageContext
from moldau.console.pages.topics.topic import find, topic_page
from moldau.console.rendering.tables import paginate

PAGE = ConsolePage("/topics")
COLUMNS = ("name", "members", "records", "seconds")


@PAGE.get("/topics/{topic}/consumers")
def show(context: PageContext) -> Response:
    """Show the groups that consume a topic, with their lag in that topic."""
    topic, _ = find(context)
    snapshot = context.showing(latest_snapshot(context.login))
    rows = []
    for name, lag in snapshot.groups.items():
        here = replace(lag, partitions=tuple(part for part in lag.partitions if part.topic == topic.name))
        if here.partitions:
            readers = {member.id for (of, _), member in lag.group.owners.items() if of == topic.name}
            if lag.group.kind == SHARE:  # several members can read one partition, so count all of them
                readers = {member.id for member in lag.group.members for of, _ in member.assignment if of == topic.name}
            rows.append(
                {
                    "name": name,
                    "state": lag.group.state,
                    "members": len(readers),
                    "records": here.records,
                    "lag": here,
                    "seconds": here.seconds(snapshot.at_ms),
                }
            )
    page = paginate(rows, context.query, "-records", COLUMNS)
    return topic_page(context, "topic_consumers.html", "consumers", topic=topic, page=page)
