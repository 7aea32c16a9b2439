"""ListOffsets for many partitions, with one request per leader, in our own codec."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from moldau.client.errors import Unreachable
from moldau.client.model import PartitionKey, TopicDescription
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)


class OffsetAndTimestamp(NamedTuple):
    """`offset` is -1 if no record is that new. `timestamp` is the record's; -1 for LATEST and EARLIEST."""

    offset: int
    timestamp: int


def list_offsets(
    brokers: BrokerPool,
    leaders: Mapping[PartitionKey, int],
    times: Mapping[PartitionKey, int],
    *,
    strict: bool = False,
    read_committed: bool = False,
    wait_ms: int = 0,
) -> dict[PartitionKey, OffsetAndTimestamp]:
    """The first offset at or after a timestamp (ms, LATEST or EARLIEST) in each partition.

    Partitions without a leader or with an error are omitted; unless `strict`, also those whose leader is unreachable.
    With `read_committed`, LATEST is the last stable offset. `wait_ms` limits a leader's wait for remote storage.
    """
    by_leader: dict[int, dict[str, list[ListOffsetsPartition]]] = {}
    for key, time_ms in times.items():
        if key in leaders:
            topics = by_leader.setdefault(leaders[key], {})
            topics.setdefault(key[0], []).append(ListOffsetsPartition(key[1], timestamp=time_ms))
    found: dict[PartitionKey, OffsetAndTimestamp] = {}
    for leader, topics in by_leader.items():
        request = ListOffsetsRequest(-1, int(read_committed), [ListOffsetsTopic(*each) for each in topics.items()])
        request.timeout_ms = wait_ms
        try:
            response = brokers.node(leader).ask(request, ListOffsetsResponse)
        except Unreachable:
            if strict:
                raise
            continue
        for topic in response.topics:
            for part in topic.partitions:
                if part.error_code == ErrorCode.NONE:
                    found[topic.name, part.partition_index] = OffsetAndTimestamp(part.offset, part.timestamp)
    return found


def partition_offsets(
    brokers: BrokerPool, leaders: Mapping[PartitionKey, int], keys: Iterable[PartitionKey], timestamp: int
) -> dict[PartitionKey, int]:
    """The offsets of `list_offsets`, for one timestamp."""
    return {key: at.offset for key, at in list_offsets(brokers, leaders, dict.fromkeys(keys, timestamp)).items()}


def topic_offsets(brokers: BrokerPool, topics: Iterable[TopicDescription], timestamp: int) -> dict[PartitionKey, int]:
    """`list_offsets` for all partitions of `topics`. Raises Unreachable."""
    leaders = {(topic.name, part.id): part.leader for topic in topics for part in topic.partitions if part.leader >= 0}
    found = list_offsets(brokers, leaders, dict.fromkeys(leaders, timestamp), strict=True)
    return {key: each.offset for key, each in found.items()}
