"""Users made by an admin client; three clients by SCRAM-SHA-256, and who is refused. Other ways in: test_logins.py."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Iterator
from typing import Any

import kafka
import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import (
    AdminClient,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)

from tests.support.brokers.in_process import InProcessBroker
from tests.support.waiting import wait_until

USERS = 'org.apache.kafka.common.security.plain.PlainLoginModule required user_alice="secret";'
SETTINGS = {
    "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
    "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
    "listener.name.sasl_plaintext.plain.sasl.jaas.config": USERS,
}
PATIENCE_S = 30.0
SCRAM = "SCRAM-SHA-256"
MECHANISMS = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]
pytestmark = pytest.mark.slow


def of_librdkafka(broker: InProcessBroker, mechanism: str, password: str = "secret") -> dict[str, Any]:
    return {
        "bootstrap.servers": f"127.0.0.1:{broker.port}",
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": mechanism,
        "sasl.username": "alice",
        "sasl.password": password,
    }


def of_python(broker: InProcessBroker, mechanism: str, password: str = "secret") -> dict[str, Any]:
    return {
        "bootstrap_servers": f"127.0.0.1:{broker.port}",
        "security_protocol": "SASL_PLAINTEXT",
        "sasl_mechanism": mechanism,
        "sasl_plain_username": "alice",
        "sasl_plain_password": password,
    }


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessBroker]:
    """A broker with one user, who has a credential for every mechanism."""
    with InProcessBroker(tmp_path_factory.mktemp("sasl"), SETTINGS) as broker:
        admin = AdminClient(of_librdkafka(broker, "PLAIN"))
        for mechanism in (ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512):
            wanted = UserScramCredentialUpsertion("alice", ScramCredentialInfo(mechanism, 4096), b"secret")
            for future in admin.alter_user_scram_credentials([wanted]).values():
                future.result(PATIENCE_S)
        found = admin.describe_user_scram_credentials(["alice"])["alice"].result(PATIENCE_S)
        assert [info.iterations for info in found.scram_credential_infos] == [4096, 4096]
        yield broker


def test_confluent_kafka_produces_and_consumes_with_scram(secured: InProcessBroker) -> None:
    topic = f"t-{uuid.uuid4().hex[:12]}"
    settings = of_librdkafka(secured, SCRAM)
    producer = Producer(settings)
    producer.produce(topic, b"v")
    assert producer.flush(PATIENCE_S) == 0
    consumer = Consumer({**settings, "group.id": topic, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    message = consumer.poll(PATIENCE_S)
    assert message is not None
    assert message.value() == b"v"
    consumer.close()


def test_kafka_python_produces_and_consumes_with_scram(secured: InProcessBroker) -> None:
    topic = f"t-{uuid.uuid4().hex[:12]}"
    producer = kafka.KafkaProducer(**of_python(secured, SCRAM))
    producer.send(topic, b"v").get(PATIENCE_S)
    producer.close()
    consumer = kafka.KafkaConsumer(
        auto_offset_reset="earliest", consumer_timeout_ms=int(PATIENCE_S * 1000), **of_python(secured, SCRAM)
    )
    consumer.assign([kafka.TopicPartition(topic, 0)])  # a subscription without a group can miss its partitions
    assert next(consumer).value == b"v"
    consumer.close()


def test_aiokafka_produces_and_consumes_with_scram(secured: InProcessBroker) -> None:
    async def both_ways() -> bytes:
        topic = f"t-{uuid.uuid4().hex[:12]}"
        settings = of_python(secured, SCRAM)
        producer = AIOKafkaProducer(**settings)
        await producer.start()
        await producer.send_and_wait(topic, b"v")
        await producer.stop()
        consumer = AIOKafkaConsumer(topic, auto_offset_reset="earliest", **settings)
        await consumer.start()
        message = await asyncio.wait_for(consumer.getone(), PATIENCE_S)
        await consumer.stop()
        value: bytes = message.value
        return value

    assert asyncio.run(both_ways()) == b"v"


@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_a_wrong_password_gets_nothing(secured: InProcessBroker, mechanism: str) -> None:
    errors: list[str] = []
    admin = AdminClient(
        {**of_librdkafka(secured, mechanism, "wrong"), "error_cb": lambda error: errors.append(error.name())}
    )
    with pytest.raises(KafkaException):
        admin.list_topics(timeout=2)

    def told() -> bool:
        admin.poll(0.1)
        return "_AUTHENTICATION" in errors

    wait_until(told, "the client is told that it may not")
