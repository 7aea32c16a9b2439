"""The page for listing and creating topics. Its cached topic list is also used by other pages."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from types import MappingProxyType
from typing import Any, NamedTuple

from starlette.responses import Response

from moldau.client.admin.configs import mirrored_among
from moldau.client.admin.log_dirs import PartitionSize, partition_sizes
from moldau.client.admin.metadata import all_topics, cluster_operations
from moldau.client.admin.offsets import topic_offsets
from moldau.client.consumer.record_counts import RecordCount, total_count
from moldau.client.diagnostics.balancer_copies import Copies, lagging_replicas
from moldau.client.diagnostics.mirror_health import visible_mirrors
from moldau.client.model import EARLIEST, LATEST, PartitionKey, TopicDescription
from moldau.client.net.broker_pool import BrokerPool
from moldau.console.errors import PageError, input_errors
from moldau.console.monitoring.cluster_monitor import latest_snapshot
from moldau.console.monitoring.internal_topics import all_internal_topics
from moldau.console.monitoring.new_replicas import new_replicas
from moldau.console.monitoring.topic_counts import count_records
from moldau.console.page import ConsolePage, PageContext
from moldau.console.rendering.tables import paginate
from moldau.core.base.errors import KafkaError, MoldauError
from moldau.core.base.properties import parse_properties

PAGE = ConsolePage("/topics", "Topics")
_UNITS = {"d": 86_400_000, "h": 3_600_000, "min": 60_000, "s": 1000, "": 1, "ms": 1}
COLUMNS = ("name", "partitions", "replicas", "records", "bytes", "remote_bytes")


class TopicListing(NamedTuple):
    """The offsets and sizes of all topics that a login can see.

    `bytes` is None if the user may not describe log directories.
    """

    topics: dict[str, TopicDescription]
    starts: dict[PartitionKey, int]
    ends: dict[PartitionKey, int]
    bytes: dict[str, int] | None
    may: frozenset[str]  # the allowed operations on the cluster
    tiered: Mapping[PartitionKey, PartitionSize] = MappingProxyType({})  # the partitions of tiered topics
    mirrored: Collection[str] = ()  # the read-only topics, if the user may see mirrors

    def is_tiered(self, topic: TopicDescription) -> bool:
        return bool(self.tiered) and any(key in self.tiered for key in topic.keys)

    def remote_bytes(self, topic: TopicDescription) -> int | None:
        """Return a topic's size in remote storage, or None if it is not tiered or a partition's size is unknown."""
        sizes = (self.tiered[key].remote_bytes for key in topic.keys if key in self.tiered)
        known = [size for size in sizes if size is not None]
        return sum(known) if len(known) == len(topic.partitions) else None

    def records(self, topic: TopicDescription) -> int | None:
        """Return an upper bound on a topic's record count, or None if a partition's offsets are unknown.

        It is only a bound because compaction and transactions leave gaps in the offsets.
        """
        known = [self.ends[key] - self.starts[key] for key in topic.keys if key in self.ends and key in self.starts]
        return sum(known) if len(known) == len(topic.partitions) else None


def load_topics(brokers: BrokerPool) -> TopicListing:
    """Load all topics with their offsets and sizes, in a few requests."""
    topics = all_topics(brokers)
    starts = topic_offsets(brokers, topics.values(), EARLIEST)
    ends = topic_offsets(brokers, topics.values(), LATEST)
    may = cluster_operations(brokers)
    mirrored = set[str]()
    if "DESCRIBE_CONFIGS" in may and visible_mirrors(brokers):
        mirrored = mirrored_among(brokers, [name for name, topic in topics.items() if "DESCRIBE_CONFIGS" in topic.may])
    try:
        sizes = partition_sizes(brokers)
    except KafkaError:
        return TopicListing(topics, starts, ends, None, may, mirrored=mirrored)
    of_topics: dict[str, int] = {}
    for (name, _), size in sizes.items():
        of_topics[name] = of_topics.get(name, 0) + size.local_bytes
    tiered = {key: size for key, size in sizes.items() if size.local_starts}
    return TopicListing(topics, starts, ends, of_topics, may, tiered, mirrored)


def counted_records(
    context: PageContext, view: str, listing: TopicListing, names: Collection[str], *, fetch: bool = True
) -> dict[str, RecordCount]:
    """Return the record count of each named topic. Omit topics with a partition whose offsets are unknown."""
    topics = [listing.topics[name] for name in names if name in listing.topics]
    counts = count_records(context.login, view, topics, listing.starts, listing.ends, fetch=fetch)
    return {
        topic.name: total_count(counts.get(key, RecordCount(0, is_exact=False)) for key in topic.keys)
        for topic in topics
        if listing.records(topic) is not None
    }


def internal_names(context: PageContext, listing: TopicListing) -> set[str]:
    """Return the names of the internal topics.

    The internal topics of stream programs are recognized only if the groups can be read.
    """
    try:
        groups = {name: lag.group for name, lag in latest_snapshot(context.login).value.groups.items()}
    except MoldauError:
        groups = {}
    return all_internal_topics(listing.topics.values(), groups)


@PAGE.get("/topics")
def show(context: PageContext) -> Response:
    """Show the list of topics, filtered and sorted by the query."""
    listing = context.showing(context.login.cached_with_brokers("topics", load_topics))
    q = context.query.get("q", "")
    internal = context.query.get("internal") == "1"
    internal_topics = internal_names(context, listing)
    copies = new_replicas(context.login, (part for topic in listing.topics.values() for part in topic.partitions))
    rows = [
        _row(listing, topic, topic.name in internal_topics, copies)
        for topic in listing.topics.values()
        if q.lower() in topic.name.lower() and (internal or topic.name not in internal_topics)
    ]
    page = paginate(rows, context.query, "name", COLUMNS)
    names = [row["name"] for row in page.rows]
    counts = counted_records(context, "topics", listing, names, fetch=not context.refresh_problem)
    hidden = 0 if internal else sum(q.lower() in name.lower() for name in internal_topics)
    return context.page(
        "topics.html",
        page=page,
        counts=counts,
        may=listing.may,
        has_tiered=bool(listing.tiered),
        internal=internal,
        hidden=hidden,
        q=q,
    )


def _row(listing: TopicListing, topic: TopicDescription, is_internal: bool, copies: Copies) -> dict[str, Any]:
    return {
        "name": topic.name,
        "internal": is_internal,
        "mirrored": topic.name in listing.mirrored,
        "partitions": len(topic.partitions),
        "replicas": topic.replication_factor,
        "records": listing.records(topic),
        "bytes": None if listing.bytes is None else listing.bytes.get(topic.name, 0),
        "remote_bytes": listing.remote_bytes(topic),
        "trouble": unhealthy_partitions(topic, copies),
        "may_delete": "DELETE" in topic.may and not topic.internal,
    }


def unhealthy_partitions(topic: TopicDescription, copies: Copies) -> int:
    """Count a topic's partitions that have no leader or a lagging replica.

    `copies` lists the new replicas that a reassignment is still filling. They do not count as lagging.
    """
    return sum(
        part.leader < 0 or bool(lagging_replicas((topic.name, part.id), part.replicas, part.isr, copies))
        for part in topic.partitions
    )


@PAGE.post("/topics")
def create(context: PageContext) -> Response:
    name = context.form.get("name", "").strip()
    if not name:
        raise PageError("A topic needs a name.")
    configs = _configs(context.form)
    context.login.admin().create_topic(name, _count(context, "partitions"), _count(context, "replicas"), configs)
    return context.done(f"Topic {name} was created.", context.url("topics", name))


def _configs(form: Mapping[str, str]) -> dict[str, str]:
    """Return the configs for a new topic from the form. Raise PageError if they are invalid or contradictory."""
    configs = {"cleanup.policy": form.get("cleanup", ""), "retention.ms": _retention(form.get("retention", "").strip())}
    with input_errors("Further settings: "):
        further = parse_properties(form.get("more", ""))
    if empty := [name for name, value in further.items() if not value]:
        raise PageError(f"Further settings: {empty[0][:80]} has no value. Write NAME=VALUE.")
    if configs["retention.ms"] and further.get("retention.ms", configs["retention.ms"]) != configs["retention.ms"]:
        raise PageError("The Retention field conflicts with retention.ms in the further settings. Remove one of them.")
    return {name: value for name, value in (configs | further).items() if value}


def _retention(text: str) -> str:
    """Convert a duration such as `7 d` to a `retention.ms` value, or raise PageError."""
    if text in ("", "-1"):
        return text
    number = text.rstrip("dhmins ")
    unit = text.lstrip("0123456789 ")
    if not (number.isascii() and number.isdigit() and unit in _UNITS):
        raise PageError(f"Retention: {text[:40]!r} is not a duration such as 7 d, 12 h or 30 min; -1 is unlimited.")
    return str(int(number[:15]) * _UNITS[unit])


def _count(context: PageContext, field: str) -> int:
    """Return a positive number from a form field, or -1 (the broker's default) if the field is empty."""
    text = context.form.get(field, "").strip()
    if not text:
        return -1
    if not (text.isascii() and text.isdigit() and 0 < int(text) <= 100_000):
        raise PageError(f"{field}: {text[:40]!r} is not a number from 1 to 100000")
    return int(text)
