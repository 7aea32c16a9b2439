"""Plans the replica moves that make a cluster safe and balanced.

The goals run in the order of `Goal`, and no goal undoes an earlier one. Each goal copies as little data as it can.
Brokers that are cordoned or down get no new replicas.
"""

from __future__ import annotations

from collections.abc import Sequence

from moldau.core.placement.layout import Layout
from moldau.core.placement.leaders import even_out_leaders
from moldau.core.placement.load import even_out_load
from moldau.core.placement.model import Broker, Partition, Plan, Tolerances
from moldau.core.placement.safety import place_required, relieve_disks, spread_over_racks
from moldau.core.placement.topic_counts import even_out_topics

DEFAULT_TOLERANCES = Tolerances()
# Balancing runs in several rounds, because the moves for a later goal can enable more moves for an earlier goal. A
# cluster with more than REPEATED_PARTITIONS_MAX partitions gets only one round per plan.
ROUNDS_MAX = 5
REPEATED_PARTITIONS_MAX = 10_000


def plan(
    brokers: Sequence[Broker], partitions: Sequence[Partition], tolerances: Tolerances = DEFAULT_TOLERANCES
) -> Plan:
    """Return the replica moves that make the cluster safe and balanced.

    The same input always gives the same plan. A broker that has replicas but is not in `brokers` counts as gone.
    """
    layout = Layout(brokers, partitions, tolerances)
    impossible = place_required(layout)
    spread_over_racks(layout)
    warnings = relieve_disks(layout)
    if tolerances.evens_out:
        for _ in range(ROUNDS_MAX if len(partitions) <= REPEATED_PARTITIONS_MAX else 1):
            changes = layout.changes
            even_out_topics(layout)
            even_out_load(layout)
            if layout.changes == changes:
                break
        even_out_leaders(layout)
    return Plan(layout.moves(), impossible, warnings)
