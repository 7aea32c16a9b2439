"""Plans moves that balance three measures in turn: the brokers' bytes, traffic and replica counts.

Balancing starts only when a broker is outside the tolerance, and continues until the brokers are within half the
tolerance. This keeps small fluctuations from causing moves. Each step reduces the squared distance of its measure from
the target range, and worsens no earlier measure. Planning therefore terminates.

The search is bounded. In a large cluster it may leave an imbalance that some combination of moves would fix.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Iterator, Sequence
from math import ceil, floor
from typing import NamedTuple

from moldau.core.base.quantities import size_text
from moldau.core.placement.layout import Layout
from moldau.core.placement.model import Goal, Mobility

# Small differences in traffic are ignored. A difference must add up to at least `min_bytes` within this many seconds.
TRAFFIC_SECONDS = 10
# The search gives up after examining too many replicas that cannot move. FAILURES_MAX is the limit for one measure,
# such as bytes. FAILURES_PER_SWEEP is the limit for one pass over all pairs of brokers. Each pair gets at least
# FAILURES_PER_PAIR attempts.
FAILURES_MAX = 150_000
FAILURES_PER_SWEEP = 200_000
FAILURES_PER_PAIR = 16
SWAP_PARTNERS = 4  # how many replicas are tried in a swap with one replica
# Very light replicas are not moved. A replica needs at least this fraction of the mean replica load on its broker.
MIN_WEIGHT = 0.05
MIN_GAIN = 0.1  # a move must improve the balance by at least this fraction of the moved weight

Candidate = tuple[int, int, int]  # a partition's weight, negated size, and number


class Measure(NamedTuple):
    """A quantity to balance over the brokers, such as bytes or traffic.

    `weights` holds its value per partition, and `totals` per broker. The target range for a broker is `low` to `high`.
    """

    goal: Goal
    weights: Sequence[int]
    totals: dict[int, int]
    text: Callable[[float], str]
    mean: float
    low: float
    high: float
    min_gap: float  # two brokers must differ by more than this for a move
    is_uneven: bool

    def change(self, giver: int, taker: int, weight: int) -> float:
        """Return how the imbalance changes if `weight` moves between two brokers. Negative is better."""
        source, target = self.totals[giver], self.totals[taker]
        return (
            self._excess(source - weight) + self._excess(target + weight) - self._excess(source) - self._excess(target)
        )

    def _excess(self, total: int) -> float:
        """Return the squared distance of a broker's total from the target range."""
        if total > self.high:
            return (total - self.high) ** 2
        return (self.low - total) ** 2 if total < self.low else 0


def even_out_load(layout: Layout) -> None:
    """Plan moves that balance the brokers' bytes, then their traffic, then their replica counts."""
    measures: list[Measure] = []
    for make in (_bytes, _traffic, _counts) if len(layout.active) > 1 else ():
        measure = make(layout)
        if measure.is_uneven:
            _Search(layout, measure, measures).run()
        measures.append(measure)


def _bytes(layout: Layout) -> Measure:
    """Build the balancing target for the stored bytes per broker."""
    weights = [partition.size for partition in layout.partitions]
    return _continuous(layout, Goal.BYTES, weights, layout.bytes, layout.tolerances.min_bytes)


def _traffic(layout: Layout) -> Measure:
    """Build the balancing target for the produce rate per broker."""
    weights = [partition.traffic for partition in layout.partitions]
    measure = _continuous(layout, Goal.TRAFFIC, weights, layout.traffic, layout.tolerances.min_bytes / TRAFFIC_SECONDS)
    return measure._replace(text=lambda total: f"{size_text(total)}/s")


def _continuous(layout: Layout, goal: Goal, weights: list[int], totals: dict[int, int], least: float) -> Measure:
    """Build the balancing target for bytes or traffic. `least` is the minimum tolerance."""
    mean = sum(totals[id] for id in layout.active) / len(layout.active)
    allowed = max(layout.tolerances.load * mean, least)
    is_uneven = any(abs(totals[id] - mean) > allowed for id in layout.active)
    return Measure(
        goal,
        weights,
        totals,
        size_text,
        mean,
        low=mean - allowed / 2,
        high=mean + allowed / 2,
        min_gap=allowed / 2,
        is_uneven=is_uneven,
    )


