"""The overview's totals leave out internal topics. The list of topics and the map show them on request.

Internal topics are those that start with `_`, the changelog and repartition topics of programs, Connect's topics, and
the additional topics of an event store with subscriptions.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from moldau.client.model import GroupDescription, TopicDescription
from moldau.client.pipeline.discovery import internal_topics
from moldau.console.events.event_topics import owner_of
from moldau.eventstore.subscriptions.parking import PARKED_SUFFIX


def all_internal_topics(topics: Collection[TopicDescription], groups: Mapping[str, GroupDescription]) -> set[str]:
    """Those of brokers, registries, workers and programs, and those beside an event store with subscriptions."""
    names = {topic.name for topic in topics}
    stores = {name for name in names if f"{name}-{PARKED_SUFFIX}" in names}
    return internal_topics(topics, groups) | {name for name in names if owner_of(name, stores)}
