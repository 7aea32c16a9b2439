"""DescribeQuorum v0-2: returns the state of the metadata quorum.

v1: fetch times. v2: directories, messages, endpoints.

The request must name exactly the metadata partition. Otherwise every requested partition gets an error, as in Kafka.
Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.clock import Clock
from moldau.core.base.errors import ErrorCode
from moldau.core.base.ids import ZERO_UUID
from moldau.core.metadata.topics.topic_names import CLUSTER_METADATA
from moldau.core.protocol.messages.describe_quorum import (
    DescribeQuorumRequest,
    DescribeQuorumResponse,
    Listener,
    Node,
    PartitionData,
    ReplicaState,
    TopicData,
)
from moldau.core.quorum.driver import QuorumDriver
from moldau.core.quorum.leader_state import QuorumReplicaState
from moldau.core.quorum.voters import STATIC_VOTERS
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext

DIRECTORIES_SINCE = 2
NOT_HOSTED = "This server does not host this topic-partition."


@handles(DescribeQuorumRequest)
def describe_quorum(ctx: RequestContext, request: DescribeQuorumRequest, version: int) -> DescribeQuorumResponse:
    asked = [(topic.topic_name, [part.partition_index for part in topic.partitions]) for topic in request.topics]
    if asked != [(CLUSTER_METADATA, [0])]:
        topics = [TopicData(name, [_unknown_partition(index) for index in indexes]) for name, indexes in asked]
        return DescribeQuorumResponse(error_message="", topics=topics)
    quorum = ctx.controller.quorum
    topic = TopicData(CLUSTER_METADATA, [_partition(quorum, ctx.clock, version)])
    response = DescribeQuorumResponse(error_message="", topics=[topic])
    if version >= DIRECTORIES_SINCE:
        response.nodes = [
            Node(voter.key.id, [Listener(*endpoint) for endpoint in voter.endpoints]) for voter in quorum.voters.voters
        ]
    return response


def _unknown_partition(index: int) -> PartitionData:
    return PartitionData(index, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, NOT_HOSTED)


def _partition(quorum: QuorumDriver, clock: Clock, version: int) -> PartitionData:
    """Describe the progress of the quorum's voters and observers. Only the leader knows it."""
    progress = quorum.raft.progress
    if progress is None:
        return PartitionData(0, ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.NOT_LEADER_OR_FOLLOWER.name)
    now_ms = clock.monotonic_ms()
    wall_ms = clock.wall_ms()

    def state(replica: QuorumReplicaState, *, named: bool) -> ReplicaState:
        """Describe one replica's progress. The leader itself is always caught up.

        The directory id is included only if `named` is true.
        """
        directory = replica.key.directory_id if version >= DIRECTORIES_SINCE and named else ZERO_UUID
        if replica is progress.me:
            return ReplicaState(replica.key.id, directory, quorum.end_offset, wall_ms, wall_ms)
        seen = [-1 if at_ms < 0 else wall_ms - now_ms + at_ms for at_ms in (replica.fetched_ms, replica.caught_up_ms)]
        return ReplicaState(replica.key.id, directory, replica.end_offset, *seen)

    logged = quorum.voters.kraft_version > STATIC_VOTERS  # static voters have no directory id
    # Report the directory id as the log has it, because RemoveRaftVoter must match it. That id is zero for a voter that
    # was down during the upgrade of kraft.version.
    voters = [state(progress.voter(key), named=logged and any(key.directory_id)) for key, _, _ in quorum.voters.voters]
    observers = [state(replica, named=True) for replica in progress.observers(quorum.voters, now_ms)]
    watermark = -1 if progress.high_watermark is None else progress.high_watermark
    return PartitionData(0, ErrorCode.NONE, "", quorum.leader_id, quorum.epoch, watermark, voters, observers)
