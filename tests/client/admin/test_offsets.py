"""Offsets of many partitions, by time."""

from __future__ import annotations

import pytest
from confluent_kafka import Producer

from moldau.client.admin.offsets import OffsetAndTimestamp, list_offsets
from moldau.client.config import Connection
from moldau.client.errors import Unreachable
from moldau.client.model import EARLIEST, LATEST
from moldau.client.net.broker_pool import BrokerPool
from tests.support.wire.topic_admin import make_topic

NOW_MS = 1_700_000_000_000


def test_offsets_are_listed_by_timestamp(brokers: BrokerPool, shared_connection: Connection) -> None:
    make_topic(shared_connection.bootstrap, "times", 2)
    producer = Producer({"bootstrap.servers": shared_connection.bootstrap, "linger.ms": 0})
    for number in range(3):
        producer.produce("times", b"x", partition=1, timestamp=NOW_MS + number * 1000)
        producer.flush()
    leaders = {("times", 0): 1, ("times", 1): 1, ("times", 2): 9}
    asked = dict.fromkeys([*leaders, ("times", 3)], LATEST)
    assert list_offsets(brokers, leaders, asked) == {
        ("times", 0): OffsetAndTimestamp(0, -1),
        ("times", 1): OffsetAndTimestamp(3, -1),
    }
    assert list_offsets(brokers, leaders, {("times", 1): EARLIEST})["times", 1].offset == 0
    assert list_offsets(brokers, leaders, {("times", 1): NOW_MS + 1}) == {
        ("times", 1): OffsetAndTimestamp(1, NOW_MS + 1000)
    }
    assert list_offsets(brokers, leaders, {("times", 1): NOW_MS + 9000}) == {("times", 1): OffsetAndTimestamp(-1, -1)}
    with pytest.raises(Unreachable, match="broker 9"):
        list_offsets(brokers, leaders, asked, strict=True)
