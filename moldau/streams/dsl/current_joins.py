"""`join_current` pairs the current rows of any two streams or tables, whatever their times and record keys.

A row is current from its record until its retraction, so a stream's records are stored forever. Equal rows count
separately. When a row changes, its results are retracted and the new ones follow. If its join key changes, the new
results may come first, from another partition.

A change takes time in proportion to the other side's rows with the same join key. Results have the join key, the
clock's timestamp and no headers. A pair whose `where` fails is reported by the `errors` of its newer row, and does not
match.

Call `materialize` before you write the results. Otherwise a rebuild may write them all again.

Implementation:

The join of current rows in the topology. Does not import polars.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from moldau.streams.dsl.join_results import PairCondition, condition_text, pair_condition, result_type
from moldau.streams.dsl.stream_joins import JoinKey, JoinSide, join_name, join_sides, keys_text
from moldau.streams.dsl.tables import Register
from moldau.streams.dsl.topology import OperatorInput, OperatorNode, Step, add_operator
from moldau.streams.dsl.values.expressions import Expr


@dataclass(frozen=True, eq=False)
class CurrentJoinNode(OperatorNode):
    sides: tuple[JoinSide, JoinSide]
    how: str
    where: PairCondition | None
    combine: Callable[[Any, Any], Any]

    @property
    def shape(self) -> str:
        fields = " and ".join(f"({', '.join(side.value.schema)})" for side in self.sides)
        return f"the {self.how} join of current rows {fields} on {keys_text(self.sides)}{condition_text(self.where)}"

    def __str__(self) -> str:
        kind = "join" if self.how == "inner" else f"{self.how} join"
        return f"{kind} {self.name}: current rows on {keys_text(self.sides)}{condition_text(self.where)}"


def add_current_join(
    steps: tuple[Step, Step],
    keys: tuple[JoinKey, JoinKey],
    register: Register,
    *,
    how: str,
    where: Expr | None,
    prefix: str,
    name: str,
) -> Step:
    left, right = steps
    value, combine = result_type(left.value, right.value, how, prefix)
    condition = pair_condition(where, left.value, right.value, prefix)
    sides = join_sides(steps, keys, how, prefix)
    node = CurrentJoinNode(join_name(name, steps, register), sides, how, condition, combine)
    inputs = [
        OperatorInput(step, side.by, keeps_null_keys=True, is_timed=False)
        for step, side in zip(steps, sides, strict=True)
    ]
    joined = add_operator(node, value, inputs, is_updating=True)
    joined.has_event_time = False
    return joined
