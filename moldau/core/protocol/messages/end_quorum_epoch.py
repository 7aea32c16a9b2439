"""EndQuorumEpoch (API key 54): a leader of the metadata quorum resigns. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.messages.begin_quorum_epoch import LeaderEndpoint as LeaderEndpoint
from moldau.core.protocol.messages.begin_quorum_epoch import PartitionData as PartitionData
from moldau.core.protocol.messages.begin_quorum_epoch import TopicData as TopicData
from moldau.core.protocol.messages.vote import NodeEndpoint as NodeEndpoint
from moldau.core.protocol.schema import array, int16, int32, message, string, struct, uuid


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


@message("request", 54, "0-1", flexible="1+")
class EndQuorumEpochRequest:
    """The resigning leader and its preferred successors."""

    cluster_id: str | None = string(nullable="0+", default=None)
    topics: list[EndedTopic] = array(EndedTopic)
    leader_endpoints: list[LeaderEndpoint] = array(LeaderEndpoint, "1+", ignorable=True)


@message("response", 54, "0-1", flexible="1+")
class EndQuorumEpochResponse:
    """The leader and epoch that the voter knows."""

    error_code: int = int16()
    topics: list[TopicData] = array(TopicData)
    node_endpoints: list[NodeEndpoint] = array(NodeEndpoint, "1+", tag=0)
