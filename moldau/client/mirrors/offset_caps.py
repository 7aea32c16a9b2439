"""Moves group offsets back to the end of a mirror's partitions, so that no group skips the records written next."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from moldau.client.admin.propagation import retry_while
from moldau.client.config import Connection
from moldau.client.errors import COORDINATOR_NOT_READY, checked, raise_for_error
from moldau.client.groups.group_admin import COORDINATOR_WAIT_S, SHARE, GroupOffsets, committed_offsets, send_commit
from moldau.client.groups.in_flight import GROUPS_MAX
from moldau.client.groups.share_offsets import reset_share_offsets
from moldau.client.model import PartitionKey
from moldau.client.net.broker_connection import BrokerConnection
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.batching import batched
from moldau.core.base.errors import ErrorCode, KafkaError, some_of
from moldau.core.protocol.messages import describe_share_group_offsets as share
from moldau.core.protocol.messages.list_groups import ListGroupsRequest, ListGroupsResponse
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse

_HAS_MEMBERS = (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.NON_EMPTY_GROUP)


class _Group(NamedTuple):
    """A group with its offsets, or with the error that prevented reading them."""

    coordinator: BrokerConnection
    is_share: bool
    name: str
    error_code: int
    offsets: GroupOffsets


def cap_offsets(connection: Connection, ends: Mapping[PartitionKey, int]) -> list[str]:
    """Lower the offsets of all groups and share groups to `ends`, and keep their commit metadata.

    Return a sentence for each group that was moved or could not be moved. Raise KafkaError or Unreachable if a
    coordinator is unavailable. The call can be repeated.
    """
    sentences: dict[str, str] = {}

    def cap_all() -> None:
        with BrokerPool(connection) as brokers:
            for group in _all_offsets(brokers):
                if sentence := _cap_group(brokers, group, ends):
                    sentences[group.name] = sentence

    retry_while(KafkaError, cap_all, connection.timeout_s, COORDINATOR_WAIT_S, COORDINATOR_NOT_READY)
    return sorted(sentences.values())


def _all_offsets(brokers: BrokerPool) -> Iterator[_Group]:
    """Yield every group of the cluster with its offsets."""
    request = MetadataRequest([MetadataRequestTopic(name="__consumer_offsets")], allow_auto_topic_creation=False)
    if any(part.leader_id < 0 for part in brokers.any.ask(request, MetadataResponse).topics[0].partitions):
        raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, "some groups have no coordinator: start all brokers")
    for link in map(brokers.node, brokers.nodes()):
        listing = checked(link.ask(ListGroupsRequest(), ListGroupsResponse))
        for is_share, read in ((False, committed_offsets), (True, _start_offsets)):
            groups = [row.group_id for row in listing.groups if (row.group_type.lower() == SHARE) == is_share]
            for names in batched(groups, GROUPS_MAX):
                yield from (_Group(link, is_share, *result) for result in read(link, names))


def _start_offsets(link: BrokerConnection, names: Sequence[str]) -> Iterator[tuple[str, int, GroupOffsets]]:
    """Yield the name, the error code and the start offsets of each share group."""
    asked = [share.DescribeShareGroupOffsetsRequestGroup(name, None) for name in names]
    response = link.ask(share.DescribeShareGroupOffsetsRequest(asked), share.DescribeShareGroupOffsetsResponse)
    for group in response.groups:
        parts = {(topic.topic_name, part.partition_index): part for topic in group.topics for part in topic.partitions}
        code = group.error_code or next((part.error_code for part in parts.values() if part.error_code), 0)
        yield group.group_id, code, {key: (part.start_offset, "") for key, part in parts.items()}


def _cap_group(brokers: BrokerPool, group: _Group, ends: Mapping[PartitionKey, int]) -> str:
    """Lower one group's offsets to `ends`. Return what happened, or an empty string."""
    link, is_share, name, code, offsets = group
    capped = {key: ends[key] for key, (offset, _) in sorted(offsets.items()) if 0 <= ends.get(key, -1) < offset}
    moves = some_of([f"{key[0]}-{key[1]} from {offsets[key][0]} to {end}" for key, end in capped.items()])
    try:
        raise_for_error(code)
        if not capped:
            return ""
        if is_share:
            reset_share_offsets(brokers, name, capped)
        else:
            for commit_code in send_commit(link, name, capped, {key: offsets[key][1] for key in capped}).values():
                raise_for_error(commit_code)
    except KafkaError as error:
        if error.code in COORDINATOR_NOT_READY:
            raise
        why = "it has members" if error.code in _HAS_MEMBERS else error.code.name
        todo = f"Stop it and reset its offsets: {moves}" if capped else "Compare its offsets with the partitions' ends"
        return f"Group {name} could not be moved back ({why}), and may skip new records. {todo}."
    return f"Group {name} was moved back: {moves}."
