"""Balances the preferred leaders over the brokers by reordering replicas, which copies no data."""

from __future__ import annotations

from collections import Counter, defaultdict

from moldau.core.placement.layout import Layout
from moldau.core.placement.model import BrokerState, Mobility


def even_out_leaders(layout: Layout) -> None:
    """Reorder replicas until the brokers lead about equally many partitions, per topic and in total."""
    running = {id for id, broker in layout.brokers.items() if broker.state <= BrokerState.CORDONED}
    totals: Counter[int] = Counter()
    by_topic: defaultdict[str, Counter[int]] = defaultdict(Counter)
    movable = []
    for number, (partition, replicas) in enumerate(zip(layout.partitions, layout.replicas, strict=True)):
        totals[replicas[0]] += 1
        by_topic[partition.topic][replicas[0]] += 1
        is_movable = partition.mobility >= Mobility.COUNTS or number in layout.reasons
        if is_movable and len(replicas) > 1 and running.issuperset(replicas):
            movable.append((number, replicas, by_topic[partition.topic]))
    movable.sort(key=lambda entry: entry[0] not in layout.reasons)  # partitions that move anyway come first
    is_changed = True
    while is_changed:
        is_changed = False
        for number, replicas, of_topic in movable:
            old = replicas[0]
            for new in replicas:
                gap = of_topic[old] - of_topic[new]
                if gap > 1 or (gap == 1 and totals[old] - totals[new] > 1):
                    counts, what = (of_topic, "partitions of the topic") if gap > 1 else (totals, "partitions")
                    layout.prefer(
                        number, new, f"broker {old} leads {counts[old]} {what}, and broker {new} leads {counts[new]}"
                    )
                    for counts in (totals, of_topic):
                        counts[old] -= 1
                        counts[new] += 1
                    is_changed = True
                    break
