"""The read-only page of mirrors: their state, their lag by topic, and their problems."""

from __future__ import annotations

from starlette.responses import Response

from moldau.console.monitoring.cluster_monitor import latest_snapshot
from moldau.console.page import Audience, ConsolePage, PageContext
from moldau.console.rendering.tables import paginate
from moldau.security.acl import AclOperation

PAGE = ConsolePage("/mirrors", "Mirrors", AclOperation.DESCRIBE_CONFIGS, Audience.OPERATORS)
COLUMNS = ("topic", "mirror", "state", "partitions", "lag", "lag_seconds")


@PAGE.get("/mirrors")
def show(context: PageContext) -> Response:
    """Show each mirror, and one table with the topics of all mirrors."""
    snapshot = context.showing(latest_snapshot(context.login))
    rows = [{**row, "mirror": mirror["name"]} for mirror in snapshot.mirrors for row in mirror["topics"]]
    page = paginate(rows, context.query, "-lag_seconds", COLUMNS)
    return context.page("mirrors.html", mirrors=snapshot.mirrors, page=page)
