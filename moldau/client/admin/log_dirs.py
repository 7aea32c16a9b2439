"""DescribeLogDirs: the brokers' log directories and the sizes of their replicas."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from moldau.client.admin.metadata import describe_cluster
from moldau.client.config import Connection
from moldau.client.errors import raise_for_error
from moldau.client.model import PartitionKey
from moldau.client.net.broker_connection import BrokerConnection
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import MoldauError
from moldau.core.protocol.messages.describe_log_dirs import (
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    DescribeLogDirsResult,
)


@dataclass(frozen=True, slots=True)
class LogDirDescription:
    """One log directory of a broker. Sizes are in bytes, -1 if the broker does not report them."""

    broker: int
    path: str
    error: int
    partitions: int
    bytes: int
    total_bytes: int
    usable_bytes: int


def log_directories(connection: Connection) -> list[LogDirDescription]:
    """Every log directory of every broker."""
    with BrokerPool(connection) as brokers:
        return [found for node_id in sorted(brokers.nodes()) for found in broker_directories(brokers, node_id)]


def fenced_log_directories(connection: Connection) -> dict[int, list[LogDirDescription] | None]:
    """The log directories of each fenced broker; None if it does not respond.

    Metadata omits these brokers, but one that is fenced for its full disk still responds at its address.
    """
    directories: dict[int, list[LogDirDescription] | None] = {}
    with BrokerPool(connection) as brokers:
        for broker in describe_cluster(brokers, fenced=True).brokers:
            if broker.is_fenced:
                try:
                    link = brokers.at((broker.host, broker.port))
                    directories[broker.broker_id] = _directories(broker.broker_id, describe_log_dirs(link))
                except (MoldauError, OSError):
                    directories[broker.broker_id] = None
    return directories


def broker_directories(brokers: BrokerPool, node_id: int) -> list[LogDirDescription]:
    return _directories(node_id, describe_log_dirs(brokers.node(node_id)))


def _directories(node_id: int, results: list[DescribeLogDirsResult]) -> list[LogDirDescription]:
    found = []
    for result in results:
        parts = [part for topic in result.topics for part in topic.partitions]
        size = sum(part.partition_size for part in parts)
        found.append(
            LogDirDescription(
                *(node_id, result.log_dir, result.error_code, len(parts), size),
                *(result.total_bytes, result.usable_bytes),
            )
        )
    return found


def replica_sizes(brokers: BrokerPool) -> Iterator[tuple[PartitionKey, int]]:
    """The bytes of each replica on all brokers. Future replicas are skipped."""
    for node_id in sorted(brokers.nodes()):
        for result in describe_log_dirs(brokers.node(node_id)):
            for topic in result.topics:
                for part in topic.partitions:
                    if not part.is_future_key:
                        yield (topic.name, part.partition_index), part.partition_size


def describe_log_dirs(broker: BrokerConnection) -> list[DescribeLogDirsResult]:
    """With all replicas. Raises KafkaError."""
    response = broker.ask(DescribeLogDirsRequest(topics=None), DescribeLogDirsResponse)
    raise_for_error(response.error_code)
    return response.results
