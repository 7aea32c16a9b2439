"""ListOffsets for many partitions, with one request per leader, and DeleteRecords. Both use our own codec."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from moldau.client.config import Connection
from moldau.client.errors import Unreachable, raise_for_error
from moldau.client.model import PartitionKey, TopicDescription
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.net.leader_cache import LeaderCache
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopic,
)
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
    brokers: BrokerPool, leaders: Mapping[PartitionKey, int], times: Mapping[PartitionKey, int], *, strict: bool = False
) -> dict[PartitionKey, OffsetAndTimestamp]:
    """The first offset at or after a timestamp (ms, LATEST or EARLIEST) in each partition.

    Partitions without a leader or with an error are omitted; unless `strict`, also those whose leader is unreachable.
    """
    by_leader: dict[int, dict[str, list[ListOffsetsPartition]]] = {}
    for key, time_ms in times.items():
        if key in leaders:
            topics = by_leader.setdefault(leaders[key], {})
            topics.setdefault(key[0], []).append(ListOffsetsPartition(key[1], timestamp=time_ms))
    found: dict[PartitionKey, OffsetAndTimestamp] = {}
    for leader, topics in by_leader.items():
        request = ListOffsetsRequest(-1, topics=[ListOffsetsTopic(*each) for each in topics.items()])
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


def topic_offsets(brokers: BrokerPool, topics: Iterable[TopicDescription], timestamp: int) -> dict[PartitionKey, int]:
    """`list_offsets` for all partitions of `topics`. Raises Unreachable."""
    leaders = {(topic.name, part.id): part.leader for topic in topics for part in topic.partitions if part.leader >= 0}
    found = list_offsets(brokers, leaders, dict.fromkeys(leaders, timestamp), strict=True)
    return {key: each.offset for key, each in found.items()}


def delete_records(connection: Connection, before: Mapping[PartitionKey, int]) -> None:
    """Delete the records before an offset in each partition. Raises Unreachable, KafkaError."""
    leaders = LeaderCache(connection)
    try:
        leaders.refresh({topic for topic, _ in before})
        for (topic, partition), offset in before.items():
            leader = leaders.of((topic, partition))
            if leader is None:
                raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, f"{topic}-{partition} has no leader")
            asked = DeleteRecordsTopic(topic, [DeleteRecordsPartition(partition, offset)])
            request = DeleteRecordsRequest([asked], int(connection.timeout_s * 1000))
            (response,) = leaders.link(leader.address).ask(request, DeleteRecordsResponse).topics
            raise_for_error(response.partitions[0].error_code, resource=f"{topic}-{partition}")
    finally:
        leaders.close()
