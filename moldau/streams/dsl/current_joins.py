"""Adds a join of the current rows of two streams or tables to the topology. Does not import polars.

A row is current until it is retracted. A stream's records are never retracted, so they are stored forever. When a row
changes, the join retracts the row's results and emits new ones. The join ignores the times of its inputs, so its
results have no event time.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from moldau.streams.dsl.join_results import PairCondition, condition_text, pair_condition, result_type
from moldau.streams.dsl.operator_traits import COPIED
from moldau.streams.dsl.stream_joins import JoinOptions, JoinSide, join_name, join_sides, keys_text
from moldau.streams.dsl.tables import Register
from moldau.streams.dsl.topology import OperatorInput, OperatorNode, Step, add_operator


@dataclass(frozen=True, eq=False)
class CurrentJoinNode(OperatorNode):
    """Describes a join that pairs the current rows of two inputs, regardless of their timestamps."""

    sides: tuple[JoinSide, JoinSide]
    how: str
    where: PairCondition | None
    combine: Callable[[Any, Any], Any]

    state_format = " in the format of version 0.5"
    is_immediate = True
    field_origins = COPIED

    @property
    def shape(self) -> str:
        fields = " and ".join(f"({', '.join(side.value.schema)})" for side in self.sides)
        return f"the {self.how} join of current rows {fields} on {keys_text(self.sides)}{condition_text(self.where)}"

    def __str__(self) -> str:
        kind = "join" if self.how == "inner" else f"{self.how} join"
        return f"{kind} {self.name}: current rows on {keys_text(self.sides)}{condition_text(self.where)}"


def add_current_join(steps: tuple[Step, Step], options: JoinOptions, register: Register) -> Step:
    """Add the step for `Stream.join_current` to the topology, and return it."""
    left, right = steps
    value, combine = result_type(left.value, right.value, options.how, options.prefix)
    condition = pair_condition(options.where, left.value, right.value, options.prefix)
    sides = join_sides(steps, options)
    node = CurrentJoinNode(join_name(options.name, steps, register), sides, options.how, condition, combine)
    inputs = [
        OperatorInput(step, side.by, keeps_null_keys=True, is_timed=False)
        for step, side in zip(steps, sides, strict=True)
    ]
    joined = add_operator(node, value, inputs, is_updating=True)
    joined.has_event_time = False
    return joined
