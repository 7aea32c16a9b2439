"""The topic behind a store: how it is made, what is refused, and appends whose answers are lost."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from unittest.mock import AsyncMock

import pytest

from moldau.client.errors import Unreachable
from moldau.client.events.async_topic import AsyncTopic
from moldau.eventstore import Conflict, Store, StoreError
from moldau.eventstore.logs.log import EncodedEvent
from moldau.eventstore.logs.topic_log import TopicLog
from tests.support.apps.accounts import ACCOUNTS, EVENTS, Deposit, Deposited, Opened
from tests.support.apps.event_store_connections import connection_to
from tests.support.brokers.in_process import InProcessBroker
from tests.support.wire.topic_admin import delete_records, make_topic

EVENT = [EncodedEvent("t", b"{}")]


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessBroker]:
    with InProcessBroker(tmp_path_factory.mktemp("broker")) as running:
        yield running


def test_a_topic_of_another_kind_is_refused(broker: InProcessBroker) -> None:
    make_topic(f"127.0.0.1:{broker.port}", "plain", 1, {})

    async def case() -> None:
        with pytest.raises(StoreError, match=r"plain was not created as an event store.*`moldau topic delete plain`"):
            async with Store("plain", EVENTS, bootstrap_servers=f"127.0.0.1:{broker.port}"):
                pass

    asyncio.run(case())


def test_a_topic_keeps_its_partitions(broker: InProcessBroker) -> None:
    async def case() -> None:
        for wanted in (3, 5):
            log = TopicLog(connection_to(broker.port), "three", wanted)
            await log.open()
            assert log.partitions == 3
            await log.close()

    asyncio.run(case())


def test_an_append_whose_answer_was_lost_is_sent_again(broker: InProcessBroker) -> None:
    async def case() -> None:
        log = TopicLog(connection_to(broker.port), "lost", 1)
        await log.open()
        appends = log._topic.append
        lost = [True, False, True]

        async def append(partition: int, batch: bytes) -> int:
            offset = await appends(partition, batch)
            if lost and lost.pop():
                raise Unreachable("the answer was lost")
            return offset

        log._topic.append = append  # type: ignore[method-assign]
        assert await log.append("a", EVENT, 0, "one") == 0
        assert await log.append("a", EVENT, 1, "two") == 1
        with pytest.raises(Conflict):
            await log.append("a", EVENT, 1, "three")
        await log.close()

    asyncio.run(case())


def test_a_broker_that_accepts_a_wrong_version_is_detected(broker: InProcessBroker) -> None:
    """As one that knows the setting from a directory, and does not act on it."""

    async def case() -> None:
        log = TopicLog(connection_to(broker.port), "unchecked", 1)
        await log.open()

        async def append(partition: int, batch: bytes) -> int:
            return 0

        log._topic.append = append  # type: ignore[method-assign]
        with pytest.raises(StoreError, match="accepted a wrong version"):
            await log.append("a", EVENT, 0, "one")
        await log.close()

    asyncio.run(case())


def test_opening_without_a_broker_raises_unreachable() -> None:
    async def case() -> None:
        settings = {"bootstrap.servers": "127.0.0.1:1"}
        with pytest.raises(Unreachable, match=r"no broker answers at 127\.0\.0\.1:1"):
            async with Store("x", [Opened], settings=settings):
                pass

    asyncio.run(case())


def test_the_remaining_events_of_truncated_streams_are_read(broker: InProcessBroker) -> None:
    """By a store that was open, by a new one, and by readers of all events."""
    connection = connection_to(broker.port)

    async def deposits(store: Store) -> list[int]:
        found = [recorded async for recorded in store.read("b")]
        assert found == [recorded async for recorded in store.read_all()]
        return [recorded.version for recorded in found]

    async def case() -> None:
        async with Store("shortened", EVENTS, log=TopicLog(connection, "shortened")) as store:
            await store.append("a", [Opened("Ann"), Deposited(1)])
            await store.append("b", [Opened("Bob"), Deposited(1), Deposited(1)])
            await asyncio.to_thread(delete_records, connection, {("shortened", 0): 3})
            assert await deposits(store) == [2, 3]
            with pytest.raises(StoreError, match="events before version 2 were deleted"):
                await store.load(ACCOUNTS, "b")
            with pytest.raises(StoreError, match="events before version 2 were deleted"):
                await store.handle(ACCOUNTS, "b", Deposit(1))
            async with Store("shortened", EVENTS, log=TopicLog(connection, "shortened")) as other:
                assert await deposits(other) == [2, 3]
                assert (await other.append("b", [Deposited(1)])).version == 4
            assert await deposits(store) == [2, 3, 4]

    asyncio.run(case())


def test_a_log_that_ends_too_soon_says_what_to_do(broker: InProcessBroker) -> None:
    async def case() -> None:
        log = TopicLog(connection_to(broker.port), "short")
        await log.open()
        with pytest.raises(StoreError, match="short-0 ends before offset 7"):
            await log.fetch(0, 7)
        await log.close()

    asyncio.run(case())


@pytest.mark.parametrize(("retention", "warnings"), [("-1", 0), ("1000000", 1)])
def test_a_retention_is_warned_of(
    broker: InProcessBroker, caplog: pytest.LogCaptureFixture, retention: str, warnings: int
) -> None:
    address = f"127.0.0.1:{broker.port}"
    topic = f"kept{retention}"
    make_topic(address, topic, 1, {"moldau.append.condition": "key-version", "retention.ms": retention})

    async def case() -> None:
        async with Store(topic, EVENTS, bootstrap_servers=address):
            assert caplog.text.count("old events will be deleted") == warnings

    asyncio.run(case())


def test_a_store_but_no_tool_removes_the_default_retention(
    broker: InProcessBroker, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    make_topic(f"127.0.0.1:{broker.port}", "declared", 1, {"moldau.append.condition": "key-version"})

    def warns(*, as_tool: bool) -> bool:
        caplog.clear()
        asyncio.run(TopicLog(connection_to(broker.port), "declared", 0 if as_tool else 1).run(AsyncMock()))
        return "retention.ms=604800000: old events will be deleted" in caplog.text

    assert warns(as_tool=True)
    with monkeypatch.context() as patch:
        patch.setattr(AsyncTopic, "ask_controller", AsyncMock(side_effect=Unreachable("no controller")))
        assert warns(as_tool=False)
    assert not warns(as_tool=False)
    assert not warns(as_tool=True)
