"""AssignReplicasToDirs (API key 73): a broker reports the log directories of its replicas. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import array, int16, int32, int64, message, struct, uuid


@struct(name="PartitionData")
class PlacedPartition:
    partition_index: int = int32()


@struct(name="TopicData")
class PlacedTopic:
    topic_id: bytes = uuid()
    partitions: list[PlacedPartition] = array(PlacedPartition)


@struct(name="DirectoryData")
class PlacedDirectory:
    id: bytes = uuid()
    topics: list[PlacedTopic] = array(PlacedTopic)


@message("request", 73, "0", flexible="0+")
class AssignReplicasToDirsRequest:
    broker_id: int = int32(entity="brokerId")
    broker_epoch: int = int64(default=-1)
    directories: list[PlacedDirectory] = array(PlacedDirectory)


@struct
class PartitionData:
    partition_index: int = int32()
    error_code: int = int16()


@struct
class TopicData:
    topic_id: bytes = uuid()
    partitions: list[PartitionData] = array(PartitionData)


@struct
class DirectoryData:
    id: bytes = uuid()
    topics: list[TopicData] = array(TopicData)


@message("response", 73, "0", flexible="0+")
class AssignReplicasToDirsResponse:
    """An error code per partition."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    directories: list[DirectoryData] = array(DirectoryData)
