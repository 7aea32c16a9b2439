"""The uniform assignor: balances partitions over the members and moves as few as possible.

As in Kafka 4.3, balance matters more than stickiness, and racks are ignored. If all members have the same subscription,
their partition counts differ by at most one, and the number of moved partitions is minimal. If subscriptions differ,
each topic in turn is balanced among its subscribers, until no move would improve the balance.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from heapq import heapify, heappop, heapreplace

from moldau.core.coordinators.group.assignors import AssignorMember, Partitions

# The limit on balancing rounds. Many rounds are needed only if subscriptions form a chain: A shares a topic with B, B
# with C, and so on. Each round then roughly halves the imbalance.
ROUNDS_MAX = 16


class UniformAssignor:
    """Gives each member an equal share of the partitions of all topics together."""

    name = "uniform"

    def assign(self, members: Mapping[str, AssignorMember], topics: Mapping[bytes, int]) -> dict[str, Partitions]:
        """Spread the partitions of all topics evenly over the group's members."""
        if not members:
            return {}
        builder = _AssignmentBuilder(members, topics)
        if len({member.topics for member in members.values()}) == 1:
            _balance_homogeneous(builder)
        else:
            _HeterogeneousBalancer(builder, members).run()
        return builder.assignment()


class _AssignmentBuilder:
    """The assignment under construction. It starts with each member's previous partitions of subscribed topics."""

    def __init__(self, members: Mapping[str, AssignorMember], topics: Mapping[bytes, int]) -> None:
        """Start a group's new assignment from the partitions that each member already owns."""
        self._members = members
        subscribed = frozenset[bytes]().union(*{member.topics for member in members.values()})
        self.counts = {topic_id: topics[topic_id] for topic_id in sorted(subscribed & topics.keys())}
        free = {topic_id: set(range(count)) for topic_id, count in self.counts.items()}
        self.held: dict[str, dict[bytes, list[int]]] = {}
        for member_id in sorted(members):
            member = members[member_id]
            held = self.held[member_id] = {}
            for topic_id in sorted(member.owned.keys() & member.topics & free.keys()):
                # Skip partitions that another member has already kept. Each partition then has one owner, even if the
                # stored assignment lists two owners for it.
                held[topic_id] = sorted(member.owned[topic_id] & free[topic_id])
                free[topic_id].difference_update(held[topic_id])
        self.free = {topic_id: sorted(partitions) for topic_id, partitions in free.items() if partitions}
        self.sizes = {member_id: sum(map(len, held.values())) for member_id, held in self.held.items()}

    def give(self, member_id: str, topic_id: bytes, partitions: Sequence[int]) -> None:
        self.held[member_id].setdefault(topic_id, []).extend(partitions)
        self.sizes[member_id] += len(partitions)

    def take(self, member_id: str, topic_id: bytes, count: int) -> list[int]:
        """Take `count` partitions of a topic from a member, newest first, so that it keeps its old partitions."""
        held = self.held[member_id][topic_id]
        taken = held[-count:]
        del held[-count:]
        self.sizes[member_id] -= count
        return taken

    def assignment(self) -> dict[str, Partitions]:
        result: dict[str, Partitions] = {}
        for member_id, held in self.held.items():
            assigned = {topic_id: frozenset(partitions) for topic_id, partitions in held.items() if partitions}
            owned = self._members[member_id].owned
            result[member_id] = owned if assigned == owned else assigned
        return result


