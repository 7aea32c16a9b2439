"""Share groups as metrics."""

import pytest

from moldau.client.config import Connection
from moldau.client.groups.group_admin import all_groups, delete_group
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.coordinators.share.in_flight import ACCEPT, REJECT, RELEASE, RENEW
from moldau.core.protocol.messages import create_partitions, delete_records
from moldau.core.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicState
from moldau.core.server.metrics import definitions as names
from moldau.core.server.metrics.exporter import MetricsExporter
from tests.support.coordinators.share_queue import Queue, share_broker
from tests.support.deploy.metrics_scrape import Samples, samples
from tests.support.waiting import wait_until
from tests.support.wire.share_member import call
from tests.support.wire.simple_requests import new_topic

GROUP_COUNTERS = (names.SHARE_ACCEPTED, names.SHARE_REDELIVERED, names.SHARE_EXPIRED_LOCKS, names.SHARE_REJECTED)


@pytest.fixture
def queue(tmp_path):
    with share_broker(tmp_path) as broker, Queue(broker) as made:
        made.produce(6)
        yield made
        assert broker.errors == []


def values(queue, *metrics, **labels):
    page = samples(queue.broker)
    labels |= {"group": queue.group, "topic": queue.topic.name, "partition": "0"}
    return [page.get(metric.name, **{name: labels[name] for name in metric.labels}) for metric in metrics]


@pytest.mark.slow
def test_a_working_group_is_counted_and_keeps_its_lag_without_members(queue):
    member = queue.member()
    assert member.fetch() == [(0, 5, 1)]
    assert values(queue, names.BYTES_OUT) == [len(member.result.records)]
    assert member.acknowledge(0, 4, ACCEPT, RELEASE, ACCEPT, REJECT, RENEW) == 0
    for kind, count in {"Accept": 2, "Release": 1, "Reject": 1, "Renew": 1}.items():
        assert values(queue, names.SHARE_ACKNOWLEDGEMENTS, ackType=kind) == [count]
    assert values(queue, names.SHARE_IN_FLIGHT, names.SHARE_LOCKED, names.SHARE_LAG) == [5, 2, 3]
    assert values(queue, names.SHARE_GROUPS, names.SHARE_MEMBERS, state="stable") == [1, 1]
    assert values(queue, names.SHARE_SESSIONS, names.SHARE_SESSION_PARTITIONS) == [1, 1]
    member.leave()
    member.wire.close()
    wait_until(lambda: not samples(queue.broker).labels_of(names.SHARE_LOCKED.name), "the leader drops the group")
    queue.produce(4)
    assert values(queue, names.SHARE_GROUPS, names.SHARE_SESSIONS, names.SHARE_LAG, state="empty") == [1, 0, 7]
    topics = [delete_records.DeleteRecordsTopic(queue.topic.name, [delete_records.DeleteRecordsPartition(0, 8)])]
    call(queue.wire, delete_records.DeleteRecordsRequest(topics, 30_000))
    assert values(queue, names.SHARE_LAG) == [2]
    call(queue.wire, DeleteTopicsRequest([DeleteTopicState(queue.topic.name)], timeout_ms=30_000))
    assert samples(queue.broker).labels_of(names.SHARE_LAG.name) == []


@pytest.mark.slow
def test_a_groups_counters_outlive_its_members_and_end_with_the_group(queue):
    for first, kinds in ((0, [ACCEPT, REJECT]), (2, [ACCEPT, ACCEPT])):
        member = queue.member()
        member.fetch()
        assert member.acknowledge(first, first + 1, *kinds) == 0
        member.leave()
        member.wire.close()
        wait_until(lambda: not samples(queue.broker).labels_of(names.SHARE_LOCKED.name), "the leader drops the group")
    assert values(queue, *GROUP_COUNTERS) == [3, 4, 0, 1]
    with BrokerPool(Connection.build(f"127.0.0.1:{queue.broker.port}", "")) as brokers:
        assert all_groups(brokers).groups[queue.group].share_counts == {(queue.topic.name, 0): (3, 4, 0, 1)}
        delete_group(brokers, queue.group)
    assert samples(queue.broker).labels_of(names.SHARE_ACCEPTED.name) == []


def test_a_partition_that_is_added_while_no_member_runs_has_a_lag(queue):
    queue.member().leave()
    topics = [create_partitions.CreatePartitionsTopic(queue.topic.name, 2, None)]
    call(queue.wire, create_partitions.CreatePartitionsRequest(topics, 5000))
    queue.produce(4, partition=1)
    assert (
        samples(queue.broker).get(names.SHARE_LAG.name, group=queue.group, topic=queue.topic.name, partition="1") == 4
    )


@pytest.mark.slow
def test_expired_dropped_and_deleted_records_are_counted(queue):
    queue.configure({"share.delivery.count.limit": 2, "share.record.lock.duration.ms": 1000})
    member = queue.member()
    for delivery in (1, 2):
        assert member.fetch(wait_ms=600_000) == [(0, 5, delivery)]
    counters = (names.SHARE_EXPIRED, names.SHARE_EXHAUSTED, names.SHARE_DROPPED)
    wait_until(lambda: values(queue, *counters) == [12, 6, 6], "both locks have expired")
    assert values(queue, *GROUP_COUNTERS) == [0, 6, 12, 6]
    queue.produce(2, 1)
    topics = [delete_records.DeleteRecordsTopic(queue.topic.name, [delete_records.DeleteRecordsPartition(0, 8)])]
    call(queue.wire, delete_records.DeleteRecordsRequest(topics, 30_000))
    assert member.fetch() == [(8, 8, 1)]
    assert values(queue, names.SHARE_DELETED) == [2]


def test_written_and_blocked_dead_letters_are_counted(queue):
    new_topic(queue.wire, name="dlq.jobs", errors_deadletterqueue_group_enable="true")
    queue.configure({"errors.deadletterqueue.topic.name": "dlq.jobs", "share.delivery.count.limit": 2})
    member = queue.member()
    for delivery in (1, 2):
        assert member.fetch()[0][2] == delivery
        assert member.acknowledge(0, 1, RELEASE) == 0
    assert values(queue, names.SHARE_DEAD_LETTERS, names.SHARE_EXHAUSTED, names.SHARE_DROPPED) == [2, 2, 0]
    call(queue.wire, DeleteTopicsRequest([DeleteTopicState("dlq.jobs")], timeout_ms=30_000))
    member.acknowledge(2, 4, REJECT)
    assert values(queue, names.SHARE_DEAD_LETTERS, names.SHARE_BLOCKED) == [2, 3]


def test_hidden_names_and_partitions_beyond_the_limit_are_left_out(queue):
    def scrape(partitions_max, hidden=""):
        sources = queue.broker.broker.listeners.monitoring._exporter._sources
        exporter = MetricsExporter(sources, partitions_max, lambda _kind, name: name != hidden)
        return queue.broker.on_loop(lambda: "".join(exporter.pieces()))

    member = queue.member()
    before = Samples(scrape(0)).get(names.SERIES_LEFT_OUT.name)
    member.fetch()
    assert member.acknowledge(0, 0, ACCEPT) == 0
    assert Samples(scrape(0)).get(names.SERIES_LEFT_OUT.name) == before + 3
    for name in (queue.group, queue.topic.name):
        assert name not in scrape(100, hidden=name)
