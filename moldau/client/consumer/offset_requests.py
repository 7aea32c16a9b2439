"""Asks a partition leader for offsets, by time or by leader epoch."""

from __future__ import annotations

from collections.abc import Mapping

from moldau.client.errors import raise_for_error, read_failure
from moldau.client.model import PartitionKey
from moldau.client.net.broker_connection import BrokerConnection
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.base.options import INT_MAX
from moldau.core.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from moldau.core.protocol.messages.offset_for_leader_epoch import (
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)

# A broker may wait for remote storage for this fraction of the client's timeout. Its error response then arrives before
# the client gives up.
_SEARCH_SHARE = 0.9
REMOTE_HINT = "remote storage may be slow or unavailable"
_SEARCH_FAILED = (ErrorCode.REQUEST_TIMED_OUT, ErrorCode.KAFKA_STORAGE_ERROR)


def list_offsets(
    link: BrokerConnection, leader_epochs: Mapping[PartitionKey, int], timestamp: int, isolation: int, timeout_s: float
) -> dict[PartitionKey, int]:
    """Return each partition's first offset at or after `timestamp`. Raise Unreachable or KafkaError on failure."""
    topics: dict[str, list[ListOffsetsPartition]] = {}
    for (topic, partition), epoch in leader_epochs.items():
        topics.setdefault(topic, []).append(ListOffsetsPartition(partition, epoch, timestamp))
    request = ListOffsetsRequest(-1, isolation, [ListOffsetsTopic(name, parts) for name, parts in topics.items()])
    if timestamp >= 0:
        request.timeout_ms = int(min(_SEARCH_SHARE * timeout_s * 1000, INT_MAX))
    offsets = {}
    for response in link.ask(request, ListOffsetsResponse).topics:
        for result in response.partitions:
            name = f"{response.name}-{result.partition_index}"
            if timestamp >= 0 and result.error_code in _SEARCH_FAILED:
                code = ErrorCode(result.error_code)
                raise KafkaError(code, f"{name} cannot be searched by time ({code.name}): {REMOTE_HINT}")
            raise_for_error(result.error_code, read_failure(result.error_code), resource=name)
            offsets[response.name, result.partition_index] = result.offset
    return offsets


def epoch_end(link: BrokerConnection, key: PartitionKey, leader_epoch: int, epoch: int) -> tuple[int, int]:
    """Return a partition's highest epoch up to `epoch`, and the offset at which that epoch ends."""
    topic, partition = key
    asked = OffsetForLeaderTopic(topic, [OffsetForLeaderPartition(partition, leader_epoch, epoch)])
    response = link.ask(OffsetForLeaderEpochRequest(replica_id=-1, topics=[asked]), OffsetForLeaderEpochResponse)
    (result,) = response.topics[0].partitions
    raise_for_error(result.error_code, resource=f"{topic}-{partition}")
    return result.leader_epoch, result.end_offset
