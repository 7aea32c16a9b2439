"""Chooses the assignor of a program's consumer group.

`range` spreads each topic evenly, and gives the same partitions of all topics to one member. `cooperative-sticky` moves
the fewest partitions, but it balances only their total: a new member may get all of one topic and none of another.
"""

from __future__ import annotations

from collections.abc import Mapping

from moldau.core.base.errors import ConfigError
from moldau.streams.dsl.plan import ExecutionPlan

STRATEGY = "partition.assignment.strategy"
EAGER, COOPERATIVE = "range", "cooperative-sticky"


def has_copartitioned_topics(plan: ExecutionPlan) -> bool:
    """Whether it joins a stream with a table that is not global."""
    return any(join.table in plan.inputs for join in plan.joins.values())


def is_cooperative(plan: ExecutionPlan, settings: Mapping[str, str]) -> bool:
    """Raises ConfigError."""
    chosen = settings.get(STRATEGY, COOPERATIVE if len(plan.inputs) == 1 else EAGER)
    if chosen not in (EAGER, COOPERATIVE):
        raise ConfigError(f"{STRATEGY} of a stream program is {EAGER} or {COOPERATIVE}, not {chosen!r}")
    if chosen == COOPERATIVE and has_copartitioned_topics(plan):
        raise ConfigError(f"{STRATEGY} must be {EAGER}: {COOPERATIVE} would separate the sides of a stream-table join")
    return chosen == COOPERATIVE
