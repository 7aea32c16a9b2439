"""ElectLeaders (API key 43): preferred and unclean leader elections. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import array, int8, int16, int32, message, string, struct


@struct
class TopicPartitions:
    topic: str = string(entity="topicName")
    partitions: list[int] = array(int32())


@message("request", 43, "0-2", flexible="2+")
class ElectLeadersRequest:
    """The partitions (None means all) and the election type: 0 preferred, 1 unclean."""

    election_type: int = int8("1+")
    topic_partitions: list[TopicPartitions] | None = array(TopicPartitions, nullable="0+")
    timeout_ms: int = int32(default=60000)


@struct
class PartitionResult:
    partition_id: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+")


@struct
class ReplicaElectionResult:
    topic: str = string(entity="topicName")
    partition_result: list[PartitionResult] = array(PartitionResult)


@message("response", 43, "0-2", flexible="2+")
class ElectLeadersResponse:
    throttle_time_ms: int = int32()
    error_code: int = int16("1+")
    replica_election_results: list[ReplicaElectionResult] = array(ReplicaElectionResult)