def _balance_homogeneous(builder: _AssignmentBuilder) -> None:
    """Balance the partitions over members that all subscribe to the same topics.

    The members that own the most partitions get the larger shares, so that they revoke fewer.
    """
    share, larger_shares = divmod(sum(builder.counts.values()), len(builder.held))
    shares = dict.fromkeys(builder.held, share)
    for member_id in sorted(builder.held, key=lambda member: -min(builder.sizes[member], share + 1))[:larger_shares]:
        shares[member_id] += 1
    for member_id, held in builder.held.items():
        for topic_id in reversed(held):
            excess = builder.sizes[member_id] - shares[member_id]
            if excess > 0:
                given_up = builder.take(member_id, topic_id, min(excess, len(held[topic_id])))
                builder.free.setdefault(topic_id, []).extend(given_up)
    left = [(topic_id, partition) for topic_id in sorted(builder.free) for partition in sorted(builder.free[topic_id])]
    first = 0
    for member_id, size in shares.items():
        missing = size - builder.sizes[member_id]
        for topic_id, partition in left[first : first + missing]:
            builder.give(member_id, topic_id, (partition,))
        first += missing


class _HeterogeneousBalancer:
    """Balances members with heterogeneous subscriptions."""

    def __init__(self, builder: _AssignmentBuilder, members: Mapping[str, AssignorMember]) -> None:
        """Prepare to balance partitions among group members that subscribe to different topics."""
        self._builder = builder
        self._readers: dict[bytes, list[str]] = {topic_id: [] for topic_id in builder.counts}
        for member_id in builder.held:
            for topic_id in members[member_id].topics & builder.counts.keys():
                self._readers[topic_id].append(member_id)
        # Start with the topics that have the fewest subscribers per partition. Later topics can then even out the
        # imbalance.
        self._topics = sorted(builder.counts, key=self._place)

    def _place(self, topic_id: bytes) -> tuple[float, int, bytes]:
        """Return the sort key that puts topics with the most partitions per subscriber first."""
        readers = len(self._readers[topic_id])
        return (-self._builder.counts[topic_id] / readers, readers, topic_id)

    def run(self) -> None:
        """Assign the free partitions, then balance the topics until nothing moves, for at most ROUNDS_MAX rounds."""
        for topic_id in self._topics:
            self._assign_unassigned(topic_id)
        for _ in range(ROUNDS_MAX):
            moved = [self._level(topic_id) for topic_id in self._topics]
            if not any(moved):
                return

    def _assign_unassigned(self, topic_id: bytes) -> None:
        """Give each unassigned partition to the subscriber with the smallest share."""
        smallest = self._by_size(self._readers[topic_id], 1)
        for partition in self._builder.free.get(topic_id, ()):
            size, member_id = smallest[0]
            self._builder.give(member_id, topic_id, (partition,))
            heapreplace(smallest, (size + 1, member_id))

    def _level(self, topic_id: bytes) -> bool:
        """Move a topic's partitions from the most loaded members to the least loaded ones.

        Return whether any partition moved.
        """
        builder = self._builder
        readers = self._readers[topic_id]
        sizes = [builder.sizes[member_id] for member_id in readers]
        if max(sizes) - min(sizes) <= 1:
            return False
        smallest = self._by_size(readers, 1)
        largest = self._by_size([member_id for member_id in readers if builder.held[member_id].get(topic_id)], -1)
        moved = False
        # Each move leaves outdated heap entries: the giver's in `smallest`, and the taker's in `largest`. They do no
        # harm, because no member both gives and takes. Large shares only shrink and small shares only grow, until they
        # meet.
        while largest:
            minus_most, giver = largest[0]
            least, taker = smallest[0]
            if -minus_most - least <= 1:
                break
            builder.give(taker, topic_id, builder.take(giver, topic_id, 1))
            heapreplace(smallest, (least + 1, taker))
            if builder.held[giver][topic_id]:
                heapreplace(largest, (minus_most + 1, giver))
            else:
                heappop(largest)
            moved = True
        return moved

    def _by_size(self, member_ids: list[str], sign: int) -> list[tuple[int, str]]:
        """Return a heap of members by partition count: smallest first, or largest if `sign` is -1."""
        heap = [(sign * self._builder.sizes[member_id], member_id) for member_id in member_ids]
        heapify(heap)
        return heap
