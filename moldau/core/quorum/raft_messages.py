"""Builds and parses the Kafka messages that quorum replicas exchange.

Each message has one topic with one partition. Apache Kafka crashes on INVALID_REQUEST as a partition's error, so an
invalid request gets a top-level error.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages import (
    begin_quorum_epoch,
    end_quorum_epoch,
    fetch,
    fetch_snapshot,
    update_raft_voter,
    vote,
)
from moldau.core.quorum.raft import LogEnd, RaftRequest, RaftRequestType
from moldau.core.quorum.snapshot import SnapshotId
from moldau.core.quorum.voters import ReplicaKey, Voter, VoterEndpoint

TOPIC = "__cluster_metadata"
# Kafka's fixed id of the metadata topic.
METADATA_TOPIC_ID = bytes(15) + b"\x01"

FETCH_NAMES_LEADER_SINCE = 17


class QuorumLeadership(NamedTuple):
    """An epoch and its leader (-1: none), with the leader's endpoints if known."""

    epoch: int
    leader_id: int
    endpoints: tuple[VoterEndpoint, ...] = ()

    def at(self, listener: str) -> tuple[int, str, int] | None:
        """Return the leader's (id, host, port), preferring its endpoint on `listener`, or None if it is unknown."""
        if self.leader_id < 0:
            return None
        same = [endpoint for endpoint in self.endpoints if endpoint.name == listener]
        return next(((self.leader_id, endpoint.host, endpoint.port) for endpoint in same or self.endpoints), None)

    def as_reported_to(self, asker: int, led: int = -1) -> QuorumLeadership:
        """Return the epoch and leader to report to another node. `asker` is that node's id.

        In two cases the leader is reported as unknown, because an Apache Kafka node would crash otherwise:

        - The leader's endpoints are unknown.
        - The asking node is itself the leader, but may not know this. For example, it may have lost its disk.

        `led` is an epoch that the asking node remembers leading, according to its request. If `led` is the current
        epoch, the node knows that it is the leader, so the second case does not apply.
        """
        is_known = self.endpoints and (asker != self.leader_id or led == self.epoch)
        return self if is_known else QuorumLeadership(self.epoch, -1)


# --- requests --------------------------------------------------------------------------------------------------------


def election_request(
    sending: RaftRequest, cluster_id: str | None, me: ReplicaKey, end: LogEnd, mine: Iterable[VoterEndpoint]
) -> Any:
    """Build a Vote, BeginQuorumEpoch or EndQuorumEpoch request. `mine` lists this node's controller endpoints."""
    to = sending.to.key
    epoch = sending.epoch
    if sending.ask is RaftRequestType.BEGIN_EPOCH:
        begun = begin_quorum_epoch.BegunEpoch(0, to.directory_id, me.id, epoch)
        topic = begin_quorum_epoch.BegunTopic(TOPIC, [begun])
        endpoints = [begin_quorum_epoch.LeaderEndpoint(*endpoint) for endpoint in mine]
        return begin_quorum_epoch.BeginQuorumEpochRequest(cluster_id, to.id, [topic], endpoints)
    if sending.ask is RaftRequestType.END_EPOCH:
        candidates = [end_quorum_epoch.ReplicaInfo(*key) for key in sending.successors]
        ended = end_quorum_epoch.EndedEpoch(0, me.id, epoch, [key.id for key in sending.successors], candidates)
        return end_quorum_epoch.EndQuorumEpochRequest(
            cluster_id,
            [end_quorum_epoch.EndedTopic(TOPIC, [ended])],
            [end_quorum_epoch.LeaderEndpoint(*endpoint) for endpoint in mine],
        )
    pre_vote = sending.ask is RaftRequestType.PRE_VOTE
    asked = vote.AskedVote(0, epoch, me.id, me.directory_id, to.directory_id, end.epoch, end.offset, pre_vote)
    return vote.VoteRequest(cluster_id, to.id, [vote.AskedTopic(TOPIC, [asked])])


def fetch_request(
    cluster_id: str | None,
    me: ReplicaKey,
    epoch: int,
    end: LogEnd,
    start_offset: int,
    high_watermark: int,
    **limits: Any,
) -> fetch.FetchRequest:
    """Build a Fetch request to the leader of `epoch`, starting at the log end `end`."""
    partition = fetch.FetchPartition(
        0,
        current_leader_epoch=epoch,
        fetch_offset=end.offset,
        last_fetched_epoch=end.epoch,
        log_start_offset=start_offset,
        partition_max_bytes=limits["max_bytes"],
        replica_directory_id=me.directory_id,
        high_watermark=high_watermark,
    )
    return fetch.FetchRequest(
        cluster_id=cluster_id,
        replica_state=fetch.ReplicaState(me.id),
        topics=[fetch.FetchTopic(TOPIC, METADATA_TOPIC_ID, [partition])],
        **limits,
    )


def fetch_snapshot_request(
    cluster_id: str | None, me: ReplicaKey, epoch: int, id: SnapshotId, position: int, max_bytes: int
) -> fetch_snapshot.FetchSnapshotRequest:
    """Build a FetchSnapshot request to the leader of `epoch`, starting at byte `position`."""
    asked = fetch_snapshot.AskedSnapshot(0, epoch, fetch_snapshot.SnapshotId(*id), position, me.directory_id)
    return fetch_snapshot.FetchSnapshotRequest(
        cluster_id, me.id, max_bytes, [fetch_snapshot.AskedTopic(TOPIC, [asked])]
    )


