"""What the balancer must keep to, in plain code that shares nothing with the planner.

`MoveRules` sees every decision of an active controller. `RestingCluster` judges where the replicas end up.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import permutations

from moldau.core.metadata.image.metadata_image import MetadataImage, PartitionImage, ResourceType
from moldau.core.placement.config import MAINTENANCE
from moldau.core.placement.model import Goal
from tests.support.virtual_cluster.clients import Broken

Place = tuple[str, int]

COOLDOWN_MS = 6000
CLOCK_ERROR_MS = 200  # between any two machines
DISK_BYTES = 400_000
DISK_LIMIT = 0.8
DISK_FILL = 0.75
TOLERANCE = 0.1
TOLERANCE_BYTES = 4000
# A move for bytes is required only if it gains this share of what it copies, and this many bytes.
WORTHWHILE = 0.2
WORTHWHILE_BYTES = TOLERANCE_BYTES // 4
BESIDE_HEALING = (Goal.FACTOR, Goal.DISK)
FOR_BALANCE = (Goal.DISK, Goal.TOPIC_COUNT, Goal.BYTES, Goal.TRAFFIC, Goal.COUNT)


def partitions_of(image: MetadataImage) -> dict[Place, PartitionImage]:
    topics = image.topics_by_id.values()
    return {(topic.name, index): state for topic in topics for index, state in enumerate(topic.partitions)}


def is_split_likely(image: MetadataImage) -> bool:
    holders = {id for state in partitions_of(image).values() for id in state.replicas}
    down = [broker for broker in image.brokers.values() if not broker.live and broker.id in holders]
    return len(down) >= len(image.live_brokers())


class MoveRules:
    """`seen` counts what has happened. `is_operating` is set while the operator's own request is decided."""

    def __init__(self, moves_max: int, broker_moves_max: int) -> None:
        self.moves_max = moves_max
        self.broker_moves_max = broker_moves_max
        self.seen: Counter[str] = Counter()
        self.is_operating = False
        self._left_ms: dict[tuple[Place, int], int] = {}  # when the move began that took a replica off a broker

    def check(self, committed: MetadataImage, before: MetadataImage, after: MetadataImage, wall_ms: int) -> None:
        earlier = partitions_of(before)
        for place, new in partitions_of(after).items():
            old = earlier.get(place, new)
            if old is new or self.is_operating:
                continue
            has_started = _began_ms(new) != _began_ms(old)
            if has_started:
                self._check_pauses(place, committed, before)
                self._check_limits(new, after)
                self._check_return(place, old, new, wall_ms)
            self._check_operator(place, old, new, wall_ms)
            if (has_started or old.is_balancing) and old.replicas != new.replicas:
                self._check_isr(place, old, new, after)
            if old.is_balancing and not new.is_balancing:
                self._note_end(place, old, new)

    def _check_pauses(self, place: Place, committed: MetadataImage, image: MetadataImage) -> None:
        if committed.config(ResourceType.BROKER, "").get(MAINTENANCE):
            raise Broken(f"a move of {place} started during maintenance")
        if is_split_likely(image):
            raise Broken(f"a move of {place} started during a likely split")

    def _check_limits(self, started: PartitionImage, image: MetadataImage) -> None:
        """Moves that wait for a broker to return copy nothing. Healing ignores those for disks and internal topics."""
        live = {broker.id for broker in image.live_brokers()}
        moving = [state for state in partitions_of(image).values() if state.is_balancing and state.adding]
        if started.last_move and started.last_move.goal == Goal.EVACUATION:
            moving = [state for state in moving if state.last_move and state.last_move.goal not in BESIDE_HEALING]
        copying = [state.adding for state in moving if state.leader in live and live.issuperset(state.adding)]
        for id in started.adding:
            to_broker = sum(id in adding for adding in copying)
            if len(copying) > self.moves_max or to_broker > self.broker_moves_max:
                raise Broken(f"too many moves: {len(copying)}, and {to_broker} to broker {id}")
            self.seen["at the limit"] += len(copying) == self.moves_max or to_broker == self.broker_moves_max

    def _check_return(self, place: Place, old: PartitionImage, new: PartitionImage, wall_ms: int) -> None:
        assert new.last_move is not None
        self.seen[Goal(new.last_move.goal).name.lower()] += 1
        for id in new.adding if new.last_move.goal in FOR_BALANCE else ():
            if wall_ms - self._left_ms.get((place, id), 0) < COOLDOWN_MS - CLOCK_ERROR_MS:
                raise Broken(f"{place} moves back to broker {id}: {new.last_move} after {old.last_move}")

    def _check_operator(self, place: Place, old: PartitionImage, new: PartitionImage, wall_ms: int) -> None:
        move = old.last_move
        if move is None or move.goal or new.last_move is None:
            return
        target = tuple(id for id in new.replicas if id not in new.removing)
        if (old.adding or old.removing) and (target != move.after or new.last_move.goal):
            raise Broken(f"the operator's reassignment of {place} was changed: {new}")
        is_recent = wall_ms - move.started_ms < COOLDOWN_MS - CLOCK_ERROR_MS
        if move.is_pinned and is_recent and new.last_move.goal > Goal.FACTOR:
            raise Broken(f"the operator's reassignment of {place} was undone: {new.last_move}")

    def _check_isr(self, place: Place, old: PartitionImage, new: PartitionImage, image: MetadataImage) -> None:
        """A completed move is compared with the original replicas that are in sync, and any other step with all.

        The same decision may also fence a broker.
        """
        in_sync = {broker.id for broker in image.live_brokers()}.intersection(old.isr)
        target = tuple(id for id in old.replicas if id not in old.removing)
        if len(new.isr) < min(len(in_sync.difference(old.adding) if new.replicas == target else in_sync), len(target)):
            raise Broken(f"a move lowered the ISR of {place} from {old} to {new}")

    def _note_end(self, place: Place, old: PartitionImage, new: PartitionImage) -> None:
        move = old.last_move
        assert move is not None
        is_done = new.replicas == move.after
        self.seen["done" if is_done else "cancelled"] += 1
        self.seen["single replica moved"] += is_done and len(move.after) == 1
        for id in set(move.before).difference(move.after) if is_done and move.goal in FOR_BALANCE else ():
            self._left_ms[place, id] = move.started_ms


