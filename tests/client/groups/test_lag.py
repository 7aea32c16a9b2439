"""How far groups are behind, in records and in seconds."""

from __future__ import annotations

import time

import pytest
from confluent_kafka import Producer

from moldau.client.admin.metadata import cluster_state
from moldau.client.config import Connection
from moldau.client.consumer.record_counts import RangeScan, RecordCount
from moldau.client.groups.group_admin import all_groups, commit
from moldau.client.groups.lag import GroupLag, LagReader, PartitionLag, unfinished_records, unread_records
from moldau.client.model import GroupDescription, MemberDescription
from moldau.client.net.broker_pool import BrokerPool
from tests.support.wire.topic_admin import delete_records, make_topic

NOW_MS = int(time.time() * 1000)
AGE_S = 600


def test_lag_is_measured_in_records_and_seconds(brokers: BrokerPool, shared_connection: Connection) -> None:
    make_topic(shared_connection.bootstrap, "late", 2)
    producer = Producer({"bootstrap.servers": shared_connection.bootstrap, "linger.ms": 0})
    for number in range(10):  # one each minute
        producer.produce("late", b"x", partition=0, timestamp=NOW_MS - 1000 * (AGE_S - 60 * number))
        producer.flush()
    commit(brokers, "behind", {("late", 0): 4, ("late", 1): 0})
    commit(brokers, "further", {("late", 0): 1})
    commit(brokers, "there", {("late", 0): 10})
    leaders = cluster_state(brokers).leaders
    reader = LagReader()
    for _ in range(2):  # the second time, times are known
        found = reader.read(brokers, leaders, all_groups(brokers).groups, NOW_MS)
        assert [(name, found[name].records) for name in ("behind", "further", "there")] == [
            ("behind", 6),
            ("further", 9),
            ("there", 0),
        ]
        assert [round(found[name].seconds(NOW_MS) or 0, -1) for name in ("behind", "further", "there")] == [360, 540, 0]
    delete_records(shared_connection, {("late", 0): 3})
    further = reader.read(brokers, leaders, all_groups(brokers).groups, NOW_MS)["further"]
    assert (further.lost, round(further.seconds(NOW_MS) or 0, -1)) == (2, 420)


def test_partitions_with_unknown_offsets_are_counted_apart() -> None:
    group = GroupDescription("g", "stable", "classic", 1)
    parts = (
        PartitionLag("t", partition=0, committed=None, end=5),
        PartitionLag("t", partition=1, committed=3, end=None),
        PartitionLag("t", partition=2, committed=3, end=4),
    )
    lag = GroupLag(group, parts)
    assert (lag.records, lag.unknown, lag.seconds(0)) == (1, 2, None)


def test_a_sink_without_commits_lags_from_the_oldest_record(brokers: BrokerPool, shared_connection: Connection) -> None:
    make_topic(shared_connection.bootstrap, "unread", 2)
    producer = Producer({"bootstrap.servers": shared_connection.bootstrap})
    for _ in range(5):
        producer.produce("unread", b"x", partition=0, timestamp=NOW_MS - 1000 * AGE_S)
    producer.flush()
    delete_records(shared_connection, {("unread", 0): 2})
    member = MemberDescription("m", "c", "h", None, (("unread", 0), ("unread", 1)))
    groups = {
        name: GroupDescription(name, "stable", "classic", 1, members=(member,)) for name in ("connect-s", "other")
    }
    found = LagReader().read(brokers, cluster_state(brokers).leaders, groups, NOW_MS)
    assert [(lag.records, lag.unknown) for lag in found.values()] == [(3, 0), (0, 2)]
    assert round(found["connect-s"].seconds(NOW_MS) or 0, -1) == AGE_S


def test_a_login_that_only_librdkafka_supports_gets_the_offsets_as_upper_bounds(shared_connection: Connection) -> None:
    key_store = shared_connection.with_settings({"security.protocol": "ssl", "ssl.keystore.location": "client.p12"})
    counts = unread_records(key_store, {("t", 0): 3, ("t", 1): 5}, {("t", 0): 10, ("t", 1): 5})
    assert counts == {("t", 0): RecordCount(7, is_exact=False), ("t", 1): RecordCount(0)}


@pytest.mark.parametrize(
    ("records", "share_lag", "count"), [(10, 4, (4, True)), (7, 10, (7, True)), (7, 4, (4, False)), (7, 0, (0, True))]
)
def test_a_share_groups_lag_is_a_bound_if_offsets_are_both_finished_and_without_records(records, share_lag, count):
    assert unfinished_records(RangeScan(("t", 0), 0, 10, records), range(10), share_lag, False) == count
