"""The replicas of all partitions while a plan is made, with each broker's totals and the rules for every move.

Partitions are numbered by their position in the input.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence

from moldau.core.placement.model import Broker, BrokerState, Goal, Partition, PartitionMove, Tolerances

DISK_FULL = 0.95
# A disk is filled to less than the limit that relieves it, so that growing data does not reverse the move.
DISK_HEADROOM = 0.05
SAME_USAGE = 0.01
COMBINED_REASON = "it evens out replicas and load, together with other moves"


class Layout:
    def __init__(self, brokers: Sequence[Broker], partitions: Sequence[Partition], tolerances: Tolerances) -> None:
        self.partitions = partitions
        self.tolerances = tolerances
        self.brokers = {broker.id: broker for broker in brokers}
        for broker_id in {id for partition in partitions for id in partition.replicas} - self.brokers.keys():
            self.brokers[broker_id] = Broker(broker_id, state=BrokerState.GONE)
        self.active = sorted(id for id, broker in self.brokers.items() if broker.state is BrokerState.ACTIVE)
        self.racks = {id: broker.rack for id, broker in self.brokers.items()}
        self.replicas = [list(partition.replicas) for partition in partitions]
        self.reasons: dict[int, tuple[Goal, str]] = {}  # of each partition's first change
        self._first_changes: dict[int, tuple[int | None, int | None]] = {}  # the giver and the taker
        self.changes = 0
        self.held: dict[int, set[int]] = {id: set() for id in self.brokers}
        self.bytes = dict.fromkeys(self.brokers, 0)
        self.traffic = dict.fromkeys(self.brokers, 0)
        self.counts = dict.fromkeys(self.brokers, 0)
        self.topic_counts: defaultdict[str, Counter[int]] = defaultdict(Counter)
        self.by_topic: defaultdict[str, list[int]] = defaultdict(list)
        # Space that a move frees does not count, because all moves may run at once.
        self._incoming = dict.fromkeys(self.brokers, 0)
        self._usage = {id: broker.used_bytes / (broker.disk_bytes or 1) for id, broker in self.brokers.items()}
        for number, partition in enumerate(partitions):
            self.by_topic[partition.topic].append(number)
            for broker_id in partition.replicas:
                self._count(number, broker_id, 1)
        self._initial_bytes = dict(self.bytes)

    # Changes

    def replace(self, number: int, giver: int | None, taker: int | None, goal: Goal, reason: str) -> None:
        """Move a replica. Without `giver` it is added, and without `taker` it is removed."""
        replicas = self.replicas[number]
        position = len(replicas) if giver is None else replicas.index(giver)
        replicas[position : position + 1] = () if taker is None else (taker,)
        if giver is not None:
            self._count(number, giver, -1)
        if taker is not None:
            self._count(number, taker, 1)
        self.reasons.setdefault(number, (goal, reason))
        first_giver, first_taker = self._first_changes.setdefault(number, (giver, taker))
        first_goal = self.reasons[number][0]
        if first_goal >= Goal.TOPIC_COUNT and (first_taker not in replicas or first_giver in replicas):
            self.reasons[number] = (first_goal, COMBINED_REASON)  # the first one names a broker that is not involved
        self.changes += 1

    def prefer(self, number: int, leader: int, reason: str) -> None:
        replicas = self.replicas[number]
        replicas.remove(leader)
        replicas.insert(0, leader)
        self.reasons.setdefault(number, (Goal.LEADERS, reason))

    def _count(self, number: int, broker_id: int, sign: int) -> None:
        partition = self.partitions[number]
        if sign > 0:
            self.held[broker_id].add(number)
        else:
            self.held[broker_id].remove(number)
        self.bytes[broker_id] += sign * partition.size
        self.traffic[broker_id] += sign * partition.traffic
        self.counts[broker_id] += sign
        self.topic_counts[partition.topic][broker_id] += sign
        if broker_id not in partition.replicas:
            self._incoming[broker_id] += sign * partition.size

    def moves(self) -> list[PartitionMove]:
        moves = []
        for number, (goal, reason) in self.reasons.items():
            partition, after = self.partitions[number], tuple(self.replicas[number])
            if after != partition.replicas:
                place = (partition.topic, partition.index)
                moves.append(
                    PartitionMove(*place, partition.replicas, after, goal, reason, partition.size, partition.traffic)
                )
        return sorted(moves, key=lambda move: move.goal)

    # Rules

    def may_host(self, number: int, taker: int) -> bool:
        hosts = self.partitions[number].hosts
        return taker not in self.replicas[number] and (hosts is None or taker in hosts)

    def is_welcome(self, number: int, taker: int) -> bool:
        """For a move that is not required."""
        return taker not in self.partitions[number].avoided and self.may_host(number, taker)

    def keeps_racks(self, number: int, giver: int, rack: str) -> bool:
        """Whether a move to this rack spreads the partition over racks no worse than before."""
        racks, own = self.racks, self.racks[giver]
        if rack == own:
            return True
        used = [racks[replica] for replica in self.replicas[number]]
        return used.count(rack) < used.count(own)

    def may_move(self, number: int, giver: int, taker: int) -> bool:
        return (
            self.is_welcome(number, taker)
            and self.keeps_racks(number, giver, self.racks[taker])
            and self.partitions[number].size <= self.room(giver, taker)
        )

    def peak_usage(self, broker_id: int, size: int = 0) -> float:
        """The highest share of its disk that a broker uses during the moves, if it also gets `size` bytes."""
        broker = self.brokers[broker_id]
        used = broker.used_bytes + self._incoming[broker_id] + size * broker.disks
        return used / broker.disk_bytes if broker.disk_bytes else 0

    def final_used_bytes(self, broker_id: int) -> int:
        broker = self.brokers[broker_id]
        return broker.used_bytes - broker.releasing_bytes + self.bytes[broker_id] - self._initial_bytes[broker_id]

    def room_below(self, taker: int, usage: float) -> float:
        """The size of the largest replica that it can take."""
        broker = self.brokers[taker]
        if not broker.disk_bytes:
            return float("inf")
        return (usage * broker.disk_bytes - broker.used_bytes - self._incoming[taker]) / broker.disks

    def room(self, giver: int, taker: int) -> float:
        """The bytes that may move for balance.

        A full disk takes replicas from one that is no emptier: brokers on one machine all report the same usage.
        """
        limit = self.tolerances.disk
        ceiling = min(self._usage[giver] + SAME_USAGE, limit if self._usage[taker] <= limit else DISK_FULL)
        return self.room_below(taker, max(limit - DISK_HEADROOM, ceiling))
