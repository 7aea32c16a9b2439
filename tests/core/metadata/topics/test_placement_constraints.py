"""A cluster of one broker of Moldau (1) and two of Apache Kafka (2 and 3)."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.metadata.configs.config_alteration import AlterConfigOp, ConfigAlteration, ConfigChange
from moldau.core.metadata.image.metadata_image import ResourceType
from moldau.core.metadata.partitions.partition_reassignment import ReassignmentTarget
from moldau.core.metadata.topics import placement_constraints
from moldau.core.metadata.topics.partition_creation import NewPartitions
from moldau.core.metadata.topics.topic_creation import CreatedTopic, NewTopic
from tests.support.metadata.broker_requests import joined
from tests.support.metadata.handler_context import answer, started
from tests.support.metadata.manual_log import Node

OWN = ("moldau.durability", "page-cache")


@pytest.fixture
def node() -> Node:
    return joined(started(), 2, 3)


def create(node: Node, *topics: NewTopic) -> list[CreatedTopic | Refusal]:
    return list(answer(node, node.controller.create_topics(list(topics))).values())


def replicas(node: Node, topic: str) -> set[int]:
    partitions = node.controller.image.topics_by_name[topic].partitions
    return {replica for partition in partitions for replica in partition.replicas}


def test_moldau_brokers_are_told_from_kafka_brokers(node: Node) -> None:
    brokers = node.controller.image.brokers
    assert [id for id, broker in sorted(brokers.items()) if placement_constraints.is_moldau_broker(broker)] == [1]


def test_new_partitions_go_where_the_settings_are_known(node: Node) -> None:
    create(node, NewTopic("ours", 6, 1, configs=[OWN]), NewTopic("any", 6, 1))
    assert (replicas(node, "ours"), replicas(node, "any")) == ({1}, {1, 2, 3})
    assert answer(node, node.controller.create_partitions([NewPartitions("ours", 12)])) == {"ours": None}
    assert replicas(node, "ours") == {1}


def test_a_topic_with_moldau_settings_cannot_be_placed_on_a_kafka_broker(node: Node) -> None:
    placed, copied = create(
        node, NewTopic("a", configs=[OWN], assignments=[(0, [1, 3])]), NewTopic("b", 1, 2, configs=[OWN])
    )
    says = "Broker 3 runs Apache Kafka and does not support moldau.durability"
    assert placed == Refusal(ErrorCode.INVALID_REPLICA_ASSIGNMENT, says)
    assert isinstance(copied, Refusal)
    assert "Apache Kafka's brokers do not support moldau.durability." in str(copied.message)
    create(node, NewTopic("ours", 1, 1, configs=[OWN]))
    moves = [ReassignmentTarget("ours", 0, [3])]
    assert answer(node, node.controller.reassign(moves, factor_may_change=True)) == [placed]
    grown = answer(node, node.controller.create_partitions([NewPartitions("ours", 2, [[3]])]))
    assert grown == {"ours": placed}


def test_a_topic_on_a_kafka_broker_rejects_moldau_settings(node: Node) -> None:
    create(node, NewTopic("there", assignments=[(0, [3])]), NewTopic("here", assignments=[(0, [1])]))
    alterations = [
        ConfigAlteration(ResourceType.TOPIC, name, [ConfigChange(OWN[0], AlterConfigOp.SET, OWN[1])])
        for name in ("there", "here")
    ]
    there, here = answer(node, node.controller.alter_configs(alterations, {}))
    assert there == Refusal(
        ErrorCode.INVALID_CONFIG, "Broker 3 runs Apache Kafka and does not support moldau.durability"
    )
    assert here is None
