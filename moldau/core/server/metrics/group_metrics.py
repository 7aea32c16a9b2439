"""Consumer group metrics, under kafka_exporter's names: states, members, committed offsets and lag.

The values come from the coordinator's memory, so they can include changes that are not yet committed to its log.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from moldau.core.base.batching import batched
from moldau.core.base.prometheus import escaped
from moldau.core.coordinators.group.states import ClassicGroupState, ConsumerGroupState
from moldau.core.server.metrics import definitions as names
from moldau.core.server.metrics.families import LINES_PER_PIECE, BodyPiece, family
from moldau.core.server.metrics.lag_seconds import GroupOffset, position_lines
from moldau.core.server.metrics.leader_offsets import LeaderOffsets, MetricsPartition
from moldau.security.acl import AclResourceType

if TYPE_CHECKING:
    from moldau.core.coordinators.group.shard import GroupShard
    from moldau.core.server.dispatch.services import BrokerServices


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
        services: BrokerServices,
        leaders: LeaderOffsets,
        positions_max: int,
        sees: Callable[[AclResourceType, str], bool],
    ) -> None:
        self._shards = services.groups.shards()
        self._replicas = services.replicas
        self._leaders = leaders
        self._image = services.controller.image
        self._positions_max = positions_max
        self._sees = sees
        self.left_out = 0
        self.positions: list[GroupOffset] = []  # the exported offsets, set by `pieces`

    def pieces(self) -> Iterator[BodyPiece]:
        """Yield the consumer group metrics, asking other leaders for end offsets to compute the lag."""
        classic = [group for shard in self._shards for group in shard.groups.values()]
        consumers = [group for shard in self._shards for group in shard.consumers.by_id.values()]
        states = Counter(group.state for group in classic)
        newer = Counter(group.state for group in consumers)
        yield names.GROUPS.alone(len(classic))
        for metric, state in STATES:
            yield metric.alone(states[state])
        yield from family(names.CONSUMER_GROUPS, [(state.value.lower(), newer[state]) for state in ConsumerGroupState])
        yield names.GROUP_OFFSETS.alone(sum(len(shard.offsets) for shard in self._shards))
        groups = [
            (shard, group_id, size)
            for shard in self._shards
            for group_id, size in _sizes(shard)
            if self._sees(AclResourceType.GROUP, group_id)
        ]
        yield from family(names.GROUP_MEMBERS, ((group_id, size) for _, group_id, size in groups))
        positions: list[GroupOffset] = []
        for shard, group_id, _ in groups:
            yield from self._look_up(shard, group_id, positions)
        if elsewhere := {entry.place for entry in positions if entry.place is not None and entry.lag is None}:
            asked = self._leaders.ends(elsewhere)
            yield asked
            ends = asked.value or {}
            for at, position in enumerate(positions):
                if position.lag is None and position.place in ends:
                    positions[at] = position._replace(lag=max(0, ends[position.place] - position.offset))
                if at % LINES_PER_PIECE == 0:
                    yield ""
        yield from _lines(positions)
        self.positions = positions

    def _look_up(self, shard: GroupShard, group_id: str, positions: list[GroupOffset]) -> Iterator[str]:
        """Append a group's committed offsets to `positions`, yielding regularly to let the event loop run."""
        keys = [key for key in shard.offsets.partitions_of(group_id) if self._sees(AclResourceType.TOPIC, key[0])]
        room = self._positions_max - len(positions)
        self.left_out += max(0, len(keys) - room)
        group = escaped(group_id)
        for at, (topic, index) in enumerate(keys[:room]):
            if at % LINES_PER_PIECE == 0:
                yield ""
            committed = shard.offsets.get(group_id, topic, index)
            if committed is None:
                continue  # the offset was deleted while the event loop ran
            image = self._image.topics_by_name.get(topic)
            place = (
                None if image is None or index >= len(image.partitions) else MetricsPartition(topic, image.id, index)
            )
            partition = self._replicas.get(topic, index)
            lag = None if partition is None else max(0, partition.high_watermark - committed.offset)
            labels = f'consumergroup="{group}",topic="{escaped(topic)}"'
            positions.append(
                GroupOffset(labels, index, committed.offset, lag, place, self._replicas.replica(topic, index))
            )


def _sizes(shard: GroupShard) -> Iterator[tuple[str, int]]:
    """Yield the id and member count of each classic and KIP-848 group in a shard."""
    yield from ((group_id, len(group.members)) for group_id, group in shard.groups.items())
    yield from ((group_id, len(group.subscriptions)) for group_id, group in shard.consumers.by_id.items())


def _lines(positions: list[GroupOffset]) -> Iterator[str]:
    """Yield the committed offset and lag metrics, per partition and summed per topic."""
    offsets: Counter[str] = Counter()
    lags: Counter[str] = Counter()
    yield from position_lines(names.GROUP_OFFSET, positions, lambda position: position.offset)
    yield from position_lines(names.GROUP_LAG, positions, lambda position: position.lag)
    for batch in batched(positions, LINES_PER_PIECE):
        for position in batch:
            offsets[position.labels] += position.offset
            lags[position.labels] += position.lag or 0
        yield ""
    for metric, sums in ((names.GROUP_OFFSET_SUM, offsets), (names.GROUP_LAG_SUM, lags)):
        yield metric.head()
        for totals in batched(sums.items(), LINES_PER_PIECE):
            yield "".join(f"{metric.name}{{{labels}}} {value}\n" for labels, value in totals)
