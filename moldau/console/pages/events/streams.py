"""The Streams tab of an event topic: recent streams, a stream's timeline, and correlated events.

These pages need READ and DESCRIBE_CONFIGS on the topic. Every search reads a bounded number of records. Apache Kafka
has no index of streams, so a timeline there is built by scanning the partition backwards.
"""

from __future__ import annotations

from starlette.responses import Response

from moldau.client.admin.offsets import topic_offsets
from moldau.client.errors import require_time_offsets
from moldau.client.model import TopicDescription
from moldau.console.errors import PageError
from moldau.console.events import timelines
from moldau.console.events.event_display import EventDisplay
from moldau.console.events.event_topics import TopicKind, topic_kinds, with_log
from moldau.console.page import ConsolePage, PageContext
from moldau.console.pages.topics.topic import find, topic_page
from moldau.console.records.record_query import int_field
from moldau.core.base.options import LONG_MAX
from moldau.core.protocol.event_records import RECEIPT_PREFIX
from moldau.eventstore.logs.log import StoredEvent
from moldau.eventstore.logs.recent_streams import SCAN_OFFSETS, recent_streams

PAGE = ConsolePage("/event-stores")
STREAMS_SHOWN = 100
RELATED_SHOWN = 200


def event_topic(context: PageContext) -> tuple[TopicDescription, TopicKind]:
    """Return the event topic specified in the URL, and the topic's kind.

    Raise NotFound if the topic is missing. Raise PageError if it is not recognized as an event topic, or if the user
    may not read its events.
    """
    topic = find(context)[0]
    if missing := sorted({"READ", "DESCRIBE_CONFIGS"} - topic.may):
        raise PageError(f"Reading the events of {topic.name} needs {' and '.join(missing)} on that topic.", 403)
    kind = topic_kinds(context.login, [topic]).kinds.get(topic.name, TopicKind.OTHER)
    if kind is TopicKind.OTHER:
        raise PageError(f"{topic.name} is not the topic of an event store, or has no events yet.", 404)
    return topic, kind


def _display(context: PageContext, topic: TopicDescription) -> EventDisplay:
    """Return the formatter for a topic's events.

    Raise PageError if the topic's keys are masked, because looking up streams would reveal which names exist.
    """
    mask = context.mask_of(topic.name)
    if mask.key:
        raise PageError(f"The keys of {topic.name} are masked, so its streams are hidden. Use its Messages tab.", 403)
    return EventDisplay(topic.name, mask)


@PAGE.get("/topics/{topic}/streams")
def show_streams(context: PageContext) -> Response:
    """Show the most recently written streams of an event topic."""
    topic, _ = event_topic(context)
    display = _display(context, topic)
    prefix = context.query.get("prefix", "")
    recent = with_log(context.login, topic.name, lambda log: recent_streams(log, STREAMS_SHOWN, prefix=prefix))
    rows = [stream._replace(type=display.type_of(stream.type)) for stream in recent.streams]
    return topic_page(
        context, "event_streams.html", "streams", topic=topic, rows=rows, found=recent, prefix=prefix, scan=SCAN_OFFSETS
    )


@PAGE.get("/topics/{topic}/timeline")
def show_stream(context: PageContext) -> Response:
    """Show one page of a stream's events.

    The stream's name is a query parameter, because proxies may alter slashes and dots in a path.
    """
    topic, kind = event_topic(context)
    display = _display(context, topic)
    stream = context.query.get("name", "")
    if not stream:
        raise PageError("Type the name of a stream.")
    upto = _optional(context, "upto")
    before = _optional(context, "before")
    if kind is TopicKind.INDEXED:
        timeline = with_log(context.login, topic.name, lambda log: timelines.indexed_page(log, stream, upto))
    else:
        timeline = with_log(context.login, topic.name, lambda log: timelines.scanned_page(log, stream, upto, before))
    return topic_page(
        context,
        "event_stream.html",
        "streams",
        topic=topic,
        stream=stream,
        found=timeline,
        events=[display.shown(event) for event in timeline.events],
        upto=upto,
        is_latest=upto is None and before is None,
        scan=timelines.SCAN_OFFSETS,
    )


@PAGE.get("/topics/{topic}/correlation")
def show_correlation(context: PageContext) -> Response:
    """Show the events with one correlation id. There is no index, so the records near the time `at` are searched."""
    topic, _ = event_topic(context)
    display = _display(context, topic)
    wanted = context.query.get("id", "")
    at = _optional(context, "at")
    if not wanted:
        raise PageError("A correlation id is needed.")
    offsets = {}
    if at is not None:
        with context.login.brokers() as brokers:
            at_time = topic_offsets(brokers, [topic], at)
        require_time_offsets(topic.keys, at_time)
        offsets = {key[1]: offset for key, offset in at_time.items() if offset >= 0}

    def is_wanted(event: StoredEvent) -> bool:
        return not event.stream.startswith(RECEIPT_PREFIX) and display.correlation_of(event) == wanted

    related = with_log(
        context.login, topic.name, lambda log: timelines.events_around(log, offsets, is_wanted, RELATED_SHOWN)
    )
    return topic_page(
        context,
        "event_correlation.html",
        "streams",
        topic=topic,
        id=wanted,
        at=at,
        events=[display.shown(event) for event in related.events],
        is_complete=related.is_complete,
        scan=timelines.SCAN_OFFSETS,
        most=RELATED_SHOWN,
    )


def _optional(context: PageContext, name: str) -> int | None:
    """Return a non-negative integer from the query string, or None if the parameter is absent."""
    value = int_field(context.query, name, -1, LONG_MAX)
    return None if value < 0 else value
