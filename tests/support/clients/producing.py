"""Writes a test's input with a real client. For raw Produce requests, see tests/support/wire/simple_requests.py."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from confluent_kafka import KafkaError, KafkaException, Producer

from moldau.client.config import Connection


class ProducerRecord(NamedTuple):
    """A record to write. By default, the producer chooses the partition and uses the current time."""

    value: bytes | str | None
    key: bytes | str | None = None
    partition: int = -1
    timestamp: int = 0
    headers: Any = None


def produce(
    cluster: Connection | str,
    topic: str,
    records: Iterable[ProducerRecord | bytes | str | None],
    *,
    settings: Mapping[str, Any] | None = None,
    timeout_s: float = 60,
) -> None:
    """Write records or bare values with a new producer, and wait until the broker has acknowledged all of them.

    `cluster` is a connection, or the bootstrap servers for a producer with librdkafka's defaults.
    Raise KafkaException with the first delivery error.
    """
    producer = _new_producer(cluster, settings or {})
    errors: list[KafkaError] = []

    def on_delivery(error: KafkaError | None, _message: object) -> None:
        if error is not None:
            errors.append(error)

    for item in records:
        record = item if isinstance(item, ProducerRecord) else ProducerRecord(item)
        while True:
            try:
                producer.produce(topic, **record._asdict(), on_delivery=on_delivery)
                break
            except BufferError:  # the producer's queue is full
                producer.poll(0.1)
    undelivered = producer.flush(timeout_s)
    if errors:
        raise KafkaException(errors[0])
    assert undelivered == 0, f"{undelivered} records for {topic} were not acknowledged within {timeout_s} s"


def _new_producer(cluster: Connection | str, settings: Mapping[str, Any]) -> Producer:
    if isinstance(cluster, str):
        return Producer({"bootstrap.servers": cluster, **settings})
    return cluster.producer(settings)
