"""How a partition of several brokers is described: DescribeTopicPartitions, Metadata, DescribeLogDirs."""

from __future__ import annotations

from typing import Any

from moldau.core.protocol.messages.describe_log_dirs import (
    DescribableLogDirTopic,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
)
from moldau.core.protocol.messages.describe_topic_partitions import (
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    TopicRequest,
)
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from tests.conformance.asking import Topic
from tests.conformance.clustered import ClusterAsk, clustered


def describe(ask: ClusterAsk, topic: Topic, *, wait_for: list[int] | None = None) -> Any:
    """The topic's partitions as node 1 has them, once the first one has these replicas."""
    if wait_for is not None:
        ask.becomes(topic, replicas=wait_for)
    return ask.call(DescribeTopicPartitionsRequest([TopicRequest(topic.name)]), DescribeTopicPartitionsResponse, 0)


def show(ask: ClusterAsk, topic: Topic, version: int = 12) -> Any:
    """The same by Metadata, without the brokers: others come and go."""
    request = MetadataRequest([MetadataRequestTopic(name=topic.name)], allow_auto_topic_creation=version < 4)
    answer = ask.quiet(request, MetadataResponse, version)
    ask.note(f"Metadata v{version}", answer.topics)
    return answer


@clustered
def described_with_replicas(ask: ClusterAsk) -> None:
    """Each partition has its leader, its replicas in their order, and who of them is in sync."""
    topic = ask.placed([1, 2], [2, 3], [3, 1])
    for index, replicas in enumerate(([1, 2], [2, 3], [3, 1])):
        ask.becomes(topic, index, leader=replicas[0], isr=replicas)
    describe(ask, topic)
    show(ask, topic)


@clustered
def described_with_a_dead_replica(ask: ClusterAsk) -> None:
    """A replica whose broker does not serve is neither in sync nor online."""
    stranger = ask.pretend(serves=False)
    topic = ask.placed([1, stranger.id])
    ask.becomes(topic, isr=[1])
    describe(ask, topic)
    for version in (4, 7, 12):
        show(ask, topic, version)


@clustered
def described_without_a_leader(ask: ClusterAsk) -> None:
    """Nobody leads what the only broker of it does not serve any more."""
    stranger = ask.pretend()
    topic = ask.placed([stranger.id])
    ask.becomes(topic, leader=stranger.id)
    describe(ask, topic)
    show(ask, topic)
    stranger.beat(want_fence=True)
    ask.becomes(topic, leader=-1)
    describe(ask, topic)
    for version in (1, 7, 12):
        show(ask, topic, version)


@clustered
def described_with_who_may_lead(ask: ClusterAsk) -> None:
    """Below min.insync.replicas those who were in sync last may still lead."""
    stranger, lagging = ask.pretend(), ask.pretend()  # a real replica would soon be in sync again
    topic = ask.placed([stranger.id, 1, lagging.id], min_insync_replicas="3")
    ask.becomes(topic, leader=stranger.id, isr=[stranger.id, 1, lagging.id])
    stranger.say_in_sync(topic, [stranger.id, 1])
    ask.becomes(topic, isr=[stranger.id, 1])
    describe(ask, topic)
    stranger.beat(want_fence=True)
    ask.becomes(topic, leader=1)
    describe(ask, topic)


@clustered
def directories_of_a_follower(ask: ClusterAsk) -> None:
    """Every replica is in a log directory of its own broker, and of no other."""
    topic = ask.placed([1, 2])
    ask.fill(topic, 3)
    ask.until("2 has them", lambda: _directories(ask, topic, 2)[0].partition_size > 0)
    for node in (1, 2, 3):
        parts = _directories(ask, topic, node)
        ask.note(f"on {node}", [(part.partition_index, part.partition_size, part.offset_lag) for part in parts])


def _directories(ask: ClusterAsk, topic: Topic, node: int) -> list[Any]:
    request = DescribeLogDirsRequest([DescribableLogDirTopic(topic.name, [0])])
    answer = ask.node(node).call(request, DescribeLogDirsResponse, 4)
    return [part for home in answer.results for found in home.topics for part in found.partitions]
