"""One topic over the event loop: batches appended and read, and what goes wrong."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator
from unittest.mock import AsyncMock

import pytest

from moldau.client.errors import NotFound, Unreachable
from moldau.client.events.async_topic import AsyncTopic, LeaderAndEpoch, TopicIdChanged
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.protocol.messages.fetch import FetchResponse
from tests.support.apps.event_store_connections import connection_to
from tests.support.brokers.in_process import InProcessBroker
from tests.support.log.log_batches import make_batch
from tests.support.wire.topic_admin import make_topic


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessBroker]:
    with InProcessBroker(tmp_path_factory.mktemp("broker")) as running:
        yield running


def test_batches_are_appended_and_read(broker: InProcessBroker) -> None:
    make_topic(f"127.0.0.1:{broker.port}", "orders", 2, {})

    async def case() -> None:
        topic = AsyncTopic(connection_to(broker.port), "orders")
        await topic.open()
        assert len(topic.leaders) == 2
        assert [await topic.append(1, make_batch([b"a", b"b"])) for _ in range(2)] == [0, 2]
        found = await topic.fetch(1, 1)
        assert [record.value for batch in found.batches for record in batch.records()] == [b"a", b"b"] * 2
        assert (found.next_offset, found.end_offset, found.start_offset) == (4, 4, 0)
        waits = asyncio.create_task(topic.fetch(1, 4, max_wait_ms=30_000))
        assert (await topic.fetch(0, 0)).next_offset == 0  # held up by nobody who waits
        await topic.append(1, make_batch())
        assert (await waits).next_offset == 5
        with pytest.raises(KafkaError) as caught:
            await topic.fetch(1, 99)
        assert caught.value.code is ErrorCode.OFFSET_OUT_OF_RANGE
        with pytest.raises(KafkaError):
            await topic.append(1, make_batch(timestamp=1 << 50))
        topic.id = bytes([1]) * 16
        with pytest.raises(TopicIdChanged):
            await topic.open()
        topic.close()

    asyncio.run(case())


def test_a_throttled_fetch_raises_a_retriable_error(broker: InProcessBroker, monkeypatch: pytest.MonkeyPatch) -> None:
    topic = AsyncTopic(connection_to(broker.port), "orders")
    topic.leaders = [LeaderAndEpoch(("127.0.0.1", broker.port), 0)]
    monkeypatch.setattr(topic, "_ask_leader", AsyncMock(return_value=FetchResponse(throttle_time_ms=1)))
    with pytest.raises(KafkaError, match="quota") as caught:
        asyncio.run(topic.fetch(0, 0))
    assert caught.value.code.retriable


def test_opening_a_missing_topic_raises_not_found(broker: InProcessBroker) -> None:
    async def case() -> None:
        topic = AsyncTopic(connection_to(broker.port), "nothing")
        with pytest.raises(NotFound, match="There is no topic nothing"):
            await topic.open()
        topic.close()

    asyncio.run(case())


def test_opening_an_invalid_topic_name_raises_its_error(broker: InProcessBroker) -> None:
    async def case() -> None:
        topic = AsyncTopic(connection_to(broker.port), "no topic!")
        with pytest.raises(KafkaError, match="topic no topic!: INVALID_TOPIC_EXCEPTION"):
            await topic.open()
        topic.close()

    asyncio.run(case())


def test_a_frozen_former_leader_is_not_waited_for(broker: InProcessBroker) -> None:
    make_topic(f"127.0.0.1:{broker.port}", "moved", 1, {})

    async def case(frozen: tuple[str, int]) -> None:
        topic = AsyncTopic(connection_to(broker.port), "moved")
        await topic.open()
        topic.leaders[0] = LeaderAndEpoch(frozen, 0)
        topic._responsive = frozen
        topic.brokers.append(frozen)
        with pytest.raises(Unreachable, match="was closed"):  # not a time-out
            await topic.append(0, make_batch())
        assert await topic.append(0, make_batch()) == 0
        topic.id = bytes([1]) * 16
        with pytest.raises(TopicIdChanged):
            await topic.end(0)
        topic.close()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        asyncio.run(case(listener.getsockname()))
