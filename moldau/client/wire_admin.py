"""Admin questions that confluent-kafka cannot ask, over `wire`, answered as plain values.

Refusals come out as `moldau.core.base.errors.KafkaError`.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from moldau.client.admin import Member
from moldau.client.config import Connection
from moldau.client.leaders import Leaders
from moldau.client.wire import BrokerLink, Brokers, checked
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.base.ids import uuid_text
from moldau.core.protocol.codec import decoder
from moldau.core.protocol.messages.consumer_group_describe import (
    Assignment,
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
)
from moldau.core.protocol.messages.consumer_protocol import ConsumerProtocolAssignment
from moldau.core.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopic,
)
from moldau.core.protocol.messages.describe_groups import (
    DescribedGroupMember,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
)
from moldau.core.protocol.messages.describe_log_dirs import DescribeLogDirsRequest, DescribeLogDirsResponse
from moldau.core.protocol.messages.describe_quorum import (
    AskedPartition,
    AskedTopic,
    DescribeQuorumRequest,
    DescribeQuorumResponse,
)
from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from moldau.core.protocol.messages.list_groups import ListGroupsRequest, ListGroupsResponse
from moldau.core.protocol.messages.offset_delete import (
    OffsetDeleteRequest,
    OffsetDeleteRequestPartition,
    OffsetDeleteRequestTopic,
    OffsetDeleteResponse,
)
from moldau.core.protocol.messages.unregister_broker import UnregisterBrokerRequest, UnregisterBrokerResponse
from moldau.core.protocol.registry import APIS

Key = tuple[str, int]

METADATA_TOPIC = "__cluster_metadata"
_ASSIGNMENT_VERSION = 3  # the newest one that we know; later ones only add to it
COORDINATOR_TRIES, COORDINATOR_WAIT_S = 20, 0.25
# What a broker responds to a request for the controller while none is active.
NO_CONTROLLER = frozenset({ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.NOT_CONTROLLER, ErrorCode.REQUEST_TIMED_OUT})
CLASSIC_MEMBER = 0  # a member's type in ConsumerGroupDescribe


@dataclass(frozen=True, slots=True)
class LogDirectory:
    """One log directory of a broker. Sizes in bytes; -1 where the broker does not say."""

    broker: int
    path: str
    error: int
    partitions: int
    bytes: int
    total_bytes: int
    usable_bytes: int


@dataclass(frozen=True, slots=True)
class Replica:
    """One voter or observer of the metadata quorum, and how far its log is.

    `silent_ms`: how long ago the leader heard from it; -1 if it never did, 0 where the broker does not say.
    """

    id: int
    directory_id: str
    role: str
    end_offset: int
    lag: int
    silent_ms: int = 0


@dataclass(frozen=True, slots=True)
class Quorum:
    leader: int
    epoch: int
    high_watermark: int
    replicas: tuple[Replica, ...]


@dataclass(frozen=True, slots=True)
class ServedApi:
    key: int
    name: str
    min_version: int
    max_version: int


@dataclass(frozen=True, slots=True)
class ConsumerMember:
    """A member of a KIP-848 group. `target` is what it shall have, once others have given it up."""

    epoch: int
    protocol: str
    topics: tuple[str, ...]
    pattern: str
    target: tuple[Key, ...]


@dataclass(frozen=True, slots=True)
class ConsumerGroup:
    """What only KIP-848 groups have. Where the epochs differ, members wait for a new assignment."""

    state: str
    epoch: int
    assignment_epoch: int
    members: dict[str, ConsumerMember]


def consumer_group(connection: Connection, name: str) -> ConsumerGroup:
    """A KIP-848 group, by its coordinator."""
    with Brokers(connection) as brokers:
        request = ConsumerGroupDescribeRequest([name])
        (group,) = _coordinator(brokers, name).ask(request, ConsumerGroupDescribeResponse).groups
    checked(group.error_code, group.error_message)
    members = {
        member.member_id: ConsumerMember(
            member.member_epoch,
            # An older broker does not say; it has no others.
            "classic" if member.member_type == CLASSIC_MEMBER else "consumer",
            tuple(sorted(member.subscribed_topic_names)),
            member.subscribed_topic_regex or "",
            assigned_keys(member.target_assignment),
        )
        for member in group.members
    }
    return ConsumerGroup(group.group_state.lower(), group.group_epoch, group.assignment_epoch, members)


def group_states(connection: Connection) -> dict[str, str]:
    """The state of every group, in Kafka's words: librdkafka does not know those of KIP-848 groups."""
    states: dict[str, str] = {}
    with Brokers(connection) as brokers:
        for node_id in sorted(brokers.nodes()):
            answer = brokers.node(node_id).ask(ListGroupsRequest(), ListGroupsResponse)
            checked(answer.error_code)
            states.update((group.group_id, group.group_state.lower()) for group in answer.groups)
    return states


