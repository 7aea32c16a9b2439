"""Plans moves that spread each topic's replicas evenly over the brokers."""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from itertools import chain

from moldau.core.placement.layout import Layout
from moldau.core.placement.model import Goal, Mobility

Rank = tuple[int, int, int, int]  # a broker's replicas of the topic, its bytes, all its replicas, and its id
Candidate = tuple[int, int]  # a partition's size and number

UNWELCOME_MAX = 8


def even_out_topics(layout: Layout) -> None:
    """Spread each topic's replicas evenly over the active brokers.

    Large topics come first, so that small topics can compensate for the remaining differences.
    """
    tolerance = layout.tolerances.replicas
    active = layout.active
    uneven = []
    for topic, counts in layout.topic_counts.items():
        if active and max(counts.values(), default=0) > tolerance:
            levels = [counts.get(id, 0) for id in active]
            if max(levels) - min(levels) > tolerance:
                uneven.append((-sum(layout.partitions[number].size for number in layout.by_topic[topic]), topic))
    for _, topic in sorted(uneven):
        while _Pass(layout, topic).run():
            pass


class _Pass:
    """One pass that moves a topic's replicas from the brokers with the most to those with the fewest."""

    def __init__(self, layout: Layout, topic: str) -> None:
        """Collect a topic's movable replicas, to even out the topic's replica count across brokers."""
        self._layout = layout
        self._counts = layout.topic_counts[topic]
        self._initial = dict(self._counts)
        self._takers = sorted(map(self._rank, layout.active))
        self._movable: dict[int, list[Candidate]] = {}
        for number in layout.by_topic[topic]:
            partition = layout.partitions[number]
            for broker_id in layout.replicas[number] if partition.mobility >= Mobility.COUNTS else ():
                self._movable.setdefault(broker_id, []).append((partition.size, number))
        for candidates in self._movable.values():
            candidates.sort()
        # The replicas that may still move, by source broker (giver) and target rack. A replica that cannot go to that
        # rack is removed from the list, so that it is examined only once. If many replicas cannot go to one target
        # broker (taker), that broker gets its own list in `_to_taker`. A list for every broker would need too much
        # memory.
        self._to_rack: dict[tuple[int, str], list[Candidate]] = {}
        self._to_taker: dict[tuple[int, int], list[Candidate]] = {}

    def run(self) -> bool:
        """Move the topic's replicas to brokers that have fewer of them. Return whether any moved."""
        layout = self._layout
        takers = self._takers
        changes = layout.changes
        tolerance = layout.tolerances.replicas
        givers = [rank for rank in takers if rank[-1] in self._movable]
        while givers:
            rank = givers.pop()
            giver = rank[-1]
            for position, (count, _, _, taker) in enumerate(takers):
                if self._counts[giver] - count <= tolerance:
                    break
                before = self._rank(giver)
                if self._give(giver, taker):
                    del takers[position]
                    del takers[bisect_left(takers, before)]
                    insort(takers, self._rank(taker))
                    insort(takers, rank := self._rank(giver))
                    insort(givers, rank)
                    break
        return layout.changes > changes

    def _rank(self, broker_id: int) -> Rank:
        """Return the key that sorts brokers by their number of this topic's replicas, and then by their load."""
        return self._counts[broker_id], self._layout.bytes[broker_id], self._layout.counts[broker_id], broker_id

    def _give(self, giver: int, taker: int) -> bool:
        """Move one replica of the topic from broker `giver` to `taker`, and return whether one moved.

        The smallest replica is preferred. If `giver` also holds far more bytes, a larger replica is chosen, which saves
        a later move for disk balance.
        """
        layout = self._layout
        rack = self._layout.racks[taker]
        candidates = self._to_taker.get((giver, taker), self._to_rack.get((giver, rack)))
        if candidates is None:
            candidates = self._to_rack[giver, rack] = list(self._movable[giver])
        if not candidates or candidates[0][0] > (room := layout.room(giver, taker)):
            return False
        gap = layout.bytes[giver] - layout.bytes[taker]
        is_uneven = gap > max(layout.tolerances.load * layout.bytes[giver], layout.tolerances.min_bytes)
        wanted = gap / (self._counts[giver] - self._counts[taker]) if is_uneven else 0
        middle = bisect_right(candidates, (min(wanted, room) + 1,))
        useless = []
        unwelcome = []
        chosen = None
        for position in chain(range(middle - 1, -1, -1), range(middle, len(candidates))):
            size, number = candidates[position]
            if size > room:
                break
            if giver not in layout.replicas[number] or not layout.keeps_racks(number, giver, rack):
                useless.append(position)
            elif layout.is_welcome(number, taker):
                useless.append(position)
                chosen = number
                break
            else:
                unwelcome.append(position)
        if len(unwelcome) > UNWELCOME_MAX:
            candidates = self._to_taker.setdefault((giver, taker), list(candidates))
            useless += unwelcome
        for position in sorted(useless, reverse=True):
            del candidates[position]
        if chosen is not None:
            most = self._initial.get(giver, 0)
            fewest = self._initial.get(taker, 0)
            reason = f"broker {giver} has {most} replicas of the topic, and broker {taker} has {fewest}"
            layout.replace(chosen, giver, taker, Goal.TOPIC_COUNT, reason)
        return chosen is not None
