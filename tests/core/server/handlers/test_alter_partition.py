"""AlterPartition, as a leader sends it."""

from __future__ import annotations

from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.messages.alter_partition import AlteredPartition, AlteredTopic, AlterPartitionRequest
from moldau.core.server.handlers.alter_partition import alter_partition
from tests.support.metadata.broker_requests import joined
from tests.support.metadata.handler_context import answer, context, started


def test_the_version_says_how_replicas_are_named() -> None:
    node = joined(started(), 2, 3)
    answer(node, node.controller.create_topics([NewTopic("t", assignments=[(0, [2, 3])])]))
    topic = node.controller.image.topics_by_name["t"].id
    epoch = node.controller.image.brokers[2].epoch
    request = AlterPartitionRequest(2, epoch, [AlteredTopic(topic, [AlteredPartition(0, new_isr=[2])])])
    told = answer(node, alter_partition(context(node), request, 2))
    assert told.topics[0].partitions[0].isr == [2]
