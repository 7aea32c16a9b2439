"""The partitions of a subscription share their requests."""

from __future__ import annotations

import asyncio
from collections import Counter
from unittest.mock import Mock

import pytest
from confluent_kafka import TopicPartition

from moldau.client.errors import Unreachable
from moldau.client.net.async_broker_connection import AsyncBrokerConnection
from moldau.eventstore import Store, Subscription
from moldau.eventstore.subscriptions.kafka_group import KafkaGroup
from moldau.eventstore.subscriptions.ticks import Ticks
from tests.eventstore.projections.journal import Paid
from tests.support.brokers.in_process import InProcessBroker
from tests.support.waiting import async_wait_until

PARTITIONS = 12


@pytest.mark.slow
def test_an_idle_subscription_asks_about_all_partitions_at_once(
    store_broker: InProcessBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    requests: Counter[str] = Counter()
    sleepers: list[asyncio.Future[None]] = []
    ask = AsyncBrokerConnection.ask

    def counted(link, request, *arguments, **options):
        if getattr(request, "max_wait_ms", 0):
            requests[f"poll of {len(request.topics[0].partitions)}"] += 1
        else:
            requests[type(request).__name__] += 1
        return ask(link, request, *arguments, **options)

    def sleep(*_):
        sleepers.append(asyncio.Future())
        return sleepers[-1]

    async def tick() -> None:
        while sleepers:
            sleepers.pop().set_result(None)
        await async_wait_until(lambda: len(sleepers) == PARTITIONS)

    async def case() -> None:
        bootstrap = f"127.0.0.1:{store_broker.port}"
        subscription = Subscription("receipts")
        subscription.on(Paid)(print)
        async with Store("idle", [Paid], bootstrap_servers=bootstrap, partitions=PARTITIONS) as store:
            running = asyncio.create_task(subscription.run(store))
            try:
                await async_wait_until(lambda: len(sleepers) == PARTITIONS and requests[f"poll of {PARTITIONS}"] > 0)
                await tick()
                before = requests.copy()
                await tick()
                sent = {name: count for name, count in (requests - before).items() if not name.startswith("poll")}
                assert sent == {"ListOffsetsRequest": 2, "MetadataRequest": 2}
            finally:
                running.cancel()
                await asyncio.wait([running])

    monkeypatch.setattr(AsyncBrokerConnection, "ask", counted)
    monkeypatch.setattr(Ticks, "wait", sleep)
    monkeypatch.setattr("moldau.eventstore.cluster_watch.CHECK_EVERY_S", 3600)
    asyncio.run(case())


def test_concurrent_commits_share_a_request_without_the_partitions_of_others() -> None:
    consumer = Mock()
    consumer.assignment.return_value = [TopicPartition("shop", 0), TopicPartition("shop", 2)]
    consumer.commit.return_value = []

    class InlineGroup(KafkaGroup):
        async def _call(self, function):
            return function(consumer)

    async def case() -> None:
        group = InlineGroup(Mock(**{"connection.timeout_s": 1}), "shop", "group", 1, "parked", Mock())
        results = await asyncio.gather(*(group.commit(index, 10 + index) for index in range(3)), return_exceptions=True)
        assert list(map(type, results)) == [type(None), Unreachable, type(None)]

    asyncio.run(case())
    (commit,) = consumer.commit.call_args_list
    assert [(place.partition, place.offset) for place in commit.kwargs["offsets"]] == [(0, 10), (2, 12)]


def test_tasks_that_wait_together_share_a_tick() -> None:
    async def case() -> None:
        ticks = Ticks()
        for count in 1, 2:
            await asyncio.gather(*(ticks.wait(0) for _ in range(PARTITIONS)))
            assert ticks.count == count

    asyncio.run(case())
