"""The subscriptions of a store with their lag and parked events, cached per login."""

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

STORES_MAX = 10  # whose parked events are counted for the map


def summaries(login: ClusterLogin, topic: str) -> CachedValue[list[SubscriptionSummary]]:
    return login.cached(f"subscriptions:{topic}", partial(subscriptions_of, topic=topic))


def stores_with_subscriptions(topics: Sequence[TopicDescription]) -> list[str]:
    """Those that the user may read. Every subscription registers itself in the parking topic of its store."""
    readable = {each.name for each in topics if {"READ", "DESCRIBE_CONFIGS"} <= each.may}
    return sorted(name for name in readable if f"{name}-{PARKED_SUFFIX}" in readable)


def parked_by_group(login: ClusterLogin, stores: Sequence[str]) -> dict[str, int]:
    """A store that cannot be read is left out; its own page says why."""
    counts: dict[str, int] = {}
    for topic in stores[:STORES_MAX]:
        with suppress(MoldauError):
            counts |= {each.group: each.parked for each in summaries(login, topic).value}
    return counts
