"""Holds the planner's working copy of all replicas, with totals per broker and the rules for moves.

A partition's `number` is its position in the input. A replica moves from a `giver` broker to a `taker` broker.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence

from moldau.core.placement.model import Broker, BrokerState, Goal, Partition, PartitionMove, Tolerances

DISK_FULL = 0.95
# Moves leave this much room below the disk limit, so that growing data does not soon force a move back.
DISK_HEADROOM = 0.05
SAME_USAGE = 0.01
COMBINED_REASON = "it evens out replicas and load, together with other moves"


class Layout:
    """The placement of all replicas while a plan is being made."""

    def __init__(self, brokers: Sequence[Broker], partitions: Sequence[Partition], tolerances: Tolerances) -> None:
        """Build the model of replica placement and broker load on which partition moves are planned."""
        self.partitions = partitions
        self.tolerances = tolerances
        self.brokers = {broker.id: broker for broker in brokers}
        for broker_id in {id for partition in partitions for id in partition.replicas} - self.brokers.keys():
            self.brokers[broker_id] = Broker(broker_id, state=BrokerState.GONE)
        self.active = sorted(id for id, broker in self.brokers.items() if broker.state is BrokerState.ACTIVE)
        self.racks = {id: broker.rack for id, broker in self.brokers.items()}
        self.replicas = [list(partition.replicas) for partition in partitions]
        self.reasons: dict[int, tuple[Goal, str]] = {}  # the goal and reason of each partition's first change
        # The source broker and the target broker of each partition's first change. They show whether the reason in
        # `reasons` still applies after later changes.
        self._first_changes: dict[int, tuple[int | None, int | None]] = {}
        self.changes = 0
        self.held: dict[int, set[int]] = {id: set() for id in self.brokers}
        self.bytes = dict.fromkeys(self.brokers, 0)
        self.traffic = dict.fromkeys(self.brokers, 0)
        self.counts = dict.fromkeys(self.brokers, 0)
        self.topic_counts: defaultdict[str, Counter[int]] = defaultdict(Counter)
        self.by_topic: defaultdict[str, list[int]] = defaultdict(list)
        # The bytes that move to each broker. Bytes that leave their original broker are not subtracted, because all
        # moves may run at once.
        self._incoming = dict.fromkeys(self.brokers, 0)
        self._usage = {id: broker.used_bytes / (broker.disk_bytes or 1) for id, broker in self.brokers.items()}
        for number, partition in enumerate(partitions):
            self.by_topic[partition.topic].append(number)
            for broker_id in partition.replicas:
                self._count(number, broker_id, 1)
        self._initial_bytes = dict(self.bytes)

    # Changes

    def replace(self, number: int, giver: int | None, taker: int | None, goal: Goal, reason: str) -> None:
        """Move a replica of partition `number` from broker `giver` to broker `taker`.

        Without `giver`, a replica is added. Without `taker`, a replica is removed.
        """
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
            # Use a general reason, because the first reason names a broker that is no longer involved.
            self.reasons[number] = (first_goal, COMBINED_REASON)
        self.changes += 1

    def prefer(self, number: int, leader: int, reason: str) -> None:
        """Make a replica the preferred leader of partition `number`."""
        replicas = self.replicas[number]
        replicas.remove(leader)
        replicas.insert(0, leader)
        self.reasons.setdefault(number, (Goal.LEADERS, reason))

    def _count(self, number: int, broker_id: int, sign: int) -> None:
        """Add a replica to a broker's totals, or subtract it if `sign` is -1."""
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
        """Return a move for each partition whose replicas have changed, most urgent goal first."""
        moves = []
        for number, (goal, reason) in self.reasons.items():
            partition = self.partitions[number]
            after = tuple(self.replicas[number])
            if after != partition.replicas:
                place = (partition.topic, partition.index)
                moves.append(
                    PartitionMove(*place, partition.replicas, after, goal, reason, partition.size, partition.traffic)
                )
        return sorted(moves, key=lambda move: move.goal)

    # Rules

    def may_host(self, number: int, taker: int) -> bool:
        """Return whether broker `taker` is allowed to host partition `number`, and has no replica of it yet."""
        hosts = self.partitions[number].hosts
        return taker not in self.replicas[number] and (hosts is None or taker in hosts)

    def is_welcome(self, number: int, taker: int) -> bool:
        """Return whether broker `taker` may host partition `number`, and the partition has not recently left it.

        Only moves that are not required need this check.
        """
        return taker not in self.partitions[number].avoided and self.may_host(number, taker)

    def keeps_racks(self, number: int, giver: int, rack: str) -> bool:
        """Return whether moving a replica from `giver` to `rack` does not reduce rack diversity."""
        racks = self.racks
        giver_rack = self.racks[giver]
        if rack == giver_rack:
            return True
        used = [racks[replica] for replica in self.replicas[number]]
        return used.count(rack) < used.count(giver_rack)

    def may_move(self, number: int, giver: int, taker: int) -> bool:
        """Return whether a replica may move from broker `giver` to `taker` for balance, given racks and disk space."""
        return (
            self.is_welcome(number, taker)
            and self.keeps_racks(number, giver, self.racks[taker])
            and self.partitions[number].size <= self.room(giver, taker)
        )

    def peak_usage(self, broker_id: int, size: int = 0) -> float:
        """Return a broker's highest disk usage during the moves, if it also receives `size` bytes.

        The result is a fraction of the disk's size.
        """
        broker = self.brokers[broker_id]
        used = broker.used_bytes + self._incoming[broker_id] + size * broker.disks
        return used / broker.disk_bytes if broker.disk_bytes else 0

    def final_used_bytes(self, broker_id: int) -> int:
        """Return a broker's disk usage after the planned moves, in bytes."""
        broker = self.brokers[broker_id]
        return broker.used_bytes - broker.releasing_bytes + self.bytes[broker_id] - self._initial_bytes[broker_id]

    def room_below(self, taker: int, usage: float) -> float:
        """Return the largest replica size that a broker can take without exceeding the disk `usage`."""
        broker = self.brokers[taker]
        if not broker.disk_bytes:
            return float("inf")
        return (usage * broker.disk_bytes - broker.used_bytes - self._incoming[taker]) / broker.disks

    def room(self, giver: int, taker: int) -> float:
        """Return the largest replica size that may move from broker `giver` to `taker` for balance.

        A nearly full disk may still receive replicas from a disk that is at least as full. Otherwise nothing could move
        between brokers on one machine, which all report the same usage.
        """
        limit = self.tolerances.disk
        ceiling = min(self._usage[giver] + SAME_USAGE, limit if self._usage[taker] <= limit else DISK_FULL)
        return self.room_below(taker, max(limit - DISK_HEADROOM, ceiling))
