"""BeginQuorumEpoch (API key 53): the metadata quorum's new leader announces itself. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.messages.vote import NodeEndpoint as NodeEndpoint
from moldau.core.protocol.schema import array, int16, int32, message, string, struct, uint16, uuid


@struct(name="PartitionData")
class BegunEpoch:
    partition_index: int = int32()
    voter_directory_id: bytes = uuid("1+", ignorable=True)
    leader_id: int = int32(entity="brokerId")
    leader_epoch: int = int32()


@struct(name="TopicData")
class BegunTopic:
    topic_name: str = string(entity="topicName")
    partitions: list[BegunEpoch] = array(BegunEpoch)


@struct
class LeaderEndpoint:
    name: str = string("1+")
    host: str = string("1+")
    port: int = uint16("1+")


@message("request", 53, "0-1", flexible="1+")
class BeginQuorumEpochRequest:
    """The leader and its epoch; from v1, its endpoints."""

    cluster_id: str | None = string(nullable="0+", default=None)
    voter_id: int = int32("1+", ignorable=True, default=-1, entity="brokerId")
    topics: list[BegunTopic] = array(BegunTopic)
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


@message("response", 53, "0-1", flexible="1+")
class BeginQuorumEpochResponse:
    """The leader and epoch that the voter knows."""

    error_code: int = int16()
    topics: list[TopicData] = array(TopicData)
    node_endpoints: list[NodeEndpoint] = array(NodeEndpoint, "1+", tag=0)
