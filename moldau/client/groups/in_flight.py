"""Asks the partitions' leaders for the records in flight of share groups. Apache Kafka's brokers do not report them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import NamedTuple

from moldau.client.admin.metadata import all_topics
from moldau.client.errors import Unreachable, UnsupportedApi
from moldau.client.groups.group_admin import GROUPS_MAX, SHARE
from moldau.client.groups.group_configs import ACCEPTS_DEAD_LETTERS
from moldau.client.model import GroupDescription, PartitionKey
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.batching import batched
from moldau.core.protocol.messages.describe_share_group_offsets import (
    DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequestGroup,
    DescribeShareGroupOffsetsRequestTopic,
    DescribeShareGroupOffsetsResponse,
)

BLOCKED_HINT = f"check that the dead-letter topic exists, has {ACCEPTS_DEAD_LETTERS}=true and can be written"


class InFlight(NamedTuple):
    """One group's records by partition: those that members hold (None if unknown), and blocked dead letters."""

    locked: dict[PartitionKey, int | None]
    blocked: dict[PartitionKey, int]

    @property
    def total(self) -> int | None:
        """The records that members hold; None unless all leaders have reported them."""
        return None if None in self.locked.values() else sum(filter(None, self.locked.values()))


def records_in_flight(
    brokers: BrokerPool, leaders: Mapping[PartitionKey, int], groups: Iterable[GroupDescription]
) -> dict[str, InFlight]:
    """Return an entry for each of the share groups among `groups`."""
    result = {group.name: InFlight(dict.fromkeys(group.partitions), {}) for group in groups if group.kind == SHARE}
    by_leader: dict[int, dict[str, dict[str, list[int]]]] = {}
    for name, in_flight in result.items():
        for topic, index in in_flight.locked.keys() & leaders.keys():
            by_leader.setdefault(leaders[topic, index], {}).setdefault(name, {}).setdefault(topic, []).append(index)
    for leader, led in by_leader.items():
        with suppress(Unreachable, UnsupportedApi):
            for some in batched(led.items(), GROUPS_MAX):
                _add(brokers.node(leader).ask(_request(some), DescribeShareGroupOffsetsResponse), result)
    return result


def blocked_dead_letters(brokers: BrokerPool, groups: Iterable[GroupDescription]) -> dict[str, dict[PartitionKey, int]]:
    """The dead letters that cannot be written, by share group and partition. Groups without any are omitted."""
    topics = all_topics(brokers).values()
    leaders = {(topic.name, part.id): part.leader for topic in topics for part in topic.partitions if part.leader >= 0}
    return {name: held.blocked for name, held in records_in_flight(brokers, leaders, groups).items() if held.blocked}


def _request(groups: Iterable[tuple[str, dict[str, list[int]]]]) -> DescribeShareGroupOffsetsRequest:
    request = DescribeShareGroupOffsetsRequest(in_flight_only=True)
    for name, partitions in groups:
        topics = [DescribeShareGroupOffsetsRequestTopic(topic, indexes) for topic, indexes in partitions.items()]
        request.groups.append(DescribeShareGroupOffsetsRequestGroup(name, topics))
    return request


def _add(response: DescribeShareGroupOffsetsResponse, result: Mapping[str, InFlight]) -> None:
    for group in response.groups:
        locked, blocked = result[group.group_id]
        for topic in group.topics:
            for part in topic.partitions:
                if part.locked_records >= 0:
                    locked[topic.topic_name, part.partition_index] = part.locked_records
                if part.blocked_dead_letters:
                    blocked[topic.topic_name, part.partition_index] = part.blocked_dead_letters
