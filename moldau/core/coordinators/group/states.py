"""Defines the states of classic and KIP-848 groups, and the transitions of a classic group.

    Empty -> PreparingRebalance -> CompletingRebalance -> Stable
      ^             |   ^                   |               |
      +-------------+   +-------------------+---------------+

A group is Dead once the coordinator has unloaded its partition of `__consumer_offsets`. Clients also see Dead for a
group that does not exist.

A KIP-848 group has no transitions of its own: its state follows from its epochs.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum

from moldau.core.base.errors import InvariantBroken


class ClassicGroupState(Enum):
    """The state of a classic group. The values are the names that clients see."""

    EMPTY = "Empty"
    PREPARING_REBALANCE = "PreparingRebalance"
    COMPLETING_REBALANCE = "CompletingRebalance"
    STABLE = "Stable"
    DEAD = "Dead"


class ConsumerGroupState(Enum):
    """The state of a KIP-848 or share group. The values are the names that clients see."""

    EMPTY = "Empty"
    ASSIGNING = "Assigning"
    RECONCILING = "Reconciling"
    STABLE = "Stable"


TRANSITIONS: Mapping[ClassicGroupState, frozenset[ClassicGroupState]] = {
    ClassicGroupState.EMPTY: frozenset({ClassicGroupState.PREPARING_REBALANCE, ClassicGroupState.DEAD}),
    ClassicGroupState.PREPARING_REBALANCE: frozenset(
        {ClassicGroupState.COMPLETING_REBALANCE, ClassicGroupState.EMPTY, ClassicGroupState.DEAD}
    ),
    ClassicGroupState.COMPLETING_REBALANCE: frozenset(
        {ClassicGroupState.STABLE, ClassicGroupState.PREPARING_REBALANCE, ClassicGroupState.DEAD}
    ),
    ClassicGroupState.STABLE: frozenset({ClassicGroupState.PREPARING_REBALANCE, ClassicGroupState.DEAD}),
    ClassicGroupState.DEAD: frozenset(),
}

# The states that a group metadata record can hold. Replay may go directly from one to the other.
RECORDED = frozenset({ClassicGroupState.EMPTY, ClassicGroupState.STABLE})


def check_transition(group_id: str, source: ClassicGroupState, target: ClassicGroupState) -> None:
    """Raise InvariantBroken if a classic group may not go from the state `source` to `target`."""
    if target not in TRANSITIONS[source]:
        raise InvariantBroken(f"group {group_id!r} cannot go from {source.value} to {target.value}")
