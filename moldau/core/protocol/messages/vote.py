"""Vote (API key 52): a candidate requests a vote in the metadata quorum. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import array, boolean, int16, int32, int64, message, string, struct, uint16, uuid


@struct(name="PartitionData")
class AskedVote:
    partition_index: int = int32()
    replica_epoch: int = int32()
    replica_id: int = int32(entity="brokerId")
    replica_directory_id: bytes = uuid("1+", ignorable=True)
    voter_directory_id: bytes = uuid("1+", ignorable=True)
    last_offset_epoch: int = int32()
    last_offset: int = int64()
    pre_vote: bool = boolean("2+")


@struct(name="TopicData")
class AskedTopic:
    topic_name: str = string(entity="topicName")
    partitions: list[AskedVote] = array(AskedVote)


@message("request", 52, "0-2", flexible="0+")
class VoteRequest:
    """The candidate's epoch and log end. Version 1 adds directory ids, and version 2 adds pre-votes."""

    cluster_id: str | None = string(nullable="0+", default=None)
    voter_id: int = int32("1+", ignorable=True, default=-1, entity="brokerId")
    topics: list[AskedTopic] = array(AskedTopic)


@struct
class PartitionData:
    partition_index: int = int32()
    error_code: int = int16()
    leader_id: int = int32(entity="brokerId")
    leader_epoch: int = int32()
    vote_granted: bool = boolean()


@struct
class TopicData:
    topic_name: str = string(entity="topicName")
    partitions: list[PartitionData] = array(PartitionData)


@struct
class NodeEndpoint:
    node_id: int = int32("1+", entity="brokerId")
    host: str = string("1+")
    port: int = uint16("1+")


@message("response", 52, "0-2", flexible="0+")
class VoteResponse:
    """Says whether the vote is granted. It also has the current leader and epoch, as known to the voter."""

    error_code: int = int16()
    topics: list[TopicData] = array(TopicData)
    node_endpoints: list[NodeEndpoint] = array(NodeEndpoint, "1+", tag=0)
