"""FetchSnapshot (API key 59): reads a metadata snapshot in chunks. Declarations only."""

from __future__ import annotations

from typing import Any

from moldau.core.protocol.messages.vote import NodeEndpoint as NodeEndpoint
from moldau.core.protocol.schema import array, int16, int32, int64, message, nested, records, string, struct, uuid


@struct(frozen=True)
class SnapshotId:
    end_offset: int = int64()
    epoch: int = int32()


@struct(name="PartitionSnapshot")
class AskedSnapshot:
    partition: int = int32()
    current_leader_epoch: int = int32()
    snapshot_id: SnapshotId = nested(SnapshotId)
    position: int = int64()
    replica_directory_id: bytes = uuid("1+", tag=0, ignorable=True)


@struct(name="TopicSnapshot")
class AskedTopic:
    name: str = string(entity="topicName")
    partitions: list[AskedSnapshot] = array(AskedSnapshot)


@message("request", 59, "0-1", flexible="0+")
class FetchSnapshotRequest:
    """The snapshot id and the byte position to read from."""

    cluster_id: str | None = string(nullable="0+", default=None, tag=0)
    replica_id: int = int32(default=-1, entity="brokerId")
    max_bytes: int = int32(default=0x7FFFFFFF)
    topics: list[AskedTopic] = array(AskedTopic)


@struct(frozen=True)
class LeaderIdAndEpoch:
    leader_id: int = int32(entity="brokerId")
    leader_epoch: int = int32()


@struct
class PartitionSnapshot:
    index: int = int32()
    error_code: int = int16()
    snapshot_id: SnapshotId = nested(SnapshotId)
    current_leader: LeaderIdAndEpoch = nested(LeaderIdAndEpoch, tag=0)
    size: int = int64()
    position: int = int64()
    unaligned_records: Any = records()


@struct
class TopicSnapshot:
    name: str = string(entity="topicName")
    partitions: list[PartitionSnapshot] = array(PartitionSnapshot)


@message("response", 59, "0-1", flexible="0+")
class FetchSnapshotResponse:
    """A chunk of the snapshot file, not aligned to batches."""

    throttle_time_ms: int = int32(ignorable=True)
    error_code: int = int16()
    topics: list[TopicSnapshot] = array(TopicSnapshot)
    node_endpoints: list[NodeEndpoint] = array(NodeEndpoint, "1+", tag=0)
