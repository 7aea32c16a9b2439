"""Writes a few records to a bookkeeping topic with one partition, such as a program's manifest."""

from __future__ import annotations

from collections.abc import Iterable

from confluent_kafka import KafkaError, KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection

_TIMEOUT_S = 30.0


def ensure_small_topic(cluster: Admin, topic: str, configs: dict[str, str]) -> None:
    """Create a topic with one partition, unless it exists."""
    if not cluster.has_topic(topic):
        cluster.create_unless_exists(topic, partitions=1, replication_factor=-1, configs=configs)
        cluster.new_topics([topic])


def append_records(
    connection: Connection, cluster: Admin, topic: str, records: Iterable[tuple[bytes, bytes]], configs: dict[str, str]
) -> int:
    """Write keys and values to a topic with one partition, which is created if necessary. Return the first offset."""
    ensure_small_topic(cluster, topic, configs)
    reports: list[tuple[KafkaError | None, int | None]] = []
    producer = connection.producer({"acks": "all", "linger.ms": 0, "compression.type": "lz4"})
    producer.list_topics(topic, _TIMEOUT_S)  # fetch the leader now, or the first record is delayed by a second
    for key, value in records:
        producer.produce(topic, value, key, 0, lambda error, message: reports.append((error, message.offset())))
        if producer.flush(_TIMEOUT_S):
            raise KafkaException(KafkaError(KafkaError._TIMED_OUT, f"{topic}: the broker does not respond"))
        if reports[-1][0] is not None:
            raise KafkaException(reports[-1][0])
    return reports[0][1] or 0
