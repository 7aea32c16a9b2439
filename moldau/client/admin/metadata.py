"""Reads brokers, topics and the user's authorized operations with Metadata and DescribeCluster.

Rejections are raised as KafkaError.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property

from moldau.client.errors import NotFound, UnsupportedApi, checked, raise_for_error
from moldau.client.model import (
    OPERATIONS_OMITTED,
    BrokerNode,
    PartitionInfo,
    PartitionKey,
    TopicDescription,
    operation_names,
)
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode
from moldau.core.base.ids import uuid_text
from moldau.core.protocol.messages.describe_cluster import DescribeClusterRequest, DescribeClusterResponse
from moldau.core.protocol.messages.metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
)


@dataclass(frozen=True)
class ClusterState:
    """A snapshot of a cluster's brokers and topics.

    `fenced` has the registered brokers that are down, starting or stopping.
    """

    id: str
    controller: int
    brokers: tuple[BrokerNode, ...]
    topics: tuple[TopicDescription, ...]
    fenced: frozenset[int] = frozenset()
    operations: int = OPERATIONS_OMITTED

    @cached_property
    def alive(self) -> frozenset[int]:
        return frozenset(broker.id for broker in self.brokers)

    @cached_property
    def leaders(self) -> dict[PartitionKey, int]:
        """The leader of each partition that has one."""
        return {(name, part.id): part.leader for name, part in self.partitions() if part.leader in self.alive}

    @cached_property
    def missing(self) -> frozenset[int]:
        """Brokers that are registered or hold replicas, and are not alive."""
        named = {replica for _, part in self.partitions() for replica in part.replicas}
        return (self.fenced | named) - self.alive

    def partitions(self) -> Iterator[tuple[str, PartitionInfo]]:
        for topic in self.topics:
            for part in topic.partitions:
                yield topic.name, part


def cluster_state(brokers: BrokerPool) -> ClusterState:
    """Return the brokers, and the topics that the user may describe.

    Raise Unreachable, LoginFailed or KafkaError on failure.
    """
    metadata = topic_metadata(brokers, None)
    raise_for_error(metadata.error_code)
    try:
        cluster = describe_cluster(brokers, fenced=True)
    except UnsupportedApi:  # older brokers do not support DescribeCluster
        cluster = DescribeClusterResponse(cluster_authorized_operations=OPERATIONS_OMITTED)
    nodes = sorted(metadata.brokers, key=lambda node: node.node_id)
    return ClusterState(
        id=metadata.cluster_id or "",
        controller=metadata.controller_id,
        brokers=tuple(BrokerNode(node.node_id, node.host, node.port, node.rack) for node in nodes),
        topics=described_topics(metadata),
        fenced=frozenset(broker.broker_id for broker in cluster.brokers if broker.is_fenced),
        operations=cluster.cluster_authorized_operations,
    )


def all_topics(brokers: BrokerPool) -> dict[str, TopicDescription]:
    """Return every topic that the user may describe, sorted by name."""
    return {topic.name: topic for topic in described_topics(topic_metadata(brokers, None))}


def describe_topic(brokers: BrokerPool, name: str) -> TopicDescription:
    """Describe a topic. Raise NotFound if it does not exist."""
    metadata = topic_metadata(brokers, [name])
    code = metadata.topics[0].error_code
    if code in (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.INVALID_TOPIC_EXCEPTION):
        raise NotFound(f"topic {name} does not exist")
    raise_for_error(code, resource=f"topic {name}")
    return described_topics(metadata)[0]


def cluster_operations(brokers: BrokerPool) -> frozenset[str]:
    """Return the operations that the user may perform on the cluster, such as CREATE and ALTER."""
    return operation_names(describe_cluster(brokers).cluster_authorized_operations)


def topic_metadata(brokers: BrokerPool, names: list[str] | None) -> MetadataResponse:
    """Return the metadata and authorized operations of the named topics, or of all. No topic is created."""
    topics = None if names is None else [MetadataRequestTopic(name=name) for name in names]
    request = MetadataRequest(topics, allow_auto_topic_creation=False, include_topic_authorized_operations=True)
    return brokers.any.ask(request, MetadataResponse)


def describe_cluster(brokers: BrokerPool, *, fenced: bool = False) -> DescribeClusterResponse:
    """Send DescribeCluster and return the response. `fenced` includes the fenced brokers."""
    request = DescribeClusterRequest(include_cluster_authorized_operations=True, include_fenced_brokers=fenced)
    return checked(brokers.any.ask(request, DescribeClusterResponse))


def described_topics(metadata: MetadataResponse) -> tuple[TopicDescription, ...]:
    """Return the topics of a Metadata response, sorted by name. Skip those that could not be described."""
    return tuple(
        TopicDescription(
            topic.name or "",
            uuid_text(topic.topic_id),
            topic.is_internal,
            tuple(
                PartitionInfo(part.partition_index, part.leader_id, tuple(part.replica_nodes), tuple(part.isr_nodes))
                for part in sorted(topic.partitions, key=lambda part: part.partition_index)
            ),
            topic.topic_authorized_operations,
        )
        for topic in sorted(metadata.topics, key=lambda topic: topic.name or "")
        if topic.error_code in (ErrorCode.NONE, ErrorCode.LEADER_NOT_AVAILABLE)
    )
