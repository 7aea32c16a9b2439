"""The first and last records of a topic show whether a snapshot makes up for its deleted records."""

from __future__ import annotations

import time
import uuid

import pytest
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.serialization.changes.incomplete_topics import find_loss, has_missed_records
from moldau.serialization.changes.snapshot_marks import SnapshotMark, SnapshotState
from moldau.testing import ThreadedBroker

HOUR_AGO = time.time_ns() // 1_000_000 - 3_600_000
ROW = SnapshotMark(HOUR_AGO, "t", SnapshotState.READING)
LAST = SnapshotMark(HOUR_AGO, "t", SnapshotState.LAST, rows=3)
AFTER = SnapshotMark(HOUR_AGO, "t", SnapshotState.READ, rows=3)
MINUTE = {"retention.ms": "60000"}


@pytest.fixture(scope="module")
def connection():
    with ThreadedBroker() as broker:
        yield Connection.build(broker.bootstrap_servers, "")


def trimmed_topic(connection, partitions, configs) -> str:
    """Create a topic with these snapshot headers, in which each partition has lost one earlier record."""
    topic = uuid.uuid4().hex
    Admin(connection).create_topic(topic, len(partitions), 1, configs)
    producer = Producer({"bootstrap.servers": connection.bootstrap})
    for number, marks in enumerate(partitions):
        for mark in [None, *marks]:
            written = {"timestamp": HOUR_AGO - 1} if mark is None else {"headers": [mark.header]}
            producer.produce(topic, b"{}", partition=number, **written)
    assert producer.flush(10) == 0
    admin = AdminClient({"bootstrap.servers": connection.bootstrap})
    for deleted in admin.delete_records([TopicPartition(topic, at, 1) for at in range(len(partitions))]).values():
        deleted.result()
    return topic


@pytest.mark.slow
@pytest.mark.parametrize(
    ("partitions", "configs", "expected"),
    [
        ([[]], {}, "needs a later snapshot"),
        ([[None, ROW, ROW, LAST, *[AFTER] * 40]], {}, "whole"),
        ([[ROW, ROW], [LAST, AFTER]], {}, "whole"),
        ([[ROW], [LAST, AFTER]], {}, "needs a later snapshot"),
        ([[ROW, ROW, LAST], [AFTER]], {}, "needs a later snapshot"),
        ([[ROW, ROW, LAST], []], {}, "whole"),
        ([[ROW, ROW, LAST], []], MINUTE, "needs a later snapshot"),  # a later change may have expired
        ([[ROW]], {}, "needs the running snapshot"),
        ([[ROW]], MINUTE, "needs a later snapshot"),
        ([[ROW]], {"retention.bytes": "1000000"}, "needs a later snapshot"),
    ],
)
def test_only_a_whole_snapshot_repairs_a_reader(connection, partitions, configs, expected):
    loss = find_loss(connection, trimmed_topic(connection, partitions, configs))
    if loss is None:
        assert expected == "whole"
    else:
        assert expected == ("needs the running snapshot" if loss.snapshot < HOUR_AGO else "needs a later snapshot")


@pytest.mark.parametrize(
    ("offset", "log_start", "has_missed"), [(0, 0, False), (0, 1, True), (5, 5, False), (5, 6, False), (5, 7, True)]
)
def test_a_transaction_marker_is_not_a_missed_record(offset, log_start, has_missed):
    assert has_missed_records(offset, log_start) == has_missed
