"""Adds a filter that compares rows with the wall clock to the topology. Does not import polars."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import datetime

import msgspec

from moldau.streams.dsl.operator_traits import COPIED
from moldau.streams.dsl.topology import InputNode, OperatorInput, OperatorNode, Step, add_operator
from moldau.streams.dsl.values.expressions import Expr
from moldau.streams.dsl.values.schema import ValueType, value_type

NOW = "now"
CLOCK = value_type(msgspec.defstruct("Clock", [(NOW, datetime)]))  # the only input of a filter's bound


@dataclass(frozen=True, eq=False)
class ClockFilterNode(OperatorNode):
    """Describes a filter that keeps a row while `time OPERATOR bound` is true. The operator is >, >=, < or <=.

    `time` names a field with a datetime, a date, an int or a float. `bound` computes a value of the same type from the
    field NOW, and must grow with the clock.

    `time_lead_ms` says how far a row's `time` can exceed the event time of a later record in the same partition. It is
    None if `time` is not derived from the event time.
    """

    row: ValueType
    time: str
    operator: str
    bound: Expr
    time_lead_ms: int | None = None

    filters_by_clock = True
    needs_all_partitions = True
    is_immediate = True
    field_origins = COPIED

    @property
    def expires(self) -> bool:
        """Whether rows leave the result as time passes, as with `time > now()`. Otherwise they enter the result."""
        return self.operator.startswith(">")

    @property
    def shape(self) -> str:
        rows = f"{'expiring' if self.expires else 'waiting'} rows ({', '.join(self.row.schema)})"
        return f"{rows} by {self.time}: {self.row.schema[self.time].value}"

    def __str__(self) -> str:
        return f"filter {self.name}: while {self.time} {self.operator} {self.bound!r}"


def leads_to_clock_filter(start: Step) -> bool:
    """Return whether a step's records reach a filter that follows the clock."""
    level = {start}
    while level and not any(isinstance(step.what, ClockFilterNode) for step in level):
        operators = {step.what.operator for step in level if isinstance(step.what, InputNode)}
        level = operators.union(*(step.next for step in level))
    return bool(level)


def add_clock_filter(source: Step, node: ClockFilterNode, by: Sequence[Expr], register: Callable[[str], None]) -> Step:
    """Add a filter that follows the clock, and return its step. Its results have no key and no event time.

    The rows are partitioned by `by`, which must be equal for a row and its retraction. If `by` is empty, the record key
    is used.
    """
    register(node.name)
    rows = OperatorInput(source, by, keeps_null_keys=True, is_timed=False, groups_nulls=True)
    step = add_operator(node, source.value, [rows], is_updating=True)
    step.has_event_time = False
    return step
