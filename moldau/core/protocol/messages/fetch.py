"""Fetch (API key 1): reads record batches from partitions. Declarations only."""

from __future__ import annotations

from typing import Any

from moldau.core.protocol.schema import (
    EXTENSION_TAGS_FROM,
    array,
    boolean,
    int8,
    int16,
    int32,
    int64,
    message,
    nested,
    octets,
    records,
    string,
    struct,
    uuid,
)

STREAMS_TAG = EXTENSION_TAGS_FROM
COUNTS_TAG = EXTENSION_TAGS_FROM + 1


@struct(frozen=True)
class ReplicaState:
    replica_id: int = int32("15+", default=-1, entity="brokerId")
    replica_epoch: int = int64("15+", default=-1)


@struct(frozen=True)
class FetchPartition:
    partition: int = int32()
    current_leader_epoch: int = int32("9+", default=-1, ignorable=True)
    fetch_offset: int = int64()
    last_fetched_epoch: int = int32("12+", default=-1)
    log_start_offset: int = int64("5+", default=-1, ignorable=True)
    partition_max_bytes: int = int32()
    replica_directory_id: bytes = uuid("17+", tag=0, ignorable=True)
    high_watermark: int = int64("18+", default=0x7FFFFFFFFFFFFFFF, tag=1, ignorable=True)


@struct
class FetchTopic:
    topic: str = string("4-12", ignorable=True, entity="topicName")
    topic_id: bytes = uuid("13+", ignorable=True)
    partitions: list[FetchPartition] = array(FetchPartition, interned=True)


@struct
class ForgottenTopic:
    topic: str = string("7-12", ignorable=True, entity="topicName")
    topic_id: bytes = uuid("13+", ignorable=True)
    partitions: list[int] = array(int32(), "7+")


@struct
class StreamQueryData:
    """A Moldau extension that asks for up to `limit` records of one key, with `after < version <= upto`.

    It can also look up an append by its id.
    """

    key: bytes = octets()
    after: int = int64()
    upto: int = int64(default=-1)  # -1 means up to the latest version
    limit: int = int32()
    backwards: bool = boolean()  # return the newest records instead of the oldest
    id: bytes = octets()


@message("request", 1, "4-18", flexible="12+")
class FetchRequest:
    """The offsets to read from, and how long to wait for data."""

    cluster_id: str | None = string("12+", nullable="12+", default=None, tag=0, ignorable=True)
    replica_id: int = int32("4-14", default=-1, entity="brokerId")
    replica_state: ReplicaState = nested(ReplicaState, "15+", tag=1)
    max_wait_ms: int = int32()
    min_bytes: int = int32()
    max_bytes: int = int32(default=0x7FFFFFFF, ignorable=True)
    isolation_level: int = int8(ignorable=True)
    session_id: int = int32("7+", ignorable=True)
    session_epoch: int = int32("7+", default=-1, ignorable=True)
    topics: list[FetchTopic] = array(FetchTopic)
    forgotten_topics_data: list[ForgottenTopic] = array(ForgottenTopic, "7+")
    rack_id: str = string("11+", ignorable=True)
    # If there are queries, the request must name exactly one partition, and all queries read that partition. The field
    # is declared on the request, so that ordinary fetches have no extra cost per partition.
    stream_queries: list[StreamQueryData] | None = array(
        StreamQueryData, "12+", nullable="12+", default=None, tag=STREAMS_TAG, ignorable=True
    )
    counts_only: bool = boolean("12+", tag=COUNTS_TAG, ignorable=True)  # whether the broker may blank the records


@struct(frozen=True)
class EpochEndOffset:
    epoch: int = int32("12+", default=-1)
    end_offset: int = int64("12+", default=-1)


@struct(frozen=True)
class LeaderIdAndEpoch:
    leader_id: int = int32("12+", default=-1, entity="brokerId")
    leader_epoch: int = int32("12+", default=-1)


@struct(frozen=True)
class SnapshotId:
    end_offset: int = int64(default=-1)
    epoch: int = int32(default=-1)


@struct
class AbortedTransaction:
    producer_id: int = int64(entity="producerId")
    first_offset: int = int64()


@struct
class PartitionData:
    partition_index: int = int32()
    error_code: int = int16()
    high_watermark: int = int64()
    last_stable_offset: int = int64(default=-1, ignorable=True)
    log_start_offset: int = int64("5+", default=-1, ignorable=True)
    diverging_epoch: EpochEndOffset = nested(EpochEndOffset, "12+", tag=0)
    current_leader: LeaderIdAndEpoch = nested(LeaderIdAndEpoch, "12+", tag=1)
    snapshot_id: SnapshotId = nested(SnapshotId, "12+", tag=2)
    aborted_transactions: list[AbortedTransaction] | None = array(AbortedTransaction, nullable="0+", ignorable=True)
    preferred_read_replica: int = int32("11+", default=-1, entity="brokerId")
    records: Any = records(nullable="0+")


@struct
class FetchableTopicResponse:
    topic: str = string("4-12", ignorable=True, entity="topicName")
    topic_id: bytes = uuid("13+", ignorable=True)
    partitions: list[PartitionData] = array(PartitionData, memoized=True)


@struct
class NodeEndpoint:
    node_id: int = int32("16+", entity="brokerId")
    host: str = string("16+")
    port: int = int32("16+")
    rack: str | None = string("16+", nullable="16+", default=None)


@struct
class StreamResult:
    """A Moldau extension that answers a query with the key's current version.

    The query may include the id of an append. If that append exists, the result also identifies its last record.
    """

    error_code: int = int16()
    version: int = int64()
    id_version: int = int64()
    id_offset: int = int64(default=-1)


@message("response", 1, "4-18", flexible="12+")
class FetchResponse:
    """The fetched record batches of each partition, as they are stored."""

    throttle_time_ms: int = int32(ignorable=True)
    error_code: int = int16("7+", ignorable=True)
    session_id: int = int32("7+")
    responses: list[FetchableTopicResponse] = array(FetchableTopicResponse)
    node_endpoints: list[NodeEndpoint] = array(NodeEndpoint, "16+", tag=0)
    # The results in request order. Later queries may be left unanswered. The matching batches are in the partition's
    # `records`.
    stream_results: list[StreamResult] | None = array(
        StreamResult, "12+", nullable="12+", default=None, tag=STREAMS_TAG, ignorable=True
    )
