"""The heading and tabs that all pages of a topic share, and the Partitions tab."""

from __future__ import annotations

from typing import Any

from starlette.responses import Response

from moldau.client.errors import NotFound
from moldau.client.model import TopicDescription
from moldau.console.auth.cache import CachedValue
from moldau.console.events.event_topics import is_event_topic
from moldau.console.monitoring.new_replicas import new_replicas
from moldau.console.monitoring.topic_counts import count_records
from moldau.console.page import ConsolePage, PageContext
from moldau.console.pages.topics.listing import TopicListing, counted_records, load_topics, unhealthy_partitions
from moldau.console.rendering.tables import paginate
from moldau.core.base.errors import MoldauError

PAGE = ConsolePage("/topics")
COLUMNS = ("id", "leader", "start", "end", "records", "local_start", "local_bytes", "remote_bytes")


def find(context: PageContext) -> tuple[TopicDescription, CachedValue[TopicListing]]:
    """Look up the topic that the URL names, or raise NotFound.

    Return the topic and the cached listing of all topics.
    """
    name = context.params["topic"]
    listing = context.login.cached_with_brokers("topics", load_topics)
    if name not in listing.value.topics:  # reload the topics, in case this one was just created
        context.login.forget()
        listing = context.login.cached_with_brokers("topics", load_topics)
    if name not in listing.value.topics:
        raise NotFound(f"Topic {name} does not exist, or you may not see it.")
    return listing.value.topics[name], listing


# The tabs of a topic's page, as (key, title, path suffix, required permission).
TABS = (
    ("messages", "Messages", "", "READ"),
    ("logs", "Logs", "logs", "READ"),
    ("streams", "Streams", "streams", "READ"),
    ("subscriptions", "Subscriptions", "subscriptions", "READ"),
    ("produce", "Produce", "produce", "WRITE"),
    ("schemas", "Schemas", "schemas", "DESCRIBE"),
    ("partitions", "Partitions", "partitions", "DESCRIBE"),
    ("consumers", "Consumers", "consumers", "DESCRIBE"),
    ("settings", "Settings", "settings", "DESCRIBE_CONFIGS"),
)


def topic_page(context: PageContext, template: str, tab: str, *, topic: TopicDescription, **values: Any) -> Response:
    """Render a topic's tab, adding the values that all tabs share."""
    listing, sum_age_s, problem = context.login.cached_with_brokers("topics", load_topics)
    hidden = set() if context.registry else {"schemas"}
    has_events = not problem and _has_events(context, topic)  # skip the lookup if the cluster is not responding
    if not has_events:
        hidden |= {"streams", "subscriptions"}
    if has_events or topic.internal:
        hidden.add("logs")
    if has_events and context.mask_of(topic.name).key:
        hidden.add("streams")
    tabs = [
        (key, title, _tab_url(context, topic.name, path))
        for key, title, path, needed in TABS
        if (needed in topic.may and key not in hidden) or key == tab
    ]
    return context.page(
        template,
        tab=tab,
        tabs=tabs,
        has_events=has_events,
        topic=topic,
        record_count=counted_records(context, f"topic:{topic.name}", listing, [topic.name], fetch=not problem).get(
            topic.name
        ),
        size=None if listing.bytes is None else listing.bytes.get(topic.name, 0),
        sum_age_s=sum_age_s,
        is_mirrored=topic.name in listing.mirrored,
        is_tiered=listing.is_tiered(topic),
        remote_size=listing.remote_bytes(topic),
        trouble=unhealthy_partitions(topic, new_replicas(context.login, topic.partitions)),
        **values,
    )


def _tab_url(context: PageContext, topic: str, path: str) -> str:
    """Return a tab's URL. That of Messages has a parameter, because a topic of logs otherwise opens on its Logs tab."""
    return context.url("topics", topic, path) if path else context.url("topics", topic, from_="newest")


def _has_events(context: PageContext, topic: TopicDescription) -> bool:
    try:
        return is_event_topic(context.login, topic)
    except MoldauError:  # treat it as an ordinary topic, so that the other tabs still work
        return False


@PAGE.get("/topics/{topic}/partitions")
def show_partitions(context: PageContext) -> Response:
    """Show the leader, replicas, offsets and size of each partition of a topic."""
    topic, cached = find(context)
    listing = context.showing(cached)
    counts = count_records(
        context.login, f"topic:{topic.name}", [topic], listing.starts, listing.ends, fetch=not cached.problem
    )
    copies = new_replicas(context.login, topic.partitions)
    rows = []
    for part in topic.partitions:
        start = listing.starts.get((topic.name, part.id))
        end = listing.ends.get((topic.name, part.id))
        records, is_exact = counts.get((topic.name, part.id), (None, True))
        offsets = {"start": start, "end": end, "records": records, "is_exact": is_exact}
        size = listing.tiered.get((topic.name, part.id))
        adding = copies.get((topic.name, part.id), ())
        sizes = {
            "local_start": size and size.local_starts.get(part.leader),
            "local_bytes": size and size.local_bytes,
            "remote_bytes": size and size.remote_bytes,
        }
        rows.append({"id": part.id, "leader": part.leader, "part": part, "adding": adding, **offsets, **sizes})
    page = paginate(rows, context.query, "id", COLUMNS)
    return topic_page(context, "topic_partitions.html", "partitions", topic=topic, page=page)