def update_voter_request(cluster_id: str | None, epoch: int, voter: Voter) -> update_raft_voter.UpdateRaftVoterRequest:
    listeners = [update_raft_voter.Listener(*endpoint) for endpoint in voter.endpoints]
    versions = update_raft_voter.KRaftVersionFeature(*voter.kraft_versions)
    return update_raft_voter.UpdateRaftVoterRequest(cluster_id, epoch, *voter.key, listeners, versions)


# --- parsing ---------------------------------------------------------------------------------------------------------


def partition_of(message: Any) -> Any:
    """Return the metadata partition's entry in a request or response.

    Return None if the entry is missing, or if the message has other partitions too.
    """
    topics = message.responses if type(message) is fetch.FetchResponse else message.topics
    if len(topics) != 1 or len(topics[0].partitions) != 1:
        return None
    topic = topics[0]
    partition = topic.partitions[0]
    name, index = _NAMES.get(type(topic), _USUAL_NAMES)
    known = getattr(topic, name) == TOPIC or (name == "topic" and topic.topic_id == METADATA_TOPIC_ID)
    return partition if known and getattr(partition, index) == 0 else None


_USUAL_NAMES = ("topic_name", "partition_index")
# The field names for the topic and the partition in the message types that do not use `_USUAL_NAMES`.
_NAMES: dict[type[Any], tuple[str, str]] = {
    fetch.FetchTopic: ("topic", "partition"),
    fetch.FetchableTopicResponse: ("topic", "partition_index"),
    fetch_snapshot.AskedTopic: ("name", "partition"),
    fetch_snapshot.TopicSnapshot: ("name", "index"),
}


def leadership_of(response: Any, listener: str) -> QuorumLeadership | None:
    """Return the epoch and leader that a response reports, or None. The endpoints get the name `listener`."""
    partition = partition_of(response)
    if partition is None:
        return None
    reported = getattr(partition, "current_leader", partition)
    leader_nodes = (node for node in response.node_endpoints if node.node_id == reported.leader_id)
    endpoints = tuple(VoterEndpoint(listener, node.host, node.port) for node in leader_nodes)
    return QuorumLeadership(reported.leader_epoch, reported.leader_id, endpoints)


def endpoints_of(named: Iterable[Any]) -> tuple[VoterEndpoint, ...]:
    return tuple(VoterEndpoint(listener.name, listener.host, listener.port) for listener in named)


# --- responses -------------------------------------------------------------------------------------------------------


def vote_response(
    code: ErrorCode, leads: QuorumLeadership, listener: str, version: int, *, granted: bool
) -> vote.VoteResponse:
    partition = vote.PartitionData(0, code, leads.leader_id, leads.epoch, granted)
    return vote.VoteResponse(0, [vote.TopicData(TOPIC, [partition])], _nodes(vote, leads, listener, version >= 1))


def begin_epoch_response(
    code: ErrorCode, leads: QuorumLeadership, listener: str, version: int
) -> begin_quorum_epoch.BeginQuorumEpochResponse:
    messages = begin_quorum_epoch
    partition = messages.PartitionData(0, code, leads.leader_id, leads.epoch)
    nodes = _nodes(messages, leads, listener, version >= 1)
    return messages.BeginQuorumEpochResponse(0, [messages.TopicData(TOPIC, [partition])], nodes)


def end_epoch_response(
    code: ErrorCode, leads: QuorumLeadership, listener: str, version: int
) -> end_quorum_epoch.EndQuorumEpochResponse:
    messages = end_quorum_epoch
    partition = messages.PartitionData(0, code, leads.leader_id, leads.epoch)
    nodes = _nodes(messages, leads, listener, version >= 1)
    return messages.EndQuorumEpochResponse(0, [messages.TopicData(TOPIC, [partition])], nodes)


def fetch_response(
    partition: fetch.PartitionData, leads: QuorumLeadership, listener: str, version: int
) -> fetch.FetchResponse:
    partition.current_leader = fetch.LeaderIdAndEpoch(leads.leader_id, leads.epoch)
    topic = fetch.FetchableTopicResponse(TOPIC, METADATA_TOPIC_ID, [partition])
    nodes = _nodes(fetch, leads, listener, version >= FETCH_NAMES_LEADER_SINCE)
    return fetch.FetchResponse(responses=[topic], node_endpoints=nodes)


def fetch_snapshot_response(
    partition: fetch_snapshot.PartitionSnapshot, leads: QuorumLeadership, listener: str, version: int
) -> fetch_snapshot.FetchSnapshotResponse:
    partition.current_leader = fetch_snapshot.LeaderIdAndEpoch(leads.leader_id, leads.epoch)
    topic = fetch_snapshot.TopicSnapshot(TOPIC, [partition])
    nodes = _nodes(fetch_snapshot, leads, listener, version >= 1)
    return fetch_snapshot.FetchSnapshotResponse(topics=[topic], node_endpoints=nodes)


def update_voter_response(
    code: ErrorCode, leads: QuorumLeadership, listener: str
) -> update_raft_voter.UpdateRaftVoterResponse:
    _, host, port = leads.at(listener) or (-1, "", 0)
    leader = update_raft_voter.CurrentLeader(leads.leader_id, leads.epoch, host, port)
    return update_raft_voter.UpdateRaftVoterResponse(0, code, leader)


def _nodes(messages: Any, leads: QuorumLeadership, listener: str, wanted: bool) -> list[Any]:
    """Return a response's list of node endpoints: the leader's address if it is `wanted` and known."""
    where = leads.at(listener) if wanted else None
    return [] if where is None else [messages.NodeEndpoint(*where)]
