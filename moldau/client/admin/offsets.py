"""Looks up offsets of many partitions with our own codec, using one ListOffsets request per leader."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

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
    """The result of an offset lookup by timestamp.

    `offset` is -1 if all records are older. `timestamp` is the record's timestamp, or -1 for LATEST and EARLIEST.
    """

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
    """Return the first offset at or after a timestamp (ms, LATEST or EARLIEST) in each partition.

    Partitions that have an error or no reachable leader are omitted. With `strict`, an unreachable leader raises
    Unreachable instead. With `read_committed`, LATEST is the last stable offset. `wait_ms` limits how long a leader
    waits for remote storage.
    """
    by_leader: dict[int, dict[str, list[ListOffsetsPartition]]] = {}
    for key, time_ms in times.items():
        if key in leaders:
            topics = by_leader.setdefault(leaders[key], {})
            topics.setdefault(key[0], []).append(ListOffsetsPartition(key[1], timestamp=time_ms))
    requests = {}
    for leader, topics in by_leader.items():
        request = ListOffsetsRequest(-1, int(read_committed), [ListOffsetsTopic(*item) for item in topics.items()])
        request.timeout_ms = wait_ms
        requests[leader] = request
    offsets: dict[PartitionKey, OffsetAndTimestamp] = {}
    for response in brokers.ask_nodes(requests, ListOffsetsResponse, strict=strict).values():
        for topic in response.topics:
            for part in topic.partitions:
                if part.error_code == ErrorCode.NONE:
                    offsets[topic.name, part.partition_index] = OffsetAndTimestamp(part.offset, part.timestamp)
    return offsets


def partition_offsets(
    brokers: BrokerPool, leaders: Mapping[PartitionKey, int], keys: Iterable[PartitionKey], timestamp: int
) -> dict[PartitionKey, int]:
    """Return each partition's first offset at or after `timestamp`. Omit partitions whose lookup fails."""
    return {key: at.offset for key, at in list_offsets(brokers, leaders, dict.fromkeys(keys, timestamp)).items()}


def topic_offsets(brokers: BrokerPool, topics: Iterable[TopicDescription], timestamp: int) -> dict[PartitionKey, int]:
    """Return the offset for `timestamp` in each partition of `topics`.

    Partitions that have an error or no leader are omitted. Raise Unreachable if a leader does not respond.
    """
    leaders = {(topic.name, part.id): part.leader for topic in topics for part in topic.partitions if part.leader >= 0}
    results = list_offsets(brokers, leaders, dict.fromkeys(leaders, timestamp), strict=True)
    return {key: result.offset for key, result in results.items()}
