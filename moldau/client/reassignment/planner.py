"""Plans a reassignment that balances replicas across brokers with as little copying as possible. Pure.

First every partition gets its replicas, in as many racks as possible. Then replicas move from the fullest brokers to
the emptiest. Finally the preferred leaders are spread, which copies nothing.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from heapq import heappop, heappush
from itertools import count

from moldau.client.model import PartitionKey


@dataclass(frozen=True, slots=True)
class PartitionMove:
    """A partition's current and target replicas, preferred leader first."""

    topic: str
    partition: int
    before: tuple[int, ...]
    after: tuple[int, ...]

    @property
    def copies(self) -> int:
        """The number of brokers that have to copy the partition."""
        return len(set(self.after) - set(self.before))


class PlacementImpossible(ValueError):
    """The replicas cannot be placed; the message says why."""


def plan(
    partitions: Mapping[PartitionKey, Sequence[int]],
    racks: Mapping[int, str],
    *,
    factor: int | None = None,
    confined: Mapping[str, Collection[int]] | None = None,
    besides: Iterable[Sequence[int]] = (),
) -> list[PartitionMove]:
    """The moves to make. `racks`: the target brokers and their racks. Raises PlacementImpossible.

    `factor`: a new replication factor. `confined`: topics that only some brokers can host. `besides`: the replicas of
    partitions that do not move but count as load.
    """
    return _Planner(partitions, racks, confined or {}, besides).build(factor)


class _Planner:
    def __init__(
        self,
        partitions: Mapping[PartitionKey, Sequence[int]],
        racks: Mapping[int, str],
        confined: Mapping[str, Collection[int]],
        besides: Iterable[Sequence[int]],
    ) -> None:
        self._before = {key: tuple(replicas) for key, replicas in partitions.items()}
        self._racks = racks
        self._confined = confined
        self._after: dict[PartitionKey, list[int]] = {}
        self._load = Counter(dict.fromkeys(racks, 0))
        self._leads = Counter(dict.fromkeys(racks, 0))
        for replicas in besides:
            self._load.update(replica for replica in replicas if replica in racks)
            self._leads.update(replicas[:1])

    def build(self, factor: int | None) -> list[PartitionMove]:
        for key, before in self._before.items():
            kept = [replica for replica in before if replica in self._allowed(key)][: factor or len(before)]
            self._after[key] = kept
            self._load.update(kept)
        for key, before in self._before.items():
            self._fill(key, factor or len(before))
        for key in self._before:
            self._spread_over_racks(key)
        self._level()
        self._spread_leaders()
        return [
            PartitionMove(*key, self._before[key], tuple(after))
            for key, after in sorted(self._after.items())
            if tuple(after) != self._before[key]
        ]

    def _allowed(self, key: PartitionKey) -> list[int]:
        only = self._confined.get(key[0])
        return [broker for broker in self._racks if only is None or broker in only]

    def _fill(self, key: PartitionKey, factor: int) -> None:
        """Add missing replicas: prefer unused racks, then the least loaded broker."""
        replicas = self._after[key]
        while len(replicas) < factor:
            free = [broker for broker in self._allowed(key) if broker not in replicas]
            if not free:
                able = ", ".join(map(str, self._allowed(key))) or "none"
                why = " (only these support its configs)" if key[0] in self._confined else ""
                raise PlacementImpossible(
                    f"{key[0]}-{key[1]} needs {factor} brokers, but only these can host it: {able}{why}"
                )
            there = Counter(self._racks[replica] for replica in replicas)
            chosen = min(free, key=lambda broker: (there[self._racks[broker]], self._load[broker], broker))
            replicas.append(chosen)
            self._load[chosen] += 1

    def _spread_over_racks(self, key: PartitionKey) -> None:
        """Where two replicas share a rack and another rack has none, one moves there."""
        replicas = self._after[key]
        while True:
            there = Counter(self._racks[replica] for replica in replicas)
            doubled = [replica for replica in replicas if there[self._racks[replica]] > 1]
            free = [broker for broker in self._allowed(key) if self._racks[broker] not in there]
            if not doubled or not free:
                return
            giver = max(doubled, key=lambda broker: self._load[broker])
            taker = min(free, key=lambda broker: self._load[broker])
            replicas[replicas.index(giver)] = taker
            self._load[giver] -= 1
            self._load[taker] += 1

    def _level(self) -> None:
        """Move replicas from the most to the least loaded broker while that narrows the gap."""
        shares = _MoveCandidates(self._racks, self._after, self._can_move)
        moved = True
        while moved:
            moved = False
            order = sorted(self._racks, key=lambda broker: (self._load[broker], broker))
            for giver in reversed(order):
                for taker in order:
                    if self._load[giver] - self._load[taker] < 2:
                        break
                    found = shares.first(giver, taker)
                    if found is not None:
                        self._after[found][self._after[found].index(giver)] = taker
                        shares.moved(found, giver, taker)
                        self._load[giver] -= 1
                        self._load[taker] += 1
                        moved = True
                        break
                if moved:
                    break

    def _can_move(self, key: PartitionKey, giver: int, taker: int) -> bool:
        """Whether a replica can move without reducing its partition's number of racks."""
        replicas = self._after[key]
        only = self._confined.get(key[0])
        if taker in replicas or (only is not None and taker not in only):
            return False
        others = {self._racks[replica] for replica in replicas if replica != giver}
        return self._racks[taker] not in others or self._racks[giver] in others

    def _spread_leaders(self) -> None:
        """Reorder replicas to even out the preferred leaders."""
        leads = self._leads
        leads.update(replicas[0] for replicas in self._after.values() if replicas)
        better = True
        while better:
            better = False
            for replicas in self._after.values():
                chosen = min(replicas, key=lambda broker: leads[broker], default=None)
                if chosen is not None and leads[replicas[0]] - leads[chosen] > 1:
                    leads[replicas[0]] -= 1
                    leads[chosen] += 1
                    replicas.remove(chosen)
                    replicas.insert(0, chosen)
                    better = True


