"""Lists, describes and deletes groups, and sets their offsets, with our own codec.

Reading all groups takes only a few requests per broker, so the console can poll them. Commands and workers use `Admin`
instead. Rejections are raised as KafkaError.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

from moldau.client.config import Connection
from moldau.client.errors import COORDINATOR_NOT_READY, NotFound, Unreachable, UnsupportedApi, checked, raise_for_error
from moldau.client.grouping import grouped
from moldau.client.groups.group_configs import own_group_configs
from moldau.client.groups.in_flight import GROUPS_MAX, InFlight, records_in_flight
from moldau.client.model import GroupDescription, MemberDescription, PartitionKey, is_authorized
from moldau.client.net.broker_connection import BrokerConnection
from moldau.client.net.broker_pool import GROUP_KEY, BrokerPool, find_coordinator
from moldau.core.base.batching import batched
from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.codec import decoder
from moldau.core.protocol.messages.consumer_group_describe import (
    Assignment,
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
)
from moldau.core.protocol.messages.consumer_protocol import ConsumerProtocolAssignment
from moldau.core.protocol.messages.delete_groups import DeleteGroupsRequest, DeleteGroupsResponse
from moldau.core.protocol.messages.describe_groups import (
    DescribedGroupMember,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
)
from moldau.core.protocol.messages.describe_share_group_offsets import (
    DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequestGroup,
    DescribeShareGroupOffsetsResponse,
)
from moldau.core.protocol.messages.list_groups import ListedGroup, ListGroupsRequest, ListGroupsResponse
from moldau.core.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from moldau.core.protocol.messages.offset_delete import (
    OffsetDeleteRequest,
    OffsetDeleteRequestPartition,
    OffsetDeleteRequestTopic,
    OffsetDeleteResponse,
)
from moldau.core.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchResponse,
)
from moldau.core.protocol.messages.share_group_describe import Assignment as ShareAssignment
from moldau.core.protocol.messages.share_group_describe import ShareGroupDescribeRequest, ShareGroupDescribeResponse
from moldau.security.acl import AclOperation

GroupOffsets = dict[PartitionKey, tuple[int, str]]  # each offset has its commit metadata
_Results = Iterator[tuple[GroupDescription, int, str | None]]  # (description, error code, error message) per group

CLASSIC = "classic"
CONSUMER = "consumer"
SHARE = "share"
STREAMS = "streams"
SHARE_GROUPS_DISABLED = (
    "share groups are disabled in this cluster: `moldau cluster upgrade --feature share.version=1` enables them"
)
# The protocol type of consumers. Other classic groups, such as Connect's workers, have other assignment formats.
CONSUMER_PROTOCOL_TYPE = "consumer"
# These request versions identify topics by name instead of by id. OffsetFetch version 8 also accepts several groups in
# one request.
_BY_NAME = 8
_COMMIT_BY_NAME = 9
COORDINATOR_TRIES = 20
COORDINATOR_WAIT_S = 0.25
_ASSIGNMENT_VERSION = 3  # later versions of an assignment only add fields, so they are decoded as this one
_CLASSIC_MEMBER = 0  # in ConsumerGroupDescribe, the type of a member that uses the classic protocol


@dataclass(frozen=True, slots=True)
class GroupsResult:
    """The groups of a cluster. `silent` gives the reason for each broker whose groups could not be read."""

    groups: dict[str, GroupDescription]
    silent: dict[int, str]
    in_flight: dict[str, InFlight] = field(default_factory=dict)  # by share group name


def all_groups(brokers: BrokerPool) -> GroupsResult:
    """Return every group that the user may describe, with its members and offsets.

    Raise Unreachable only if no broker responds. A rejection raises KafkaError or LoginFailed.
    """
    groups: dict[str, GroupDescription] = {}
    silent: dict[int, str] = {}
    for node_id in sorted(brokers.nodes()):
        try:
            response = brokers.node(node_id).ask(ListGroupsRequest(), ListGroupsResponse)
            if response.error_code == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS:
                silent[node_id] = "it is still loading its groups"
                continue
            raise_for_error(response.error_code)
            for listed in batched(response.groups, GROUPS_MAX):
                groups.update(_describe_listed(brokers.node(node_id), node_id, listed))
        except Unreachable as error:
            silent[node_id] = str(error)
    in_flight = records_in_flight(brokers, (group for group in groups.values() if group.kind == SHARE), silent)
    groups.update({name: replace(groups[name], share_counts=held.counts) for name, held in in_flight.items()})
    return GroupsResult(dict(sorted(groups.items())), silent, in_flight)


def one_group(brokers: BrokerPool, name: str) -> GroupDescription:
    """Describe a group of any type, with its offsets. Raise NotFound if it does not exist."""
    link, node_id = coordinator_of(brokers, name)
    listed = {group.group_id: group for group in link.ask(ListGroupsRequest(), ListGroupsResponse).groups}
    described = _describe_listed(link, node_id, [listed[name]]) if name in listed else {}
    if name not in described:
        raise NotFound(f"group {name} does not exist")
    return described[name]


def describe_group(connection: Connection, name: str, kind: str) -> GroupDescription:
    """Describe a group of the given `kind` (CLASSIC or CONSUMER), with its members but without its offsets."""
    with BrokerPool(connection) as brokers:
        ((group, code, message),) = _DESCRIBE[kind](*coordinator_of(brokers, name), [name], False)
    raise_for_error(code, message)
    return group


def describe_any(link: BrokerConnection, node_id: int, name: str) -> GroupDescription:
    """Describe a consumer group whose protocol is unknown. Try the KIP-848 API first, then the classic API."""
    code: int = ErrorCode.UNSUPPORTED_VERSION
    with suppress(UnsupportedApi):
        ((group, code, message),) = _describe_consumer(link, node_id, [name], False)
    if code in (ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.UNSUPPORTED_VERSION):
        ((group, code, message),) = _describe_classic(link, node_id, [name], False)
    raise_for_error(code, message)
    return group


def group_states(connection: Connection) -> dict[str, str]:
    """Return the state of every group, including the KIP-848 states that librdkafka does not know."""
    with BrokerPool(connection) as brokers:
        return {group.name: group.state for group in _list_groups(brokers)}


def share_groups(brokers: BrokerPool) -> list[GroupDescription]:
    """Return all share groups, which librdkafka does not list, without their members. Raise if any broker fails."""
    return [group for group in _list_groups(brokers) if group.kind == SHARE]


def _list_groups(brokers: BrokerPool) -> Iterator[GroupDescription]:
    """List the groups of all brokers, without members. Raise the first error of any broker."""
    for node_id in sorted(brokers.nodes()):
        response = checked(brokers.node(node_id).ask(ListGroupsRequest(), ListGroupsResponse))
        yield from (_from_listing(group, node_id) for group in response.groups)


def _from_listing(group: ListedGroup, node_id: int) -> GroupDescription:
    return GroupDescription(group.group_id, group.group_state.lower(), (group.group_type or CLASSIC).lower(), node_id)


def find_share_group(brokers: BrokerPool, name: str) -> GroupDescription | None:
    """Return a share group with its members and offsets, or None if no share group has that name."""
    for _ in coordinator_attempts():
        try:
            link, node_id = coordinator_of(brokers, name)
            ((group, code, message),) = _describe_share(link, node_id, [name], True)
        except UnsupportedApi:
            return None
        if code not in COORDINATOR_NOT_READY:
            break
    if code == ErrorCode.UNSUPPORTED_VERSION:
        return _disabled_share_group(link, node_id, name)
    if code in (ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.INVALID_GROUP_ID):
        return None
    raise_for_error(code, message, resource=f"group {name}")
    return next(_with_share_offsets(link, _with_share_configs(link, {name: group})))


def _disabled_share_group(link: BrokerConnection, node_id: int, name: str) -> GroupDescription | None:
    """Return a share group from the coordinator's listing, or None if it is not listed.

    This is the fallback after a downgrade of share.version, when share groups can be listed but not described.
    """
    for group in link.ask(ListGroupsRequest(), ListGroupsResponse).groups:
        if group.group_id == name and group.group_type.lower() == SHARE:
            return replace(_from_listing(group, node_id), offsets_problem=SHARE_GROUPS_DISABLED)
    return None


def coordinator_attempts() -> Iterator[None]:
    """Yield once for each attempt to reach a coordinator, and pause before the next attempt."""
    for _ in range(COORDINATOR_TRIES):
        yield
        time.sleep(COORDINATOR_WAIT_S)


def coordinator_of(brokers: BrokerPool, group: str) -> tuple[BrokerConnection, int]:
    """Return the connection to a group's coordinator, and the coordinator's node id."""
    for _ in coordinator_attempts():
        coordinator = find_coordinator(brokers, GROUP_KEY, group)
        # A new cluster has no coordinator until it has created its offsets topic.
        if coordinator.error_code != ErrorCode.COORDINATOR_NOT_AVAILABLE:
            break
    raise_for_error(coordinator.error_code, coordinator.error_message)
    return brokers.node(coordinator.node_id), coordinator.node_id


def _describe_listed(
    link: BrokerConnection, node_id: int, listed: Collection[ListedGroup]
) -> dict[str, GroupDescription]:
    """Read the members and offsets of the groups that one broker has listed.

    If a group cannot be described, the result has only what the listing says about it.
    """
    groups = {group.group_id: _from_listing(group, node_id) for group in listed}
    for kind, describe in _DESCRIBE.items():
        if names := [name for name, group in groups.items() if group.kind == kind]:
            with suppress(UnsupportedApi):
                results = describe(link, node_id, names, True)
                groups.update((group.name, group) for group, code, _ in results if not code and group.state != "dead")
    wanted = [name for name, group in groups.items() if group.kind in (CLASSIC, CONSUMER, STREAMS)]
    for name, code, offsets in committed_offsets(link, wanted) if wanted else ():
        if not code:
            committed = {key: offset for key, (offset, _) in offsets.items() if offset >= 0}
            groups[name] = replace(groups[name], committed=committed)
    if shared := {name: group for name, group in groups.items() if group.kind == SHARE}:
        groups.update((group.name, group) for group in _with_share_offsets(link, _with_share_configs(link, shared)))
    return groups


def _describe_classic(link: BrokerConnection, node_id: int, names: list[str], operations: bool) -> _Results:
    """Yield (description, error code, error message) for each named classic group."""
    for group in link.ask(DescribeGroupsRequest(names, operations), DescribeGroupsResponse).groups:
        members = tuple(
            MemberDescription(
                member.member_id,
                member.client_id,
                member.client_host,
                member.group_instance_id,
                _classic_assignment(member) if group.protocol_type == CONSUMER_PROTOCOL_TYPE else (),
            )
            for member in sorted(group.members, key=lambda member: member.member_id)
        )
        state = GroupDescription(
            group.group_id,
            group.group_state.lower(),
            CLASSIC,
            node_id,
            group.protocol_data,
            members,
            operations=group.authorized_operations,
        )
        yield state, group.error_code, group.error_message


def _describe_consumer(link: BrokerConnection, node_id: int, names: list[str], operations: bool) -> _Results:
    """Yield (description, error code, error message) for each named KIP-848 consumer group."""
    for group in link.ask(ConsumerGroupDescribeRequest(names, operations), ConsumerGroupDescribeResponse).groups:
        members = tuple(
            MemberDescription(
                member.member_id,
                member.client_id,
                member.client_host,
                member.instance_id,
                _consumer_assignment(member.assignment),
                _consumer_assignment(member.target_assignment),
                member.member_epoch,
                member.member_type == _CLASSIC_MEMBER,  # older brokers omit the type; they have no classic members
                member.subscribed_topic_regex or None,
            )
            for member in sorted(group.members, key=lambda member: member.member_id)
        )
        yield _with_epochs(group, CONSUMER, node_id, members), group.error_code, group.error_message


def _describe_share(link: BrokerConnection, node_id: int, names: list[str], operations: bool) -> _Results:
    """Yield (description, error code, error message) for each named share group."""
    for group in link.ask(ShareGroupDescribeRequest(names, operations), ShareGroupDescribeResponse).groups:
        members = tuple(
            MemberDescription(
                member.member_id,
                member.client_id,
                member.client_host,
                instance_id=None,
                assignment=_consumer_assignment(member.assignment),
                epoch=member.member_epoch,
                classic=False,
            )
            for member in sorted(group.members, key=lambda member: member.member_id)
        )
        yield _with_epochs(group, SHARE, node_id, members), group.error_code, group.error_message


def _with_epochs(group: Any, kind: str, node_id: int, members: tuple[MemberDescription, ...]) -> GroupDescription:
    """Convert the DescribedGroup of a KIP-848 group or a share group to a GroupDescription."""
    return GroupDescription(
        name=group.group_id,
        state=group.group_state.lower(),
        kind=kind,
        coordinator=node_id,
        assignor=group.assignor_name,
        members=members,
        operations=group.authorized_operations,
        epoch=group.group_epoch,
        assignment_epoch=group.assignment_epoch,
    )


_DESCRIBE = {CLASSIC: _describe_classic, CONSUMER: _describe_consumer, SHARE: _describe_share}


def _classic_assignment(member: DescribedGroupMember) -> tuple[PartitionKey, ...]:
    """Decode the partitions that are assigned to a member of a classic consumer group."""
    data = bytes(member.member_assignment)
    if not data:  # the assignment is empty during a rebalance
        return ()
    version = min(int.from_bytes(data[:2], "big"), _ASSIGNMENT_VERSION)
    assignment, _ = decoder(ConsumerProtocolAssignment, version)(data, 2, len(data))
    return tuple(sorted((entry.topic, part) for entry in assignment.assigned_partitions for part in entry.partitions))


def _consumer_assignment(assignment: Assignment | ShareAssignment) -> tuple[PartitionKey, ...]:
    return tuple(sorted((topic.topic_name, part) for topic in assignment.topic_partitions for part in topic.partitions))


def committed_offsets(link: BrokerConnection, names: Iterable[str]) -> Iterator[tuple[str, int, GroupOffsets]]:
    """Yield the name, the error code and the offsets of each consumer group."""
    request = OffsetFetchRequest(groups=[OffsetFetchRequestGroup(name, topics=None) for name in names])
    for group in link.ask(request, OffsetFetchResponse, _BY_NAME).groups:
        parts = {(topic.name, part.partition_index): part for topic in group.topics for part in topic.partitions}
        offsets = {key: (part.committed_offset, part.metadata or "") for key, part in parts.items()}
        yield group.group_id, group.error_code, offsets


def _with_share_configs(link: BrokerConnection, groups: Mapping[str, GroupDescription]) -> dict[str, GroupDescription]:
    """Return the share groups with their configs added, where the user may read the configs."""
    # Ask only about groups whose configs the user may read. Otherwise every poll would add a denial to the audit log.
    names = [name for name, group in groups.items() if is_authorized(group.operations, AclOperation.DESCRIBE_CONFIGS)]
    configs = own_group_configs(link, names)
    return {name: replace(group, share_configs=configs.get(name)) for name, group in groups.items()}


def _with_share_offsets(link: BrokerConnection, groups: Mapping[str, GroupDescription]) -> Iterator[GroupDescription]:
    """Yield the share groups with their start offsets and lags. If a lookup fails, the group has the reason instead."""
    request = DescribeShareGroupOffsetsRequest([DescribeShareGroupOffsetsRequestGroup(name, None) for name in groups])
    try:
        response = link.ask(request, DescribeShareGroupOffsetsResponse)
    except (Unreachable, UnsupportedApi) as error:  # keep the groups; the failure may affect only their offsets
        yield from (replace(group, offsets_problem=str(error)) for group in groups.values())
        return
    for group in response.groups:
        parts = {(topic.topic_name, part.partition_index): part for topic in group.topics for part in topic.partitions}
        starts = {
            key: part.start_offset for key, part in parts.items() if not part.error_code and part.start_offset >= 0
        }
        lags = {key: part.lag if key in starts and part.lag >= 0 else None for key, part in parts.items()}
        code = group.error_code or next((part.error_code for part in parts.values() if part.error_code), 0)
        problem = ErrorCode(code).name if code else ""
        if code == ErrorCode.UNSUPPORTED_VERSION:
            problem = SHARE_GROUPS_DISABLED
        yield replace(groups[group.group_id], committed=starts, share_lag=lags, offsets_problem=problem)


def commit(brokers: BrokerPool, group: str, offsets: Mapping[PartitionKey, int]) -> None:
    """Commit offsets for a group without members.

    If some are rejected, the rest are still committed and the first error is raised.
    """
    for _ in coordinator_attempts():
        codes = send_commit(coordinator_of(brokers, group)[0], group, offsets, {})
        if _COORDINATOR_NOT_READY.isdisjoint(codes.values()):
            break
    why = f"group {group} has members: stop them first, or their commits would overwrite these offsets"
    for (topic, partition), code in codes.items():
        raise_for_error(code, why if code in _HAS_MEMBERS else f"{topic}-{partition}")


def send_commit(
    link: BrokerConnection, group: str, offsets: Mapping[PartitionKey, int], metadata: Mapping[PartitionKey, str]
) -> dict[PartitionKey, int]:
    """Send one OffsetCommit for an empty group, and return the error code of each partition."""
    topics: dict[str, list[OffsetCommitRequestPartition]] = {}
    for (topic, partition), offset in offsets.items():
        part = OffsetCommitRequestPartition(partition, offset, committed_metadata=metadata.get((topic, partition), ""))
        topics.setdefault(topic, []).append(part)
    named = [OffsetCommitRequestTopic(name=name, partitions=parts) for name, parts in topics.items()]
    results = link.ask(OffsetCommitRequest(group, topics=named), OffsetCommitResponse, _COMMIT_BY_NAME).topics
    return {(result.name, row.partition_index): row.error_code for result in results for row in result.partitions}


_COORDINATOR_NOT_READY = frozenset({ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, ErrorCode.NOT_COORDINATOR})
_HAS_MEMBERS = frozenset({ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.ILLEGAL_GENERATION, ErrorCode.STALE_MEMBER_EPOCH})


def delete_group(brokers: BrokerPool, name: str) -> None:
    """Delete an empty group and its offsets. Raise NotFound if the group does not exist."""
    link, _ = coordinator_of(brokers, name)
    for result in link.ask(DeleteGroupsRequest([name]), DeleteGroupsResponse).results:
        if result.error_code == ErrorCode.GROUP_ID_NOT_FOUND:
            raise NotFound(f"group {name} does not exist")
        empty = result.error_code == ErrorCode.NON_EMPTY_GROUP
        raise_for_error(result.error_code, f"group {name} has members: stop them first" if empty else None)


def delete_offsets(brokers: BrokerPool, group: str, keys: Iterable[PartitionKey]) -> None:
    """Delete committed offsets. If some are rejected, the rest are still deleted and the first error is raised."""
    topics = grouped((topic, OffsetDeleteRequestPartition(partition)) for topic, partition in keys)
    request = OffsetDeleteRequest(group, [OffsetDeleteRequestTopic(name, parts) for name, parts in topics.items()])
    response = checked(coordinator_of(brokers, group)[0].ask(request, OffsetDeleteResponse))
    for topic_response in response.topics:
        for part in topic_response.partitions:
            raise_for_error(
                part.error_code, f"the offset of {topic_response.name}-{part.partition_index} cannot be deleted"
            )
