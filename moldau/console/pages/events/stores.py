"""The page that lists event stores."""

from __future__ import annotations

from starlette.responses import Response

from moldau.client.grouping import grouped
from moldau.console.events.event_topics import TopicKind, owner_of, topic_kinds
from moldau.console.page import ConsolePage, PageContext
from moldau.console.pages.topics.listing import counted_records, load_topics
from moldau.console.rendering.tables import paginate

PAGE = ConsolePage("/event-stores", "Event stores")
COLUMNS = ("name", "partitions", "records")


@PAGE.get("/event-stores")
def show(context: PageContext) -> Response:
    """Show the event stores, each with its companion topics for snapshots, keys and so on."""
    listing = context.showing(context.login.cached_with_brokers("topics", load_topics))
    empty = {
        name
        for name, topic in listing.topics.items()
        if not any(map(listing.ends.get, topic.keys)) or listing.records(topic) == 0
    }
    kinds, unchecked = topic_kinds(context.login, listing.topics.values(), empty)
    stores = {name for name, kind in kinds.items() if kind is not TopicKind.OTHER}
    beside = grouped((owner_of(name, stores), name) for name in sorted(listing.topics))
    wanted = context.query.get("q", "").strip()
    rows = [
        {
            "name": name,
            "partitions": len(topic.partitions),
            "records": listing.records(topic),
            "beside": beside.get(name, []),
            "may_read": "READ" in topic.may,
        }
        for name, topic in listing.topics.items()
        if name in stores and not owner_of(name, stores) and wanted.lower() in name.lower()
    ]
    page = paginate(rows, context.query, "name", COLUMNS)
    names = [row["name"] for row in page.rows]
    counts = counted_records(context, "event-stores", listing, names, fetch=not context.refresh_problem)
    return context.page("event_stores.html", page=page, counts=counts, q=wanted, unchecked=unchecked)
