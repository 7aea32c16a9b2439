"""The state of a cluster as one user sees it."""

from __future__ import annotations

from dataclasses import replace

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.admin.configs import describe_topic_configs
from moldau.client.admin.metadata import ClusterState, all_topics, cluster_operations, cluster_state, describe_topic
from moldau.client.admin.offsets import topic_offsets
from moldau.client.config import Connection
from moldau.client.errors import NotFound
from moldau.client.model import (
    LATEST,
    OPERATIONS_OMITTED,
    BrokerNode,
    PartitionInfo,
    TopicDescription,
    is_authorized,
    operation_names,
)
from moldau.client.net.broker_pool import BrokerPool
from moldau.security.acl import AclOperation
from tests.support.wire.topic_admin import make_topic


def test_the_cluster_state_has_brokers_topics_and_authorized_operations(
    brokers: BrokerPool, shared_connection: Connection
) -> None:
    make_topic(shared_connection.bootstrap, "state", 2)
    found = cluster_state(brokers)
    topic = next(each for each in found.topics if each.name == "state")
    (broker,) = found.brokers
    assert [(part.id, part.leader, part.isr) for part in topic.partitions] == [
        (0, broker.id, (1,)),
        (1, broker.id, (1,)),
    ]
    assert (found.controller, found.missing, found.leaders["state", 1]) == (broker.id, frozenset(), broker.id)
    assert is_authorized(topic.operations, AclOperation.DELETE)
    assert is_authorized(found.operations, AclOperation.ALTER)
    assert not topic.internal


def test_brokers_that_are_missing_are_found_from_the_replicas() -> None:
    parts = (
        PartitionInfo(0, 1, (1, 2), (1,)),
        PartitionInfo(id=1, leader=-1, replicas=(3,), isr=()),
        PartitionInfo(2, 3, (3, 1), (3,)),
    )
    state = ClusterState(
        "c",
        1,
        (BrokerNode(id=1, host="a", port=1, rack=None),),
        (TopicDescription("t", "", False, parts),),
        frozenset({4}),
    )
    assert state.missing == {2, 3, 4}
    assert state.leaders == {("t", 0): 1}


def test_authorized_operations_are_read_from_the_bit_field() -> None:
    assert is_authorized(1 << AclOperation.READ, AclOperation.READ)
    assert not is_authorized(1 << AclOperation.READ, AclOperation.WRITE)
    assert is_authorized(OPERATIONS_OMITTED, AclOperation.WRITE)
    assert operation_names(1 << AclOperation.READ | 1 << AclOperation.DESCRIBE) == {"READ", "DESCRIBE"}
    assert "ALTER" in operation_names(OPERATIONS_OMITTED)


def test_a_topic_is_described_until_it_is_deleted(brokers: BrokerPool, shared_connection: Connection) -> None:
    admin = Admin(shared_connection)
    admin.create_topic("life", 3, -1, {})
    topic = describe_topic(brokers, "life")
    assert (len(topic.partitions), topic.replication_factor, "DELETE" in topic.may) == (3, 1, True)
    assert all_topics(brokers)["life"] == topic
    assert admin.topics(["life"]) == [replace(topic, operations=OPERATIONS_OMITTED)]
    assert topic_offsets(brokers, [topic], LATEST) == dict.fromkeys(topic.keys, 0)
    assert "CREATE" in cluster_operations(brokers)
    admin.delete_topic("life")
    for call in (describe_topic, describe_topic_configs):
        with pytest.raises(NotFound):
            call(brokers, "life")
