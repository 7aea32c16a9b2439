"""What is particular to the store on Apache Kafka, beyond the contract suite."""

from __future__ import annotations

import asyncio
import uuid
from collections import Counter
from contextlib import AsyncExitStack, suppress
from random import Random

import pytest
from confluent_kafka import Producer

from moldau.client.admin.admin_client import Admin
from moldau.client.errors import Unreachable
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.eventstore import Conflict, Store, StoreError, StreamCorrupt
from moldau.eventstore.logs.log import EncodedEvent, StreamQuery
from moldau.eventstore.logs.topic_log import TopicLog
from tests.support.apps import bank
from tests.support.apps.accounts import ACCOUNTS, EVENTS, Deposited, Opened
from tests.support.apps.event_store_connections import connection_to
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.process import BrokerProcess
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.external

EVENT = [EncodedEvent("t", b"{}")]


@pytest.fixture
def topic() -> str:
    return f"events-{uuid.uuid4().hex[:8]}"


async def versions(log: TopicLog, stream: str) -> list[int]:
    (page,) = await log.read_streams([StreamQuery(stream)])
    return [event.version for event in page.events]


async def opened(stack: AsyncExitStack, port: int, topic: str, settings: dict[str, str] | None = None) -> TopicLog:
    connection = connection_to(port)
    log = TopicLog(type(connection)(connection.bootstrap, {**connection.settings, **(settings or {})}, 30), topic)
    stack.push_async_callback(log.close)
    await log.open()
    return log


def test_concurrent_appends_share_a_transaction(store_kafka: BrokerProcess, topic: str) -> None:
    async def case() -> None:
        async with AsyncExitStack() as stack:
            log = await opened(stack, store_kafka.port, topic)
            offsets = await asyncio.gather(*(log.append(f"s{n}", EVENT, 0, f"id{n}") for n in range(32)))
            page = await log.fetch(0, 0)
            assert [(e.offset, e.stream, e.id) for e in page.events] == [(n, f"s{n}", f"id{n}") for n in offsets]
            assert page.end_offset == 33  # one marker

    asyncio.run(case())


def test_an_append_that_is_too_large_fails_alone(store_kafka: BrokerProcess, topic: str) -> None:
    make_topic(store_kafka.bootstrap, topic, 1, {"retention.ms": "-1", "max.message.bytes": "2000"})

    async def case() -> None:
        async with AsyncExitStack() as stack:
            log = await opened(stack, store_kafka.port, topic)
            large = [EncodedEvent("t", b"1" * 3000)]
            calls = [log.append("a", EVENT, 0, ""), log.append("b", large, 0, ""), log.append("c", EVENT, 0, "")]
            _, error, _ = await asyncio.gather(*calls, return_exceptions=True)
            assert isinstance(error, KafkaError)
            assert error.code is ErrorCode.MESSAGE_TOO_LARGE
            assert [await versions(log, stream) for stream in "abc"] == [[1], [], [1]]

    asyncio.run(case())


def test_competing_stores_keep_a_rule_over_several_partitions(store_kafka: BrokerProcess, topic: str) -> None:
    done: list[str] = []

    async def transfers(store: Store, name: str) -> None:
        random = Random(name)
        for number in range(4):
            with suppress(bank.Overdrawn):
                await store.atomically(bank.Transfer.draw(random, 6), id=f"{name}-{number}")
                done.append(f"{name}-{number}")

    async def case() -> None:
        async with AsyncExitStack() as stack:
            stores = [Store(topic, bank.EVENTS, bootstrap_servers=store_kafka.bootstrap, partitions=3) for _ in "abc"]
            for store in stores:
                await stack.enter_async_context(store)
            await bank.open_accounts(stores[0], 6)
            await asyncio.gather(*(transfers(store, f"{n}{k}") for n, store in enumerate(stores) for k in "xy"))
            assert len(done) > 6
            assert bank.problems([recorded async for recorded in stores[0].read_all()], 6, done, ()) == []

    asyncio.run(case())