def assigned_keys(assignment: Assignment) -> tuple[Key, ...]:
    """The partitions of a member of a KIP-848 group."""
    return tuple(sorted((topic.topic_name, part) for topic in assignment.topic_partitions for part in topic.partitions))


def _coordinator(brokers: Brokers, group: str) -> BrokerLink:
    return coordinator_of(brokers, group)[0]


def coordinator_of(brokers: Brokers, group: str) -> tuple[BrokerLink, int]:
    """The broker that keeps a group, and its id."""
    for _ in range(COORDINATOR_TRIES):
        found = brokers.any.ask(FindCoordinatorRequest(coordinator_keys=[group]), FindCoordinatorResponse)
        (coordinator,) = found.coordinators
        if coordinator.error_code != ErrorCode.COORDINATOR_NOT_AVAILABLE:
            break
        time.sleep(COORDINATOR_WAIT_S)  # a cluster's first group: the topic of offsets is just being created
    checked(coordinator.error_code, coordinator.error_message)
    return brokers.node(coordinator.node_id), coordinator.node_id


def delete_committed(connection: Connection, group: str, keys: Iterable[Key]) -> None:
    """Delete committed offsets. Raises the first error; what came before it is deleted."""
    topics: dict[str, list[OffsetDeleteRequestPartition]] = {}
    for topic, partition in keys:
        topics.setdefault(topic, []).append(OffsetDeleteRequestPartition(partition))
    request = OffsetDeleteRequest(group, [OffsetDeleteRequestTopic(name, parts) for name, parts in topics.items()])
    with Brokers(connection) as brokers:
        answer = _coordinator(brokers, group).ask(request, OffsetDeleteResponse)
    checked(answer.error_code)
    for topic_answer in answer.topics:
        for part in topic_answer.partitions:
            checked(part.error_code, f"{topic_answer.name}-{part.partition_index} is not to be deleted")


def delete_records(connection: Connection, before: Mapping[Key, int]) -> None:
    """Delete what is below an offset of each partition. Raises Unreachable, KafkaError.

    As `Cluster.delete_records`, for long-running processes: librdkafka may end its process when a broker dies while an
    admin request waits.
    """
    leaders = Leaders(connection)
    try:
        leaders.refresh({topic for topic, _ in before})
        for (topic, partition), offset in before.items():
            leader = leaders.of((topic, partition))
            if leader is None:
                raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, f"{topic}-{partition} has no leader")
            asked = DeleteRecordsTopic(topic, [DeleteRecordsPartition(partition, offset)])
            request = DeleteRecordsRequest([asked], int(connection.timeout_s * 1000))
            (answer,) = leaders.link(leader.address).ask(request, DeleteRecordsResponse).topics
            checked(answer.partitions[0].error_code, f"{topic}-{partition}")
    finally:
        leaders.close()