def _counts(layout: Layout) -> Measure:
    """Build the balancing target for the number of replicas per broker."""
    totals = layout.counts
    mean = sum(totals[id] for id in layout.active) / len(layout.active)
    allowed = layout.tolerances.load * mean

    def bounds(distance: float) -> tuple[int, int]:
        return min(floor(mean), ceil(mean - distance)), max(ceil(mean), floor(mean + distance))

    low, high = bounds(allowed)
    is_uneven = any(not low <= totals[id] <= high for id in layout.active)
    weights = [1] * len(layout.partitions)
    return Measure(Goal.COUNT, weights, totals, "{:.0f} replicas".format, mean, *bounds(allowed / 2), 1, is_uneven)


class _Search:
    """Searches pairs of brokers for moves that balance one measure.

    If a single move would unbalance a topic's replica counts, two replicas of that topic are swapped.
    """

    def __init__(self, layout: Layout, measure: Measure, earlier: Sequence[Measure]) -> None:
        self._layout = layout
        self._measure = measure
        self._earlier = earlier
        self._initial = dict(measure.totals)
        self._failures_left = FAILURES_MAX
        self._failures_per_pair = max(FAILURES_PER_PAIR, FAILURES_PER_SWEEP // len(layout.active) ** 2)
        self._candidates: dict[int, list[Candidate]] = {}
        self._of_topic: dict[tuple[int, str], list[Candidate]] = {}

    def run(self) -> None:
        """Move replicas from heavily to lightly loaded brokers until no move helps."""
        layout = self._layout
        changes = -1
        while layout.changes != changes:
            changes = layout.changes
            order = sorted(layout.active, key=self._measure.totals.__getitem__)
            for giver in reversed(order):
                for taker in order:
                    if self._failures_left > 0 and self._need(giver, taker) > 0 and layout.room(giver, taker) >= 0:
                        self._give(giver, taker)

    def _need(self, giver: int, taker: int) -> float:
        """Return how much load should move from broker `giver` to broker `taker`."""
        measure = self._measure
        source, target = measure.totals[giver], measure.totals[taker]
        if source - target <= measure.min_gap:
            return 0
        to_mean = min(source - measure.mean, measure.mean - target)
        most = to_mean if to_mean > measure.min_gap / 4 else (source - target) / 2
        return min(max(source - measure.high, measure.low - target), most)

    def _give(self, giver: int, taker: int) -> None:
        """Move replicas from `giver` to `taker` until their loads are balanced or too many tries fail."""
        candidates = self._candidates_of(giver)
        lightest = max(1, MIN_WEIGHT * self._measure.totals[giver] / max(1, self._layout.counts[giver]))
        start = bisect_left(candidates, (lightest,))
        middle = max(start, bisect_left(candidates, (max(1, self._need(giver, taker)) + 0.5,)))
        lighter = candidates[start:middle]
        heavier = candidates[middle:]
        # Finally, try the heaviest replicas again, because they are the best candidates for a swap.
        for group in (reversed(lighter), heavier, heavier[: -SWAP_PARTNERS - 1 : -1]):
            failures = 0
            for _, _, number in group:
                if self._need(giver, taker) <= 0:
                    return
                if giver in self._layout.replicas[number] and not self._try(number, giver, taker):
                    failures += 1
                    if failures >= self._failures_per_pair:
                        break
            self._failures_left -= failures

    def _try(self, number: int, giver: int, taker: int) -> bool:
        """Try to even out the load by moving a replica, or by swapping it with a lighter replica.

        Return whether the replica moved.
        """
        layout = self._layout
        if not layout.may_move(number, giver, taker):
            return False
        if self._keeps_topic_counts(number, giver, taker) and self._helps(giver, taker, number):
            self._move(number, giver, taker, self._reason(giver, taker))
            return True
        for partner in self._partners(number, giver, taker):
            if self._helps(giver, taker, number, partner) and layout.may_move(partner, taker, giver):
                self._move(number, giver, taker, self._reason(giver, taker))
                heavier = layout.partitions[number]
                self._move(
                    partner, taker, giver, f"it changes places with {heavier.topic}-{heavier.index}, which is heavier"
                )
                return True
        return False

    def _partners(self, number: int, giver: int, taker: int) -> Iterator[int]:
        """Yield the replicas on broker `taker` that are the best candidates for a swap with partition `number`.

        A candidate is in the same topic as partition `number`, and has less load. The candidates whose load is closest
        to the ideal for the swap are chosen.
        """
        self._candidates_of(taker)
        partners = self._of_topic.get((taker, self._layout.partitions[number].topic), [])
        weight = self._measure.weights[number]
        middle = bisect_left(partners, (weight - self._need(giver, taker),))
        for other, _, partner in partners[max(0, middle - SWAP_PARTNERS // 2) : middle + SWAP_PARTNERS // 2]:
            if other < weight:
                yield partner

    def _keeps_topic_counts(self, number: int, giver: int, taker: int) -> bool:
        """Return whether a move is acceptable for the topic's replica counts per broker.

        The counts must either become no less even, or stay within the tolerance.
        """
        layout = self._layout
        counts = layout.topic_counts[layout.partitions[number].topic]
        tolerance = layout.tolerances.replicas
        if counts[giver] > counts[taker]:
            return True
        if tolerance < 2:
            return False
        levels = [counts[id] - (id == giver) + (id == taker) for id in layout.active]
        return max(levels) - min(levels) <= tolerance

    def _helps(self, giver: int, taker: int, number: int, partner: int | None = None) -> bool:
        """Return whether a move or swap improves the balance enough, without worsening a quantity balanced earlier."""

        def net(measure: Measure) -> int:
            return measure.weights[number] - (0 if partner is None else measure.weights[partner])

        measure = self._measure
        weight = net(measure)
        gap = measure.totals[giver] - measure.totals[taker]
        moved = 2 * measure.weights[number] - weight
        return (
            min(weight, gap - weight) >= MIN_GAIN * moved
            and measure.change(giver, taker, weight) < 0
            and all(earlier.change(giver, taker, net(earlier)) <= 0 for earlier in self._earlier)
        )

    def _reason(self, giver: int, taker: int) -> str:
        """Return the explanation of a move for the user: the load of both brokers before this balancing step."""
        heavy, light = (self._measure.text(self._initial[id]) for id in (giver, taker))
        return f"broker {giver} would have {heavy}, and broker {taker} only {light}"

    def _move(self, number: int, giver: int, taker: int, reason: str) -> None:
        """Add a move to the plan, and update both brokers' lists of movable replicas."""
        candidate = self._candidate(number)
        topic = self._layout.partitions[number].topic
        for candidates in (self._candidates_of(giver), self._of_topic[giver, topic]):
            del candidates[bisect_left(candidates, candidate)]
        insort(self._candidates_of(taker), candidate)
        insort(self._of_topic.setdefault((taker, topic), []), candidate)
        self._layout.replace(number, giver, taker, self._measure.goal, reason)

    def _candidate(self, number: int) -> Candidate:
        return self._measure.weights[number], -self._layout.partitions[number].size, number

    def _candidates_of(self, broker_id: int) -> list[Candidate]:
        """Return a broker's movable replicas, sorted by weight. The list is built on first use."""
        if broker_id not in self._candidates:
            partitions = self._layout.partitions
            movable = (
                number for number in self._layout.held[broker_id] if partitions[number].mobility is Mobility.LOAD
            )
            self._candidates[broker_id] = sorted(map(self._candidate, movable))
            for candidate in self._candidates[broker_id]:
                self._of_topic.setdefault((broker_id, partitions[candidate[2]].topic), []).append(candidate)
        return self._candidates[broker_id]