def test_a_lost_commit_response_is_no_conflict(store_kafka: BrokerProcess, topic: str) -> None:
    async def case() -> None:
        async with AsyncExitStack() as stack:
            log, other = [await opened(stack, store_kafka.port, topic) for _ in range(2)]
            transactions = log._kafka_streams()._transactions
            commit = transactions.commit

            async def lose_response() -> None:
                await commit()
                await other.append("a", EVENT, 1, "")
                raise Unreachable("the response was lost")

            transactions.commit = lose_response  # type: ignore[method-assign]
            assert await log.append("a", EVENT, 0, "") == 0
            assert await versions(log, "a") == [1, 2]

    asyncio.run(case())


@pytest.mark.parametrize("stage", ["produce", "commit"])
def test_a_frozen_writer_is_aborted_by_those_who_wait(
    store_kafka: BrokerProcess, topic: str, stage: str, caplog: pytest.LogCaptureFixture
) -> None:
    """Before `produce` it blocks only the queue, and before `commit` also readers."""

    async def case() -> None:
        async with AsyncExitStack() as stack:
            frozen = await opened(stack, store_kafka.port, topic, {"transaction.timeout.ms": "600000"})
            other = await opened(stack, store_kafka.port, topic, {"transaction.timeout.ms": "2000"})
            transactions = frozen._kafka_streams()._transactions
            original = getattr(transactions, stage)
            reached = asyncio.Event()
            thawed = asyncio.Event()

            async def freeze(*arguments: object) -> object:
                reached.set()
                await thawed.wait()
                return await original(*arguments)

            setattr(transactions, stage, freeze)
            late = asyncio.create_task(frozen.append("a", EVENT, 0, "late"))
            await reached.wait()
            await other.append("a", EVENT, 0, "first")
            assert "Aborted the transaction of" in caplog.text
            thawed.set()
            with pytest.raises(Conflict):
                await late
            assert [event.id for event in (await other.fetch(0, 0)).events] == ["first"]

    asyncio.run(case())


def test_writes_go_on_after_the_queue_was_deleted(store_kafka: BrokerProcess, topic: str) -> None:
    async def case() -> None:
        async with AsyncExitStack() as stack:
            log = await opened(stack, store_kafka.port, topic)
            await log.append("a", EVENT, 0, "")
            await asyncio.to_thread(Admin(connection_to(store_kafka.port)).delete_topic, f"{topic}-turns")
            await log.append("a", EVENT, 1, "")
            assert await versions(log, "a") == [1, 2]

    asyncio.run(case())