class _MoveCandidates:
    """The replicas of each broker, and which of them can move to another broker.

    That changes only with a partition's replicas, so a rejected candidate is not examined again until then. There can
    be as many candidates as partitions.
    """

    def __init__(
        self,
        brokers: Iterable[int],
        replicas: Mapping[PartitionKey, Sequence[int]],
        may_go: Callable[[PartitionKey, int, int], bool],
    ) -> None:
        self._replicas = replicas
        self._can_move = may_go
        self._arrivals = count()
        self._keys: dict[int, dict[PartitionKey, int]] = {
            broker: {} for broker in brokers
        }  # with their order of arrival
        for key, those in replicas.items():
            for broker in those:
                self._keys[broker][key] = next(self._arrivals)
        # By giver and taker: a heap of candidates.
        self._left: dict[int, dict[int, list[tuple[int, PartitionKey]]]] = {broker: {} for broker in self._keys}

    def first(self, giver: int, taker: int) -> PartitionKey | None:
        """The oldest replica of `giver` that can move to `taker`."""
        keys = self._keys[giver]
        left = self._left[giver].get(taker)
        if left is None:
            left = self._left[giver][taker] = [(number, key) for key, number in keys.items()]
        while left:
            number, key = left[0]
            if keys.get(key) == number and self._can_move(key, giver, taker):
                return key
            heappop(left)
        return None

    def moved(self, key: PartitionKey, giver: int, taker: int) -> None:
        """Record a move, after `replicas` has been updated."""
        del self._keys[giver][key]
        self._keys[taker][key] = next(self._arrivals)
        for broker in self._replicas[key]:
            for left in self._left[broker].values():
                heappush(left, (self._keys[broker][key], key))


def copied_bytes(moves: Iterable[PartitionMove], sizes: Mapping[PartitionKey, int]) -> int:
    """How much has to be copied between brokers."""
    return sum(move.copies * sizes.get((move.topic, move.partition), 0) for move in moves)
