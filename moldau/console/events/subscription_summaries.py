"""The subscriptions of a store with their lag and failed (parked) events, cached per login."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from moldau.client.model import TopicDescription
from moldau.console.auth.cache import CachedValue
from moldau.console.auth.sessions import ClusterLogin
from moldau.core.base.errors import MoldauError
from moldau.eventstore.subscriptions.overview import SubscriptionSummary, subscriptions_of
from moldau.eventstore.subscriptions.parking import PARKED_SUFFIX

STORES_MAX = 10  # The pipeline map counts failed (parked) events in at most this many event stores.


def summaries(login: ClusterLogin, topic: str) -> CachedValue[list[SubscriptionSummary]]:
    return login.cached(f"subscriptions:{topic}", partial(subscriptions_of, topic=topic))


def stores_with_subscriptions(topics: Sequence[TopicDescription]) -> list[str]:
    """Return the event topics that have subscriptions and that the user may read.

    Such a topic is recognized by its companion topic for failed (parked) events, which every subscription uses.
    """
    readable = {topic.name for topic in topics if {"READ", "DESCRIBE_CONFIGS"} <= topic.may}
    return sorted(name for name in readable if f"{name}-{PARKED_SUFFIX}" in readable)


def parked_by_group(login: ClusterLogin, stores: Sequence[str]) -> dict[str, int]:
    """Return the number of failed (parked) events of each subscription, by group.

    Only the first STORES_MAX stores are read. An unreadable store is skipped, and its own page shows the error.
    """
    counts: dict[str, int] = {}
    for topic in stores[:STORES_MAX]:
        with suppress(MoldauError):
            counts |= {summary.group: summary.parked for summary in summaries(login, topic).value}
    return counts
