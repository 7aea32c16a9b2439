"""DeleteRecords (API key 21): deletes the records below an offset. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import array, int16, int32, int64, message, string, struct


@struct
class DeleteRecordsPartition:
    partition_index: int = int32()
    offset: int = int64()


@struct
class DeleteRecordsTopic:
    name: str = string(entity="topicName")
    partitions: list[DeleteRecordsPartition] = array(DeleteRecordsPartition)


@message("request", 21, "0-2", flexible="2+")
class DeleteRecordsRequest:
    """Per partition, the offset below which to delete; -1 means the high watermark."""

    topics: list[DeleteRecordsTopic] = array(DeleteRecordsTopic)
    timeout_ms: int = int32()


@struct
class DeleteRecordsPartitionResult:
    partition_index: int = int32()
    low_watermark: int = int64()
    error_code: int = int16()


@struct
class DeleteRecordsTopicResult:
    name: str = string(entity="topicName")
    partitions: list[DeleteRecordsPartitionResult] = array(DeleteRecordsPartitionResult)


@message("response", 21, "0-2", flexible="2+")
class DeleteRecordsResponse:
    """The new low watermark per partition."""

    throttle_time_ms: int = int32()
    topics: list[DeleteRecordsTopicResult] = array(DeleteRecordsTopicResult)
