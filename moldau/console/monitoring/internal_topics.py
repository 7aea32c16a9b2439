"""Identifies the internal topics, which the console hides by default and leaves out of its totals."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from moldau.client.model import GroupDescription, TopicDescription
from moldau.client.pipeline.discovery import internal_topics
from moldau.console.events.event_topics import owner_of
from moldau.eventstore.subscriptions.parking import PARKED_SUFFIX


def all_internal_topics(topics: Collection[TopicDescription], groups: Mapping[str, GroupDescription]) -> set[str]:
    """Return the topics that brokers, registries, Connect workers, stream programs and subscriptions use internally."""
    names = {topic.name for topic in topics}
    stores = {name for name in names if f"{name}-{PARKED_SUFFIX}" in names}
    return internal_topics(topics, groups) | {name for name in names if owner_of(name, stores)}
