"""A topic's subscriptions and parked events, for tools that have none of the application's code.

The functions with a `Connection` block, and must not be called on an event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import NamedTuple, TypeVar

from moldau.client.config import Connection
from moldau.client.errors import NotFound
from moldau.client.groups.group_admin import one_group
from moldau.client.net.broker_pool import BrokerPool
from moldau.eventstore.logs.log import EventLog
from moldau.eventstore.logs.topic_log import TopicLog
from moldau.eventstore.subscriptions import parking
from moldau.eventstore.subscriptions.parking import OWNER_KEY, PARKED_SUFFIX, Owner, Parked, Request

T = TypeVar("T")


class SubscriptionSummary(NamedTuple):
    """`kind`: "subscription" or "process manager". `members`: running processes.

    `lag`: offsets after the committed ones; None if it last ran on a topic that has since been recreated.
    """

    name: str
    kind: str
    group: str
    members: int
    lag: int | None
    parked: int


def subscriptions_of(connection: Connection, topic: str) -> list[SubscriptionSummary]:
    """The subscriptions and process managers that have run on a topic, by name. Raises NotFound for the topic."""

    async def read(log: EventLog) -> list[SubscriptionSummary]:
        found = []
        with suppress(NotFound):
            async with parking.opened_sibling(log, PARKED_SUFFIX, create=False) as parked:
                known = parking.registrations(parked)
                await known.refresh()
                for name, registration in sorted(known.items()):
                    group = parking.group_id(topic, name)
                    members, committed = await asyncio.to_thread(_describe, connection, group, topic)
                    ledgers = await parking.load_ledgers(parked, name, registration)
                    lag, count = None, 0
                    if registration.topic_id == log.identity:
                        lag, count = 0, sum(len(parking.parked_in(ledger)) for ledger in ledgers)
                        for partition, ledger in enumerate(ledgers):
                            owner = ledger.get(OWNER_KEY)
                            backup = owner.offset if isinstance(owner, Owner) else registration.offsets[partition]
                            lag += max(0, await log.end(partition) - committed.get(partition, backup))
                    found.append(SubscriptionSummary(name, registration.kind, group, members, lag, count))
        return found

    return _with_log(connection, topic, read)


def parked_events(connection: Connection, topic: str, name: str) -> list[Parked]:
    """Oldest first. Raises NotFound. An error's text may quote an event: show it only to users with READ on `topic`."""
    return _with_log(connection, topic, lambda log: parking.read_parked(log, name))


def request_parked(
    connection: Connection,
    topic: str,
    name: str,
    action: Request,
    stream: str | None = None,
    version: int | None = None,
) -> int:
    """As `Subscription.replay` or `discard`. Raises NotFound."""
    return _with_log(connection, topic, lambda log: parking.request(log, name, action, stream, version))


def _describe(connection: Connection, name: str, topic: str) -> tuple[int, Mapping[int, int]]:
    with BrokerPool(connection) as brokers:
        try:
            group = one_group(brokers, name)
        except NotFound:
            return 0, {}
    return len(group.members), {key[1]: offset for key, offset in group.committed.items() if key[0] == topic}


def _with_log(connection: Connection, topic: str, use: Callable[[EventLog], Awaitable[T]]) -> T:
    async def work() -> T:
        log = TopicLog(connection, topic, partitions=0)
        try:
            await log.open()
            return await use(log)
        finally:
            await log.close()

    return asyncio.run(work())
