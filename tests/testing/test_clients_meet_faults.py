"""Unmodified clients understand the errors: one of every API on the way of a record, and each is got over."""

from __future__ import annotations

import asyncio

import aiokafka
import confluent_kafka
import kafka
import pytest

from moldau.testing.faults import Faults
from moldau.testing.threaded import ThreadedBroker
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

PATIENCE_S = 40.0
# An error that the clients try again after, or get over otherwise.
ERRORS = {
    "Metadata": "LEADER_NOT_AVAILABLE",
    "Produce": "NOT_ENOUGH_REPLICAS",
    "FindCoordinator": "COORDINATOR_NOT_AVAILABLE",
    "JoinGroup": "COORDINATOR_LOAD_IN_PROGRESS",
    "SyncGroup": "REBALANCE_IN_PROGRESS",
    "OffsetFetch": "COORDINATOR_LOAD_IN_PROGRESS",
    "ListOffsets": "NOT_LEADER_OR_FOLLOWER",
    "Fetch": "NOT_LEADER_OR_FOLLOWER",
}


def by_confluent(bootstrap: str, topic: str) -> bytes | None:
    producer = confluent_kafka.Producer({"bootstrap.servers": bootstrap, "retry.backoff.ms": 20, "log_level": 0})
    producer.produce(topic, b"one")
    assert producer.flush(PATIENCE_S) == 0
    consumer = confluent_kafka.Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": topic,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "retry.backoff.ms": 20,
            "log_level": 0,
        }
    )
    try:
        consumer.subscribe([topic])
        message = consumer.poll(PATIENCE_S)
        assert message is not None
        assert message.error() is None
        consumer.commit(message, asynchronous=False)
        return message.value()
    finally:
        consumer.close()


def by_kafka_python(bootstrap: str, topic: str) -> bytes | None:
    producer = kafka.KafkaProducer(bootstrap_servers=bootstrap, retry_backoff_ms=20)
    producer.send(topic, b"one").get(timeout=PATIENCE_S)
    producer.close()
    consumer = kafka.KafkaConsumer(
        bootstrap_servers=bootstrap, group_id=topic, auto_offset_reset="earliest", retry_backoff_ms=20
    )
    try:
        # It forgets a topic that it first hears of while it joins.
        wait_until(lambda: bool(consumer.partitions_for_topic(topic)), "it knows the topic")
        consumer.subscribe([topic])
        value: bytes = next(consumer).value
        consumer.commit()
        return value
    finally:
        consumer.close()


def by_aiokafka(bootstrap: str, topic: str) -> bytes | None:
    async def run() -> bytes | None:
        producer = aiokafka.AIOKafkaProducer(bootstrap_servers=bootstrap, retry_backoff_ms=20)
        await producer.start()
        try:
            await producer.send_and_wait(topic, b"one")
        finally:
            await producer.stop()
        consumer = aiokafka.AIOKafkaConsumer(
            topic, bootstrap_servers=bootstrap, group_id=topic, auto_offset_reset="earliest", retry_backoff_ms=20
        )
        await consumer.start()
        try:
            async with asyncio.timeout(PATIENCE_S):
                message = await consumer.getone()
                await consumer.commit()
                return message.value
        finally:
            await consumer.stop()

    return asyncio.run(run())


# kafka-python does not close a socket that is still connecting when its client is closed.
@pytest.mark.filterwarnings("ignore:unclosed <socket:ResourceWarning")
@pytest.mark.parametrize("go_round", [by_confluent, by_kafka_python, by_aiokafka])
def test_each_client_produces_and_consumes_despite_retriable_faults(
    broker: ThreadedBroker, faults: Faults, topic: str, go_round: object
) -> None:
    assert callable(go_round)
    met = {api: faults.fail(api, error) for api, error in ERRORS.items()}
    met["OffsetCommit"] = faults.fail("OffsetCommit", "COORDINATOR_LOAD_IN_PROGRESS")
    assert go_round(broker.bootstrap_servers, topic) == b"one"
    assert {api: fault.hits for api, fault in met.items()} == dict.fromkeys(met, 1)


def test_a_producer_retries_a_failed_init_producer_id(broker: ThreadedBroker, faults: Faults, topic: str) -> None:
    refused = faults.fail("InitProducerId", "COORDINATOR_LOAD_IN_PROGRESS")
    producer = confluent_kafka.Producer(
        {"bootstrap.servers": broker.bootstrap_servers, "enable.idempotence": True, "log_level": 0}
    )
    producer.produce(topic, b"one")
    assert producer.flush(PATIENCE_S) == 0
    assert refused.hits == 1
