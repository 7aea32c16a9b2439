"""Deletes a topic's oldest records, or all of them, and keeps the topic."""

from __future__ import annotations

from confluent_kafka import KafkaException
from starlette.responses import Response

from moldau.client.admin.configs import describe_topic_configs
from moldau.client.admin.offsets import topic_offsets
from moldau.client.consumer.record_counts import total_count
from moldau.client.errors import require_offsets
from moldau.client.model import EARLIEST, LATEST, PartitionKey, TopicDescription
from moldau.console.errors import PageError
from moldau.console.events.event_topics import is_event_topic
from moldau.console.monitoring.topic_counts import count_records
from moldau.console.page import ConsolePage, PageContext
from moldau.console.pages.topics.topic import find, topic_page
from moldau.console.records.record_query import int_field
from moldau.core.base.errors import ErrorCode

PAGE = ConsolePage("/topics")
APPEND_CONDITION = "moldau.append.condition"
EVENTS = "This is an event topic: its records are the only history of its streams."
MAYBE_EVENTS = "You may not read this topic's settings, so it may be an event topic."


@PAGE.post("/topics/{topic}/trim")
def trim(context: PageContext) -> Response:
    """Delete a topic's records before an offset, or all of them. An event topic needs a confirmation first."""
    topic, _ = find(context)
    chosen = _chosen(context, topic)
    with context.login.brokers() as brokers:
        starts = topic_offsets(brokers, [topic], EARLIEST)
        ends = topic_offsets(brokers, [topic], LATEST)
    require_offsets(chosen, starts, ends)
    before = int_field(context.form, "before", 1 << 62, 1 << 62)
    wanted = {key: min(before, ends[key]) for key in chosen if min(before, ends[key]) > starts[key]}
    if not wanted:
        raise PageError("Nothing was deleted: there are no records before that offset.")
    count, is_exact = total_count(count_records(context.login, "trim", [topic], starts, wanted).values())
    if context.form.get("name", "").strip() != topic.name and (warning := event_warning(context, topic)):
        fields = {name: context.form.get(name, "") for name in ("partition", "before")}
        return topic_page(
            context,
            "topic_trim.html",
            "partitions",
            topic=topic,
            warning=warning,
            count=count,
            is_exact=is_exact,
            fields=fields,
            status=400,
        )
    try:
        context.login.admin().delete_records(wanted)
    except KafkaException as error:
        if error.args[0].code() != ErrorCode.POLICY_VIOLATION:
            raise
        raise PageError(
            "Nothing was deleted: to delete records of a compacted topic, first add delete to its cleanup.policy."
        ) from None
    text = f"{count} record{'' if count == 1 else 's'} of {topic.name} {'was' if count == 1 else 'were'} deleted."
    return context.done(text if is_exact else f"Up to {text}", context.url("topics", topic.name, "partitions"))


def event_warning(context: PageContext, topic: TopicDescription) -> str:
    """Return a warning if the topic is or may be an event topic, or else an empty string."""
    if "DESCRIBE_CONFIGS" not in topic.may:
        return MAYBE_EVENTS
    with context.login.brokers() as brokers:
        configs = describe_topic_configs(brokers, topic.name)
    is_conditional = any(config.name == APPEND_CONDITION and config.value != "none" for config in configs)
    return EVENTS if is_conditional or is_event_topic(context.login, topic) else ""


def _chosen(context: PageContext, topic: TopicDescription) -> list[PartitionKey]:
    """Return the partition selected in the form. If none is selected, return all of the topic's partitions."""
    if not context.form.get("partition", ""):
        return topic.keys
    key = topic.name, int_field(context.form, "partition", 0, 1 << 31)
    if key not in topic.keys:
        raise PageError(f"Topic {topic.name} has no partition {key[1]}.", 404)
    return [key]
