"""EndQuorumEpoch (API key 54): a leader of the metadata quorum resigns. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import array, int16, int32, message, string, struct, uint16, uuid


@struct
class ReplicaInfo:
    candidate_id: int = int32("1+", entity="brokerId")
    candidate_directory_id: bytes = uuid("1+")


@struct(name="PartitionData")
class EndedEpoch:
    partition_index: int = int32()
    leader_id: int = int32(entity="brokerId")
    leader_epoch: int = int32()
    preferred_successors: list[int] = array(int32(), "0", ignorable=True)
    preferred_candidates: list[ReplicaInfo] = array(ReplicaInfo, "1+", ignorable=True)


@struct(name="TopicData")
class EndedTopic:
    topic_name: str = string(entity="topicName")
    partitions: list[EndedEpoch] = array(EndedEpoch)


@struct
class LeaderEndpoint:
    name: str = string("1+")
    host: str = string("1+")
    port: int = uint16("1+")


@message("request", 54, "0-1", flexible="1+")
class EndQuorumEpochRequest:
    """The resigning leader and its preferred successors."""

    cluster_id: str | None = string(nullable="0+", default=None)
    topics: list[EndedTopic] = array(EndedTopic)
    leader_endpoints: list[LeaderEndpoint] = array(LeaderEndpoint, "1+", ignorable=True)


@struct
class PartitionData:
    partition_index: int = int32()
    error_code: int = int16()
    leader_id: int = int32(entity="brokerId")
    leader_epoch: int = int32()


@struct
class TopicData:
    topic_name: str = string(entity="topicName")
    partitions: list[PartitionData] = array(PartitionData)


@struct
class NodeEndpoint:
    node_id: int = int32("1+", entity="brokerId")
    host: str = string("1+")
    port: int = uint16("1+")


@message("response", 54, "0-1", flexible="1+")
class EndQuorumEpochResponse:
    """The leader and epoch that the voter knows."""

    error_code: int = int16()
    topics: list[TopicData] = array(TopicData)
    node_endpoints: list[NodeEndpoint] = array(NodeEndpoint, "1+", tag=0)
