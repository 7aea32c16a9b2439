"""Consumer group metrics, under kafka_exporter's names: states, members, committed offsets and lag.

They are read from the coordinator's current state, which may be slightly ahead of what is committed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from moldau.core.base.batching import batched
from moldau.core.base.prometheus import escaped
from moldau.core.coordinators.group.states import ClassicGroupState, ConsumerGroupState
from moldau.core.server.metrics import definitions as names
from moldau.core.server.metrics.lag_seconds import GroupOffset
from moldau.core.server.metrics.leader_offsets import LeaderOffsets, MetricsPartition
from moldau.core.server.monitoring.http_server import BodyPiece
from moldau.security.acl import AclResourceType

if TYPE_CHECKING:
    from moldau.core.coordinators.group.coordinator import GroupCoordinator
    from moldau.core.coordinators.group.shard import GroupShard
    from moldau.core.metadata.image.metadata_image import MetadataImage
    from moldau.core.replication.replica_manager import ReplicaManager

LINES_PER_PIECE = 50

STATES = (
    (names.GROUPS_EMPTY, ClassicGroupState.EMPTY),
    (names.GROUPS_PREPARING, ClassicGroupState.PREPARING_REBALANCE),
    (names.GROUPS_COMPLETING, ClassicGroupState.COMPLETING_REBALANCE),
    (names.GROUPS_STABLE, ClassicGroupState.STABLE),
)


class GroupMetrics:
    """One scrape of the groups that this broker coordinates."""

    def __init__(
        self,
        coordinator: GroupCoordinator,
        replicas: ReplicaManager,
        leaders: LeaderOffsets,
        image: MetadataImage,
        *,
        positions_max: int,
        sees: Callable[[AclResourceType, str], bool],
    ) -> None:
        self._shards = coordinator.shards()
        self._replicas = replicas
        self._leaders = leaders
        self._image = image
        self._positions_max = positions_max
        self._sees = sees
        self.left_out = 0
        self.positions: list[GroupOffset] = []  # the exported offsets, set by `pieces`

    def pieces(self) -> Iterator[BodyPiece]:
        classic = [group for shard in self._shards for group in shard.groups.values()]
        consumers = [group for shard in self._shards for group in shard.consumers.by_id.values()]
        states, newer = Counter(group.state for group in classic), Counter(group.state for group in consumers)
        yield names.GROUPS.alone(len(classic))
        for metric, state in STATES:
            yield metric.alone(states[state])
        metric = names.CONSUMER_GROUPS
        yield metric.head() + "".join(metric.line(newer[each], each.value.lower()) for each in ConsumerGroupState)
        yield names.GROUP_OFFSETS.alone(sum(len(shard.offsets) for shard in self._shards))
        groups = [
            (shard, group_id, size)
            for shard in self._shards
            for group_id, size in _sizes(shard)
            if self._sees(AclResourceType.GROUP, group_id)
        ]
        metric = names.GROUP_MEMBERS
        yield metric.head()
        for some in batched(groups, LINES_PER_PIECE):
            yield "".join(metric.line(size, group_id) for _, group_id, size in some)
        positions: list[GroupOffset] = []
        for shard, group_id, _ in groups:
            yield from self._look_up(shard, group_id, positions)
        if elsewhere := {each.place for each in positions if each.place is not None and each.lag is None}:
            asked = self._leaders.ends(elsewhere)
            yield asked
            ends = asked.value or {}
            for start in range(0, len(positions), LINES_PER_PIECE):
                positions[start : start + LINES_PER_PIECE] = [
                    each._replace(lag=max(0, ends[each.place] - each.offset))
                    if each.lag is None and each.place in ends
                    else each
                    for each in positions[start : start + LINES_PER_PIECE]
                ]
                yield ""
        yield from _lines(positions)
        self.positions = positions

    def _look_up(self, shard: GroupShard, group_id: str, positions: list[GroupOffset]) -> Iterator[str]:
        keys = [key for key in shard.offsets.partitions_of(group_id) if self._sees(AclResourceType.TOPIC, key[0])]
        room = self._positions_max - len(positions)
        self.left_out += max(0, len(keys) - room)
        group = escaped(group_id)
        for at, (topic, index) in enumerate(keys[:room]):
            if at % LINES_PER_PIECE == 0:
                yield ""
            found = shard.offsets.get(group_id, topic, index)
            if found is None:
                continue  # it was removed since
            there = self._image.topics_by_name.get(topic)
            place = (
                None if there is None or index >= len(there.partitions) else MetricsPartition(topic, there.id, index)
            )
            partition = self._replicas.get(topic, index)
            lag = None if partition is None else max(0, partition.high_watermark - found.offset)
            labels = f'consumergroup="{group}",topic="{escaped(topic)}"'
            positions.append(GroupOffset(labels, index, found.offset, lag, place, self._replicas.replica(topic, index)))


def _sizes(shard: GroupShard) -> Iterator[tuple[str, int]]:
    """The groups of either protocol, and how many members they have."""
    yield from ((group_id, len(group.members)) for group_id, group in shard.groups.items())
    yield from ((group_id, len(group.subscriptions)) for group_id, group in shard.consumers.by_id.items())


def _lines(positions: list[GroupOffset]) -> Iterator[str]:
    offsets: dict[str, int] = {}
    lags: dict[str, int] = {}
    name = names.GROUP_OFFSET.name
    yield names.GROUP_OFFSET.head()
    for some in batched(positions, LINES_PER_PIECE):
        yield "".join(f'{name}{{{each.labels},partition="{each.number}"}} {each.offset}\n' for each in some)
    name = names.GROUP_LAG.name
    yield names.GROUP_LAG.head()
    for some in batched(positions, LINES_PER_PIECE):
        yield "".join(
            f'{name}{{{each.labels},partition="{each.number}"}} {each.lag}\n' for each in some if each.lag is not None
        )
        for each in some:
            offsets[each.labels] = offsets.get(each.labels, 0) + each.offset
            lags[each.labels] = lags.get(each.labels, 0) + (each.lag or 0)
    for metric, sums in ((names.GROUP_OFFSET_SUM, offsets), (names.GROUP_LAG_SUM, lags)):
        yield metric.head()
        for totals in batched(sums.items(), LINES_PER_PIECE):
            yield "".join(f"{metric.name}{{{labels}}} {value}\n" for labels, value in totals)