def test_a_wrong_version_of_a_plain_producer_is_detected(
    store_kafka: BrokerProcess, topic: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def case() -> None:
        async with Store(topic, EVENTS, bootstrap_servers=store_kafka.bootstrap) as store:
            await store.append("a", [Opened("Ann")], expected=0)
            producer = Producer({"bootstrap.servers": store_kafka.bootstrap})
            headers = [("moldau.version", b"1"), ("moldau.type", b"deposited")]
            producer.produce(topic, b'{"type":"deposited","amount":1}', "a", headers=headers)
            assert await asyncio.to_thread(producer.flush, 30) == 0
            with pytest.raises(StreamCorrupt, match="offset 2 has version 1 where version 2 was due"):
                await store.load(ACCOUNTS, "a")
            with pytest.raises(StreamCorrupt):
                await store.append("a", [Deposited(1)], expected=1)
            await store.append("b", [Opened("Bob")], expected=0)
            assert len([recorded async for recorded in store.read_all()]) == 3
            assert "1 records have an unexpected stream version, the first at offset 2" in caplog.text

    asyncio.run(case())


def test_unsuitable_topics_are_rejected_or_warned_about(
    store_kafka: BrokerProcess, topic: str, caplog: pytest.LogCaptureFixture
) -> None:
    for suffix, configs in {"compact": {"cleanup.policy": "compact"}, "default": {}, "other": {}}.items():
        make_topic(store_kafka.bootstrap, f"{topic}-{suffix}", 1, configs)
    make_topic(store_kafka.bootstrap, f"{topic}-limited", 1, {"retention.ms": "604800000"})
    producer = Producer({"bootstrap.servers": store_kafka.bootstrap})
    producer.produce(f"{topic}-other", b"not an event")
    assert producer.flush(30) == 0

    async def case() -> None:
        async with AsyncExitStack() as stack:
            await opened(stack, store_kafka.port, topic)
            assert "old events will be deleted" not in caplog.text
            with pytest.raises(StoreError, match="keeps only the last event"):
                await opened(stack, store_kafka.port, f"{topic}-compact")
            with pytest.raises(StoreError, match="was not created as an event store"):
                await opened(stack, store_kafka.port, f"{topic}-other")
            await opened(stack, store_kafka.port, f"{topic}-default")
            assert "old events will be deleted" not in caplog.text
            await opened(stack, store_kafka.port, f"{topic}-limited")
            assert "retention.ms=604800000: old events will be deleted" in caplog.text

    asyncio.run(case())


async def mirror(source: TopicLog, target: str, topic: str) -> None:
    """Copy the committed events with a plain producer."""
    producer = Producer({"bootstrap.servers": target})
    for event in (await source.fetch(0, 0)).events:
        headers = {"moldau.version": str(event.version), "moldau.type": event.type, "moldau.id": event.id}
        producer.produce(topic, event.data, event.stream, headers=list(headers.items()))
    assert await asyncio.to_thread(producer.flush, 30) == 0


@pytest.mark.parametrize("conditional", [True, False])
def test_a_topic_is_mirrored_to_kafka_and_back(
    store_kafka: BrokerProcess, store_broker: InProcessBroker, topic: str, conditional: bool
) -> None:
    moldau = f"127.0.0.1:{store_broker.port}"
    make_topic(store_kafka.bootstrap, topic, 1, {"retention.ms": "-1"})
    condition = "key-version" if conditional else "none"
    make_topic(moldau, f"{topic}-back", 1, {"retention.ms": "-1", "moldau.append.condition": condition})
    stops = [(store_broker.port, topic), (store_kafka.port, topic), (store_broker.port, f"{topic}-back")]

    async def case() -> None:
        async with AsyncExitStack() as stack:
            previous = None
            for version, (port, name) in enumerate(stops):
                if previous is not None:
                    await mirror(previous, f"127.0.0.1:{port}", name)
                log = previous = await opened(stack, port, name)
                await log.append("a", EVENT, version, f"id{version}")
                with pytest.raises(Conflict):
                    await log.append("a", EVENT, version, "loser")
                (page,) = await log.read_streams([StreamQuery("a", id="id0")])
                assert (page.version, page.found) == (version + 1, (1, 0))

    asyncio.run(case())


def test_a_writer_for_the_other_kind_of_broker_sends_nothing(
    store_kafka: BrokerProcess, store_broker: InProcessBroker, topic: str
) -> None:
    """As after a leader of the other kind was elected: the choice made on opening is wrong."""

    async def case() -> None:
        async with AsyncExitStack() as stack:
            for port, is_checked in ((store_kafka.port, False), (store_broker.port, True)):
                logs = [await opened(stack, port, topic) for _ in range(2)]
                for log in logs:
                    log.is_checked = not is_checked
                calls = [log.append("a", EVENT, 0, f"id{number}") for number, log in enumerate(logs)]
                outcomes = await asyncio.gather(*calls, return_exceptions=True)
                assert Counter(map(type, outcomes)) == {int: 1, Conflict: 1}, outcomes
                assert [event.stream for event in (await logs[0].fetch(0, 0)).events] == ["a"]
                assert any(log.is_checked == is_checked for log in logs)

    asyncio.run(case())
