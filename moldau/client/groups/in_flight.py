"""Asks partition leaders for the in-flight records and delivery counters of share groups.

Apache Kafka does not report them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from typing import NamedTuple

from moldau.client.admin.metadata import topic_metadata
from moldau.client.errors import Unreachable, UnsupportedApi
from moldau.client.groups.group_configs import ACCEPTS_DEAD_LETTERS
from moldau.client.model import GroupDescription, PartitionKey, ShareCounts
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.batching import batched
from moldau.core.protocol.messages.describe_share_group_offsets import (
    DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequestGroup,
    DescribeShareGroupOffsetsRequestTopic,
    DescribeShareGroupOffsetsResponse,
)

# The maximum number of groups in one request. It keeps a single request from occupying a broker for long.
GROUPS_MAX = 100
BLOCKED_HINT = f"check that the dead-letter topic exists, has {ACCEPTS_DEAD_LETTERS}=true and can be written"


class InFlight(NamedTuple):
    """The in-flight record counts of one share group, by partition.

    `locked` counts the records that members hold, with None if unknown. `blocked` counts the dead letters that cannot
    be written.
    """

    locked: dict[PartitionKey, int | None]
    blocked: dict[PartitionKey, int]
    counts: dict[PartitionKey, ShareCounts]
    delayed: dict[PartitionKey, int]  # records that wait for the end of their retry backoff

    @property
    def total_counts(self) -> ShareCounts | None:
        """The counters summed over all partitions, or None if no partition has reported any."""
        return ShareCounts(*map(sum, zip(*self.counts.values(), strict=True))) if self.counts else None

    @property
    def total(self) -> int | None:
        """The number of records that members hold, or None if a leader has not reported its count."""
        return None if None in self.locked.values() else sum(filter(None, self.locked.values()))


def records_in_flight(
    brokers: BrokerPool, groups: Iterable[GroupDescription], silent: Collection[int] = ()
) -> dict[str, InFlight]:
    """Return the in-flight record counts of each share group. The brokers in `silent` are not asked."""
    result = {group.name: InFlight(dict.fromkeys(group.partitions), {}, {}, {}) for group in groups}
    leaders = _leaders(brokers, {topic for in_flight in result.values() for topic, _ in in_flight.locked})
    by_leader: dict[int, dict[str, dict[str, list[int]]]] = {}
    for name, in_flight in result.items():
        for topic, index in in_flight.locked.keys() & leaders.keys():
            by_leader.setdefault(leaders[topic, index], {}).setdefault(name, {}).setdefault(topic, []).append(index)
    for leader in by_leader.keys() - set(silent):
        with suppress(Unreachable, UnsupportedApi):
            for batch in batched(by_leader[leader].items(), GROUPS_MAX):
                _add(brokers.node(leader).ask(_request(batch), DescribeShareGroupOffsetsResponse), result)
    return result


def _leaders(brokers: BrokerPool, topics: Collection[str]) -> dict[PartitionKey, int]:
    return {
        (topic.name or "", part.partition_index): part.leader_id
        for topic in (topic_metadata(brokers, sorted(topics)).topics if topics else ())
        for part in topic.partitions
        if part.leader_id >= 0
    }


def _request(groups: Iterable[tuple[str, dict[str, list[int]]]]) -> DescribeShareGroupOffsetsRequest:
    """Build the request for in-flight counts from pairs of a group name and its partitions by topic."""
    request = DescribeShareGroupOffsetsRequest(in_flight_only=True)
    for name, partitions in groups:
        topics = [DescribeShareGroupOffsetsRequestTopic(topic, indexes) for topic, indexes in partitions.items()]
        request.groups.append(DescribeShareGroupOffsetsRequestGroup(name, topics))
    return request


def _add(response: DescribeShareGroupOffsetsResponse, result: Mapping[str, InFlight]) -> None:
    """Copy the in-flight counts from a leader's response into `result`, which is keyed by group."""
    for group in response.groups:
        in_flight = result[group.group_id]
        for topic in group.topics:
            for part in topic.partitions:
                key = (topic.topic_name, part.partition_index)
                if part.locked_records >= 0:
                    in_flight.locked[key] = part.locked_records
                    in_flight.delayed[key] = part.delayed_records
                    in_flight.counts[key] = ShareCounts(part.accepted, part.redelivered, part.expired, part.rejected)
                if part.blocked_dead_letters:
                    in_flight.blocked[key] = part.blocked_dead_letters