def classic_members(connection: Connection, group: str) -> list[Member]:
    """The members of a group of the classic protocol; as `Cluster.group`, for long-running processes too."""
    with Brokers(connection) as brokers:
        (found,) = _coordinator(brokers, group).ask(DescribeGroupsRequest([group]), DescribeGroupsResponse).groups
    checked(found.error_code, found.error_message)
    return [
        Member(each.member_id, each.client_id, each.client_host, each.group_instance_id, assigned(each))
        for each in found.members
    ]


def assigned(member: DescribedGroupMember) -> tuple[Key, ...]:
    """The partitions of a member of a classic group."""
    data = bytes(member.member_assignment)
    if not data:  # while the group shares out anew
        return ()
    version = min(int.from_bytes(data[:2], "big"), _ASSIGNMENT_VERSION)
    assignment, _ = decoder(ConsumerProtocolAssignment, version)(data, 2, len(data))
    return tuple(sorted((each.topic, part) for each in assignment.assigned_partitions for part in each.partitions))


def log_directories(connection: Connection) -> list[LogDirectory]:
    """Every log directory of every broker."""
    with Brokers(connection) as brokers:
        return [found for node_id in sorted(brokers.nodes()) for found in broker_directories(brokers, node_id)]


def broker_directories(brokers: Brokers, node_id: int) -> list[LogDirectory]:
    """The log directories of one broker."""
    answer = brokers.node(node_id).ask(DescribeLogDirsRequest(topics=None), DescribeLogDirsResponse)
    checked(answer.error_code)
    found = []
    for result in answer.results:
        parts = [part for topic in result.topics for part in topic.partitions]
        size = sum(part.partition_size for part in parts)
        found.append(
            LogDirectory(
                *(node_id, result.log_dir, result.error_code, len(parts), size),
                *(result.total_bytes, result.usable_bytes),
            )
        )
    return found


def quorum(connection: Connection) -> Quorum:
    """Who keeps the metadata, and how far each is."""
    with Brokers(connection) as brokers:
        return quorum_state(brokers)


def quorum_state(brokers: Brokers) -> Quorum:
    """As `quorum`, over links that stay open."""
    request = DescribeQuorumRequest([AskedTopic(METADATA_TOPIC, [AskedPartition(0)])])
    answer = brokers.any.ask(request, DescribeQuorumResponse)
    checked(answer.error_code, answer.error_message)
    part = answer.topics[0].partitions[0]
    checked(part.error_code, part.error_message)
    ahead = max((state.log_end_offset for state in part.current_voters), default=0)
    now_ms = max((state.last_fetch_timestamp for state in part.current_voters), default=-1)
    replicas = [
        Replica(
            state.replica_id,
            uuid_text(state.replica_directory_id),
            "leader" if state.replica_id == part.leader_id and role == "voter" else role,
            state.log_end_offset,
            max(0, ahead - state.log_end_offset),
            _silent_ms(now_ms, state.last_fetch_timestamp),
        )
        for role, states in (("voter", part.current_voters), ("observer", part.observers))
        for state in states
    ]
    return Quorum(part.leader_id, part.leader_epoch, part.high_watermark, tuple(replicas))


def _silent_ms(now_ms: int, heard_ms: int) -> int:
    """The leader hears itself all the time, so the newest time is now."""
    if now_ms < 0:
        return 0
    return now_ms - heard_ms if heard_ms >= 0 else -1


def unregister_broker(connection: Connection, node_id: int) -> None:
    """Have the cluster forget a broker that is away for good."""
    with Brokers(connection) as brokers:
        answer = brokers.any.ask(UnregisterBrokerRequest(node_id), UnregisterBrokerResponse)
    checked(answer.error_code, answer.error_message)


def served_apis(connection: Connection) -> list[ServedApi]:
    """What the first broker that answers serves, by key."""
    with Brokers(connection) as brokers:
        versions = brokers.any.versions()
    return [
        ServedApi(key, APIS[key].name if key in APIS else "", low, high)
        for key, (low, high) in sorted(versions.items())
    ]
