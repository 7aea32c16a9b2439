"""The states of a classic group, and the only table of its transitions; the states of a KIP-848 group.

    Empty -> PreparingRebalance -> CompletingRebalance -> Stable
      ^             |   ^                   |               |
      +-------------+   +-------------------+---------------+

A group is Dead after its shard was unloaded; clients also see Dead for a group that does not exist.

A KIP-848 group has no transitions of its own: its state follows from its epochs.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum

from moldau.core.base.errors import InvariantBroken


class GroupState(Enum):
    """Values are the names that clients see."""

    EMPTY = "Empty"
    PREPARING_REBALANCE = "PreparingRebalance"
    COMPLETING_REBALANCE = "CompletingRebalance"
    STABLE = "Stable"
    DEAD = "Dead"


class ConsumerGroupState(Enum):
    """Values are the names that clients see."""

    EMPTY = "Empty"
    ASSIGNING = "Assigning"
    RECONCILING = "Reconciling"
    STABLE = "Stable"


NEXT: Mapping[GroupState, frozenset[GroupState]] = {
    GroupState.EMPTY: frozenset({GroupState.PREPARING_REBALANCE, GroupState.DEAD}),
    GroupState.PREPARING_REBALANCE: frozenset({GroupState.COMPLETING_REBALANCE, GroupState.EMPTY, GroupState.DEAD}),
    GroupState.COMPLETING_REBALANCE: frozenset({GroupState.STABLE, GroupState.PREPARING_REBALANCE, GroupState.DEAD}),
    GroupState.STABLE: frozenset({GroupState.PREPARING_REBALANCE, GroupState.DEAD}),
    GroupState.DEAD: frozenset(),
}

# The states that a group metadata record can hold. Replay may go directly from one to the other.
RECORDED = frozenset({GroupState.EMPTY, GroupState.STABLE})


def check_move(group_id: str, source: GroupState, target: GroupState) -> None:
    """Raise InvariantBroken for a transition that is not in the table."""
    if target not in NEXT[source]:
        raise InvariantBroken(f"group {group_id!r} cannot go from {source.value} to {target.value}")
