"""WriteTxnMarkers (API key 27): writes commit and abort markers to partitions. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import (
    EXTENSION_TAGS_FROM,
    array,
    boolean,
    int8,
    int16,
    int32,
    int64,
    message,
    string,
    struct,
    uuid,
)


@struct
class WritableTxnMarkerTopic:
    name: str = string(entity="topicName")
    partition_indexes: list[int] = array(int32())
    topic_id: bytes = uuid(tag=EXTENSION_TAGS_FROM)  # A Moldau extension, which Apache Kafka ignores.


@struct
class WritableTxnMarker:
    producer_id: int = int64(entity="producerId")
    producer_epoch: int = int16()
    transaction_result: bool = boolean()
    topics: list[WritableTxnMarkerTopic] = array(WritableTxnMarkerTopic)
    coordinator_epoch: int = int32()
    transaction_version: int = int8("2+", default=0, ignorable=True)


@message("request", 27, "1-2", flexible="1+")
class WriteTxnMarkersRequest:
    markers: list[WritableTxnMarker] = array(WritableTxnMarker)


@struct
class WritableTxnMarkerPartitionResult:
    partition_index: int = int32()
    error_code: int = int16()


@struct
class WritableTxnMarkerTopicResult:
    name: str = string(entity="topicName")
    partitions: list[WritableTxnMarkerPartitionResult] = array(WritableTxnMarkerPartitionResult)


@struct
class WritableTxnMarkerResult:
    producer_id: int = int64(entity="producerId")
    topics: list[WritableTxnMarkerTopicResult] = array(WritableTxnMarkerTopicResult)


@message("response", 27, "1-2", flexible="1+")
class WriteTxnMarkersResponse:
    """An error code per marker and partition."""

    markers: list[WritableTxnMarkerResult] = array(WritableTxnMarkerResult)
