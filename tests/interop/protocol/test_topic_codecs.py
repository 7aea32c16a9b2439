"""Topics with a codec of their own: what clients wrote by another is stored by the topic's, and all can read it."""

from __future__ import annotations

from typing import Any

import confluent_kafka
import pytest

from moldau.core.protocol.batch import read_batches
from tests.support.brokers.process import BrokerProcess
from tests.support.clients.libraries import Confluent, Java, KafkaPython, monotonic
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Topic, fetch_one

VALUES = [b"record %d " % number + b"abcdefgh" * (number % 500) for number in range(1500)]
NUMBERS = {"uncompressed": 0, "gzip": 1, "snappy": 2, "lz4": 3, "zstd": 4}
LEVELS = {
    "gzip": {"compression.gzip.level": "1"},
    "lz4": {"compression.lz4.level": "12"},
    "zstd": {"compression.zstd.level": "19"},
}


def codecs_of(broker: BrokerProcess, topic: str) -> set[int]:
    with Wire(broker.host, broker.port) as wire:
        stored = bytes(fetch_one(wire, Topic(topic)).records)
    return {batch.codec for batch in read_batches(stored, cut_tail=True)}


@pytest.mark.parametrize("codec", NUMBERS)
def test_every_topic_keeps_its_codec(codec: str, broker: BrokerProcess, new_topic: Any) -> None:
    values = VALUES[::10]
    topic = new_topic(1, **{"compression.type": codec}, **LEVELS.get(codec, {}))
    for number, came in enumerate(("none", "gzip", "zstd")):
        part = values[number * 50 : (number + 1) * 50]
        Confluent(broker.bootstrap).produce(topic, part, came)
    assert Confluent(broker.bootstrap).consume(topic, len(values)) == values
    assert codecs_of(broker, topic) == {NUMBERS[codec]}
    KafkaPython.need()
    assert KafkaPython(broker.bootstrap).consume(topic, len(values)) == values


@pytest.mark.external
def test_java_writes_and_reads(broker: BrokerProcess, new_topic: Any) -> None:
    Java.need()
    topic = new_topic(1, **{"compression.type": "lz4"})
    values = monotonic(2000)
    Java(broker.bootstrap).produce(topic, values, "gzip")
    assert Java(broker.bootstrap).consume(topic, len(values)) == values
    assert codecs_of(broker, topic) == {NUMBERS["lz4"]}


def test_pipelined_idempotent_batches_keep_their_order_when_recompressed(broker: BrokerProcess, new_topic: Any) -> None:
    topic = new_topic(1, **{"compression.type": "zstd"})
    settings = {"enable.idempotence": True, "max.in.flight": 5, "batch.num.messages": 50, "linger.ms": 1}
    producer = confluent_kafka.Producer({"bootstrap.servers": broker.bootstrap, **settings})
    errors: list[Any] = []

    def heard(error: Any, _message: Any) -> None:
        errors.append(error)

    for value in VALUES:
        producer.produce(topic, value, partition=0, on_delivery=heard)
        producer.poll(0)
    assert producer.flush(60) == 0
    assert errors == [None] * len(VALUES)
    assert Confluent(broker.bootstrap).consume(topic, len(VALUES)) == VALUES


def test_a_compacted_topic_tells_the_client_which_record_lacks_a_key(broker: BrokerProcess, new_topic: Any) -> None:
    topic = new_topic(1, **{"cleanup.policy": "compact"})
    producer = confluent_kafka.Producer({"bootstrap.servers": broker.bootstrap, "linger.ms": 30_000})
    told: dict[bytes, Any] = {}

    def heard(error: Any, message: Any) -> None:
        told[message.value()] = error and error.name()

    for value, key in ((b"bad", None), (b"good", b"k")):
        producer.produce(topic, value, key, partition=0, on_delivery=heard)
    assert producer.flush(30) == 0
    # librdkafka fails the whole batch, and says of which record it was.
    assert told[b"bad"] == "INVALID_RECORD"
    assert told[b"good"] in ("_INVALID_DIFFERENT_RECORD", "INVALID_RECORD")
