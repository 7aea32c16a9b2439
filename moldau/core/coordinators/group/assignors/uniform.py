"""The uniform assignor: balances partitions over the members and moves as few as possible.

Balance comes before stickiness and racks are ignored, as in Kafka 4.3. With homogeneous subscriptions, shares differ by
at most one and no other such assignment moves fewer partitions. With heterogeneous ones, each topic in turn is balanced
among its subscribers until no partition can move from a larger share to a smaller one.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from heapq import heapify, heappop, heapreplace

from moldau.core.coordinators.group.assignors import AssignorMember, Partitions

# Subscriptions that overlap like a chain converge slowly: each round about halves the remaining imbalance.
ROUNDS_MAX = 16


class UniformAssignor:
    """Equal shares over all topics together."""

    name = "uniform"

    def assign(self, members: Mapping[str, AssignorMember], topics: Mapping[bytes, int]) -> dict[str, Partitions]:
        if not members:
            return {}
        hands = _AssignmentBuilder(members, topics)
        if len({member.topics for member in members.values()}) == 1:
            _balance_homogeneous(hands)
        else:
            _HeterogeneousBalancer(hands, members).run()
        return hands.assignment()


class _AssignmentBuilder:
    """The assignment under construction. It starts with each member's previous partitions of subscribed topics."""

    def __init__(self, members: Mapping[str, AssignorMember], topics: Mapping[bytes, int]) -> None:
        self._members = members
        read = frozenset[bytes]().union(*{member.topics for member in members.values()})
        self.counts = {topic_id: topics[topic_id] for topic_id in sorted(read & topics.keys())}
        free = {topic_id: set(range(count)) for topic_id, count in self.counts.items()}
        self.held: dict[str, dict[bytes, list[int]]] = {}
        for member_id in sorted(members):
            member = members[member_id]
            mine = self.held[member_id] = {}
            for topic_id in sorted(member.owned.keys() & member.topics & free.keys()):
                # Only free partitions count, so that each has one owner whatever the log contains.
                mine[topic_id] = sorted(member.owned[topic_id] & free[topic_id])
                free[topic_id].difference_update(mine[topic_id])
        self.free = {topic_id: sorted(partitions) for topic_id, partitions in free.items() if partitions}
        self.sizes = {member_id: sum(map(len, mine.values())) for member_id, mine in self.held.items()}

    def give(self, member_id: str, topic_id: bytes, partitions: Sequence[int]) -> None:
        self.held[member_id].setdefault(topic_id, []).extend(partitions)
        self.sizes[member_id] += len(partitions)

    def take(self, member_id: str, topic_id: bytes, count: int) -> list[int]:
        """Take `count` partitions of a topic from a member, newest first, so that its old ones stay."""
        mine = self.held[member_id][topic_id]
        taken = mine[-count:]
        del mine[-count:]
        self.sizes[member_id] -= count
        return taken

    def assignment(self) -> dict[str, Partitions]:
        result: dict[str, Partitions] = {}
        for member_id, mine in self.held.items():
            assigned = {topic_id: frozenset(partitions) for topic_id, partitions in mine.items() if partitions}
            owned = self._members[member_id].owned
            result[member_id] = owned if assigned == owned else assigned
        return result


def _balance_homogeneous(hands: _AssignmentBuilder) -> None:
    """Homogeneous subscriptions: the members that own most get the larger shares, so that they revoke less."""
    share, larger_shares = divmod(sum(hands.counts.values()), len(hands.held))
    shares = dict.fromkeys(hands.held, share)
    for member_id in sorted(hands.held, key=lambda member_id: -min(hands.sizes[member_id], share + 1))[:larger_shares]:
        shares[member_id] += 1
    for member_id, mine in hands.held.items():
        for topic_id in reversed(mine):
            above = hands.sizes[member_id] - shares[member_id]
            if above > 0:
                given_up = hands.take(member_id, topic_id, min(above, len(mine[topic_id])))
                hands.free.setdefault(topic_id, []).extend(given_up)
    left = [(topic_id, partition) for topic_id in sorted(hands.free) for partition in sorted(hands.free[topic_id])]
    first = 0
    for member_id, size in shares.items():
        missing = size - hands.sizes[member_id]
        for topic_id, partition in left[first : first + missing]:
            hands.give(member_id, topic_id, (partition,))
        first += missing


class _HeterogeneousBalancer:
    """Balances members with heterogeneous subscriptions."""

    def __init__(self, hands: _AssignmentBuilder, members: Mapping[str, AssignorMember]) -> None:
        self._hands = hands
        self._readers: dict[bytes, list[str]] = {topic_id: [] for topic_id in hands.counts}
        for member_id in hands.held:
            for topic_id in members[member_id].topics & hands.counts.keys():
                self._readers[topic_id].append(member_id)
        # Topics with the fewest subscribers per partition come first: the others can still compensate for them.
        self._topics = sorted(hands.counts, key=self._place)

    def _place(self, topic_id: bytes) -> tuple[float, int, bytes]:
        readers = len(self._readers[topic_id])
        return (-self._hands.counts[topic_id] / readers, readers, topic_id)

    def run(self) -> None:
        for topic_id in self._topics:
            self._assign_unassigned(topic_id)
        for _ in range(ROUNDS_MAX):
            moved = [self._level(topic_id) for topic_id in self._topics]
            if not any(moved):
                return

    def _assign_unassigned(self, topic_id: bytes) -> None:
        """Give each unassigned partition to the subscriber with the smallest share."""
        smallest = self._by_size(self._readers[topic_id], 1)
        for partition in self._hands.free.get(topic_id, ()):
            size, member_id = smallest[0]
            self._hands.give(member_id, topic_id, (partition,))
            heapreplace(smallest, (size + 1, member_id))

    def _level(self, topic_id: bytes) -> bool:
        """Move partitions of a topic from the largest shares to the smallest while that helps; whether any moved."""
        hands = self._hands
        readers = self._readers[topic_id]
        sizes = [hands.sizes[member_id] for member_id in readers]
        if max(sizes) - min(sizes) <= 1:
            return False
        smallest = self._by_size(readers, 1)
        largest = self._by_size([member_id for member_id in readers if hands.held[member_id].get(topic_id)], -1)
        moved = False
        # No member both gives and takes here: larger shares only shrink and smaller ones only grow until they meet. So
        # a heap's stale entries (members of the other kind) never reach its top.
        while largest:
            (minus_most, giver), (least, taker) = largest[0], smallest[0]
            if -minus_most - least <= 1:
                break
            hands.give(taker, topic_id, hands.take(giver, topic_id, 1))
            heapreplace(smallest, (least + 1, taker))
            if hands.held[giver][topic_id]:
                heapreplace(largest, (minus_most + 1, giver))
            else:
                heappop(largest)
            moved = True
        return moved

    def _by_size(self, member_ids: list[str], sign: int) -> list[tuple[int, str]]:
        """A heap of members by the size of their shares: the smallest first, or with -1 the largest."""
        heap = [(sign * self._hands.sizes[member_id], member_id) for member_id in member_ids]
        heapify(heap)
        return heap
