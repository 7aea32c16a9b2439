"""Unmodified clients on a topic that checks versions: a conflict, the same record again, and going on after it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import pytest
from aiokafka import AIOKafkaProducer
from confluent_kafka import KafkaException, Producer
from kafka import KafkaProducer

from tests.interop.conftest import NewTopic
from tests.support.brokers.broker_under_test import chosen_name
from tests.support.brokers.process import BrokerProcess

CONDITION = {"moldau.append.condition": "key-version"}

# Sends version N of a key with an id; the offset it got, or the name of the error.
Send = Callable[[int, str], int | str]


@pytest.fixture
def topic(new_topic: NewTopic) -> str:
    if chosen_name() != "moldau":
        pytest.skip("the oracle does not check versions")
    return new_topic(3, **CONDITION)


def headers(version: int, id: str) -> list[tuple[str, bytes]]:
    return [("moldau.version", str(version).encode()), ("moldau.id", id.encode())]


def confluent(broker: BrokerProcess, topic: str, **settings: Any) -> Iterator[Send]:
    common = {"bootstrap.servers": broker.bootstrap, "partitioner": "murmur2_random", "linger.ms": 0, "log_level": 0}
    producer = Producer({**common, **settings})

    def send(version: int, id: str) -> int | str:
        told: list[int | str] = []
        producer.produce(
            topic,
            b"{}",
            b"acc-1",
            headers=headers(version, id),
            on_delivery=lambda error, message: told.append(error.name() if error else message.offset()),
        )
        producer.flush(30)
        return told[0]

    yield send


def confluent_idempotent(broker: BrokerProcess, topic: str) -> Iterator[Send]:
    yield from confluent(broker, topic, **{"enable.idempotence": True})


def kafka_python(broker: BrokerProcess, topic: str) -> Iterator[Send]:
    # With idempotence this client gives up for good after any refused record.
    with closing(KafkaProducer(bootstrap_servers=broker.bootstrap, acks="all", enable_idempotence=False)) as producer:

        def send(version: int, id: str) -> int | str:
            try:
                sent = producer.send(topic, b"{}", b"acc-1", headers=headers(version, id))
                return int(sent.get(30).offset)
            except Exception as error:
                return type(error).__name__

        yield send


def aiokafka(broker: BrokerProcess, topic: str, *, idempotent: bool = False) -> Iterator[Send]:
    with asyncio.Runner() as runner:

        async def start() -> AIOKafkaProducer:
            producer = AIOKafkaProducer(bootstrap_servers=broker.bootstrap, acks="all", enable_idempotence=idempotent)
            await producer.start()
            return producer

        producer = runner.run(start())

        async def once(version: int, id: str) -> int | str:
            try:
                return int((await producer.send_and_wait(topic, b"{}", b"acc-1", headers=headers(version, id))).offset)
            except Exception as error:
                return type(error).__name__

        yield lambda version, id: runner.run(once(version, id))
        runner.run(producer.stop())


def aiokafka_idempotent(broker: BrokerProcess, topic: str) -> Iterator[Send]:
    yield from aiokafka(broker, topic, idempotent=True)


@pytest.mark.parametrize(
    ("client", "refusal"),
    [
        (confluent, "INVALID_RECORD"),
        (confluent_idempotent, "INVALID_RECORD"),
        (kafka_python, "InvalidRecordError"),
        (aiokafka, "PolicyViolationError"),
        (aiokafka_idempotent, "PolicyViolationError"),
    ],
)
def test_a_conflict_is_an_error_that_the_client_knows(
    broker: BrokerProcess, topic: str, client: Callable[..., Iterator[Send]], refusal: str
) -> None:
    clients = client(broker, topic)
    send = next(clients)
    assert send(1, "a") == 0
    assert send(1, "a") == 0  # sent again
    assert send(1, "b") == refusal
    assert send(3, "c") == refusal
    assert send(2, "d") == 1
    assert send(2, "e") == refusal
    assert send(3, "f") == 2
    next(clients, None)


def test_streams_change_together_in_a_transaction(broker: BrokerProcess, topic: str) -> None:
    settings = {"partitioner": "murmur2_random", "transactional.id": "accounts", "linger.ms": 0, "log_level": 0}
    producer = Producer({"bootstrap.servers": broker.bootstrap, **settings})
    other = next(confluent(broker, topic))
    producer.init_transactions(30)
    for commit, versions in ((False, (1, 1)), (True, (1, 1)), (True, (2, 2))):
        producer.begin_transaction()
        for key, version in zip(("acc-1", "acc-2"), versions, strict=True):
            producer.produce(topic, b"{}", key, headers=headers(version, f"t-{version}"))
        producer.flush(30)
        assert other(versions[0] + 1, "x") == "INVALID_RECORD"  # acc-1 is held
        if commit:
            producer.commit_transaction(30)
        else:
            producer.abort_transaction(30)
    producer.begin_transaction()
    producer.produce(topic, b"{}", "acc-1", headers=headers(2, "late"))
    with pytest.raises(KafkaException):
        producer.commit_transaction(30)
    producer.abort_transaction(30)
    assert isinstance(other(3, "y"), int)