def _began_ms(state: PartitionImage) -> int | None:
    return None if state.last_move is None else state.last_move.started_ms


@dataclass(frozen=True)
class RestingCluster:
    """`racks` and `used` bytes are by running broker.

    Only the partitions in `settled` can move: the others wait for a broker to return. Until then, a broker keeps the
    `releasing` bytes of replicas that it has lost, because they may be the last copies.
    """

    replicas: Mapping[Place, tuple[int, ...]]
    sizes: Mapping[Place, int]
    racks: Mapping[int, str]
    used: Mapping[int, int]
    releasing: Mapping[int, int]
    settled: frozenset[Place]

    def problems(self) -> Iterator[str]:
        for place in sorted(self.settled):
            yield from self._problems_of(place)
        for giver, taker in permutations(self.racks, 2):
            for place in self._movable(giver, taker):
                move = f"{place} could move from {giver} to {taker}"
                if self.used[giver] - self.releasing[giver] > DISK_LIMIT * DISK_BYTES and self.sizes[place]:
                    yield f"a disk is above the limit, and {move}"
                if self._count(place[0], giver) - self._count(place[0], taker) > 1:
                    yield f"a topic's counts are uneven, and {move}"
                if self._could_even_bytes(place, giver, taker):
                    yield f"the bytes are uneven ({self._totals()}), and {move}"

    def is_even(self) -> bool:
        """Whether it is within the tolerances without any excuse."""
        counts = [[self._count(topic, id) for id in self.racks] for topic, _ in self.replicas]
        return not self._outliers() and all(max(levels) - min(levels) <= 1 for levels in counts)

    def _problems_of(self, place: Place) -> Iterator[str]:
        replicas = self.replicas[place]
        takers = [id for id in self.racks if id not in replicas and self._fits(place, id)]
        if takers and not self.racks.keys() >= set(replicas):
            yield f"{place} stays on a broker that is gone: {replicas}"
        if takers and place[0].startswith("_") and len(replicas) < 3:
            yield f"the internal partition {place} has only {replicas}"
        racks = [self.racks[id] for id in replicas if id in self.racks]
        if len(set(racks)) < len(racks) and any(self.racks[id] not in racks for id in takers):
            yield f"{place} could be in more racks than {racks}"

    def _movable(self, giver: int, taker: int) -> Iterator[Place]:
        for place in sorted(self.settled):
            replicas = self.replicas[place]
            if giver in replicas and taker not in replicas and self.racks.keys() >= set(replicas):
                racks = [self.racks[id] for id in replicas]
                own = self.racks[giver]
                other = self.racks[taker]
                if (own == other or racks.count(other) < racks.count(own)) and self._fits(place, taker):
                    yield place

    def _could_even_bytes(self, place: Place, giver: int, taker: int) -> bool:
        """By a move that keeps the topic's counts even, or by a swap within the topic."""
        totals = self._totals()
        topic = place[0]
        size = self.sizes[place]
        gap = totals[giver] - totals[taker]
        mean = sum(totals.values()) / len(totals)
        if not self._outliers() & {giver, taker} or not totals[giver] > mean > totals[taker]:
            return False
        returned = [self.sizes[other] for other in self._movable(taker, giver) if other[0] == topic]
        returned += [0] * (self._count(topic, giver) > self._count(topic, taker))
        gains = ((min(size - back, gap - size + back), size + back) for back in returned)
        return any(gain > max(WORTHWHILE * copied, WORTHWHILE_BYTES) for gain, copied in gains)

    def _outliers(self) -> set[int]:
        totals = self._totals()
        mean = sum(totals.values()) / len(totals)
        return {id for id, total in totals.items() if abs(total - mean) > max(TOLERANCE * mean, TOLERANCE_BYTES)}

    def _totals(self) -> dict[int, int]:
        return {id: sum(size for place, size in self.sizes.items() if id in self.replicas[place]) for id in self.racks}

    def _count(self, topic: str, broker: int) -> int:
        return sum(place[0] == topic and broker in replicas for place, replicas in self.replicas.items())

    def _fits(self, place: Place, taker: int) -> bool:
        return self.used[taker] + self.sizes[place] <= DISK_FILL * DISK_BYTES
