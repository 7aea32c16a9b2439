"""The Subscriptions tab of an event topic: the lag of subscriptions and projections, and failed events.

Replaying or discarding a failed (parked) event only writes a request to `TOPIC-parked`. The subscription carries it out
when it runs.
"""

from __future__ import annotations

import hmac
import secrets
from typing import Any

from starlette.responses import Response

from moldau.client.model import TopicDescription
from moldau.client.pipeline.model import NodeKind, PipelineNode
from moldau.console.errors import PageError, describe_error
from moldau.console.events.event_display import EventDisplay
from moldau.console.events.subscription_summaries import summaries
from moldau.console.monitoring.pipeline import pipeline_view
from moldau.console.page import ConsolePage, PageContext
from moldau.console.pages.events.streams import event_topic
from moldau.console.pages.topics.listing import load_topics
from moldau.console.pages.topics.topic import topic_page
from moldau.console.rendering.tables import paginate
from moldau.core.base.errors import KafkaError
from moldau.eventstore.subscriptions.overview import parked_events, request_parked
from moldau.eventstore.subscriptions.parking import PARKED_SUFFIX, Parked, Request
from moldau.serialization.masks.rules import HIDDEN

PAGE = ConsolePage("/event-stores")
COLUMNS = ("name", "kind", "lag", "parked")
MASKED = "The message is hidden: it may quote an event that has masked fields."

_ACTIONS: dict[str, Request] = {"replay": "replay", "discard": "discard"}
_TOKEN_KEY = secrets.token_bytes(32)


def _lag(node: PipelineNode) -> dict[str, Any]:
    return {"lag": node.lag, "is_exact": node.is_lag_exact}


def _subscription_lag(offsets: int | None, group: PipelineNode | None, *, is_whole: bool) -> dict[str, Any]:
    """Return a subscription's lag for its table row, using the better of two measurements.

    `offsets` is the lag as a difference of offsets, which is an upper bound. `group` describes the consumer group, and
    has a count of the unread records. That count covers only partitions with a committed offset. `is_whole` says
    whether every non-empty partition has a committed offset.
    """
    if offsets and group is not None and group.lag is not None and is_whole and group.lag < offsets:
        return _lag(group)
    is_confirmed = group is not None and group.is_lag_exact and group.lag == offsets
    return {"lag": offsets, "is_exact": not offsets or is_confirmed}


@PAGE.get("/topics/{topic}/subscriptions")
def show(context: PageContext) -> Response:
    """Show the subscriptions and projections of an event topic, with their lag and failed (parked) events."""
    topic, _ = event_topic(context)
    view = context.showing(pipeline_view(context))
    names = {part.name for part in view.sample.projections if part.report and part.report.topic == topic.name}
    rows: list[dict[str, Any]] = [
        {"name": node.name, "kind": "projection", "state": node.state, "parked": None, "group": "", **_lag(node)}
        for node in view.graph.nodes
        if node.kind is NodeKind.PROJECTION and node.name in names
    ]
    denied = ""
    try:
        cached = summaries(context.login, topic.name)
    except KafkaError as error:
        if (describe_error(error) or (0, ""))[0] != 403:
            raise
        denied = f"{topic.name}-{PARKED_SUFFIX}"
    else:
        for summary in context.showing(cached):
            row = {**summary._asdict(), "state": "running" if summary.members else "stopped"}
            group = view.sample.groups.get(summary.group)
            node = view.graph.node(NodeKind.GROUP, summary.group)
            written = [key for key in topic.keys if view.sample.extents.ends.get(key)]
            is_whole = group is not None and all(key in group.committed for key in written)
            rows.append(row | _subscription_lag(summary.lag, node, is_whole=is_whole))
    page = paginate(rows, context.query, "name", COLUMNS)
    return topic_page(
        context,
        "event_subscriptions.html",
        "subscriptions",
        topic=topic,
        page=page,
        names=[row["group"] or row["name"] for row in rows],
        denied=denied,
    )


@PAGE.get("/topics/{topic}/parked")
def show_parked(context: PageContext) -> Response:
    """Show the parked events of one subscription."""
    topic, _ = event_topic(context)
    name = context.query.get("subscription", "")
    mask = context.mask_of(topic.name)
    display = EventDisplay(topic.name, mask)
    rows = [
        {
            "time": entry.time_ms,
            "entry": entry,
            "token": _token(entry),
            "stream": HIDDEN if mask.key else entry.stream,
            "type": display.type_of(entry.type),
            "error": MASKED if mask else entry.error,
        }
        for entry in parked_events(context.login.connection, topic.name, name)
    ]
    return topic_page(
        context,
        "event_parked.html",
        "subscriptions",
        topic=topic,
        name=name,
        page=paginate(rows, context.query, "time", ("time",)),
        hides_streams=bool(mask.key),
        may_write=_may_write(context, topic),
    )


@PAGE.post("/topics/{topic}/parked")
def request(context: PageContext) -> Response:
    """Ask the subscription to replay or discard one failed (parked) event, or all of them."""
    topic, _ = event_topic(context)
    name = context.form.get("subscription", "")
    token = context.form.get("event", "")
    action = _ACTIONS.get(context.form.get("action", ""))
    if action is None:
        raise PageError("action must be replay or discard")
    if not _may_write(context, topic):
        raise PageError(f"This needs WRITE on topic {topic.name}-{PARKED_SUFFIX}.", 403)
    connection = context.login.connection
    if token == "all":
        count = request_parked(connection, topic.name, name, action)
    else:
        entry = next((event for event in parked_events(connection, topic.name, name) if _token(event) == token), None)
        count = request_parked(connection, topic.name, name, action, entry.stream, entry.version) if entry else 0
    if not count:
        raise PageError("Nothing was changed: that event is no longer parked, or the page is out of date.", 404)
    text = f"{name} will {action} {count} event{'' if count == 1 else 's'}, now or when it runs next."
    return context.done(text, context.url("topics", topic.name, "parked", subscription=name))


def _token(entry: Parked) -> str:
    """Return an opaque id for a failed (parked) event, for use in forms.

    The stream's name cannot be used: it may be masked, and browsers change line endings in fields.
    """
    return hmac.new(_TOKEN_KEY, entry.key.encode(), "sha256").hexdigest()[:32]


def _may_write(context: PageContext, topic: TopicDescription) -> bool:
    """Return whether the user may write to the topic that holds this store's failed (parked) events."""
    name = f"{topic.name}-{PARKED_SUFFIX}"
    if name not in context.login.cached_with_brokers("topics", load_topics).value.topics:
        context.login.forget()  # reload the topics, in case this one was just created
    parking = context.login.cached_with_brokers("topics", load_topics).value.topics.get(name)
    return parking is not None and "WRITE" in parking.may
