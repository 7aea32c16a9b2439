"""Adds an as-of join to the topology. Does not import polars.

The join pairs each left record with the nearest right record that has the same join key.

Without `grace`, the records of both sides are stored until they are retracted. A result is emitted at once, and is
replaced whenever the nearest right record changes. Such results have no event time.

With `grace`, the state is bounded. A left record waits until the event time of both sides has passed the record's time
plus `grace`. This requires that the compared values are the records' timestamps. Where possible, the join verifies this
when it is declared. Otherwise it checks each record.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import date, timedelta
from decimal import Decimal
from typing import Any

from moldau.streams.dsl.join_results import result_type
from moldau.streams.dsl.operator_traits import COPIED, TimeWait
from moldau.streams.dsl.stateless import SelectNode
from moldau.streams.dsl.stream_joins import JoinOptions, JoinSide, join_name, join_sides, keys_text
from moldau.streams.dsl.tables import Register
from moldau.streams.dsl.time_rules import DEFAULT_GRACE, Revisions, Timing
from moldau.streams.dsl.topology import (
    TIMELESS,
    FilterNode,
    OperatorInput,
    OperatorNode,
    SourceNode,
    Step,
    add_operator,
)
from moldau.streams.dsl.values.expression_types import inferred
from moldau.streams.dsl.values.expressions import Expr, FieldExpr, as_expr, fields_of, record_timestamp
from moldau.streams.dsl.values.field_types import RECORD_MARK
from moldau.streams.dsl.values.schema import type_of
from moldau.streams.dsl.values.timestamps import to_milliseconds
from moldau.streams.dsl.windows import milliseconds

ASOF_HISTORY = timedelta(hours=1)
_COMPARISONS = (">=", ">", "<=", "<")
_UNITS_MS = (1, 1e3, 1e-3, 1e-6)
_ROUNDING_MS = 1.01  # the tolerance for comparing times: timestamps are whole milliseconds, and floats are inexact


@dataclass(frozen=True, eq=False)
class AsofJoinNode(OperatorNode):
    """Describes an as-of join, which pairs each left record with the nearest right record.

    `order` holds the expression to compare for each side. `timing` is None if results never become final.
    """

    sides: tuple[JoinSide, JoinSide]
    how: str
    order: tuple[Expr, Expr]
    comparison: str
    timing: Timing | None
    history_ms: int
    combine: Callable[[Any, Any], Any]
    # Says for each side whether the compared value must equal the record's timestamp. See `check_event_time`.
    checks_times: Sequence[bool]

    is_row_by_row = True
    field_origins = COPIED

    @property
    def grace_ms(self) -> int | None:
        return None if self.timing is None else self.timing.grace_ms

    @property
    def revisions(self) -> Revisions | None:
        return None if self.timing is None else Revisions(self.timing, takes_any_time=True)

    @property
    def shape(self) -> str:
        """A description of this join, which is stored with its state to detect incompatible edits."""
        fields = " and ".join(f"({', '.join(side.value.schema)})" for side in self.sides)
        kind = type_of(self.order[0], self.sides[0].value.schema).value
        timed = "" if self.grace_ms is None else " in event time"
        return f"the {self.how} as-of join of {fields} {self._condition_text()} ({kind}){timed}"

    @property
    def time_wait(self) -> TimeWait:
        return TimeWait.ALL_SOURCES if self.grace_ms else TimeWait.NONE

    def __str__(self) -> str:
        return f"{'left ' if self.how == 'left' else ''}join {self.name}: {self._condition_text()}"

    def _condition_text(self) -> str:
        return f"on {keys_text(self.sides)}, the nearest with {self.order[0]!r} {self.comparison} {self.order[1]!r}"


def add_asof_join(
    steps: tuple[Step, Step],
    options: JoinOptions,
    by: tuple[str | Expr | None, str | Expr | None],
    register: Register,
    comparison: str,
    history: timedelta,
    *,
    has_proven_times: bool = False,
) -> Step:
    """Check the arguments of an as-of join, add the join to the topology and return its step.

    `has_proven_times` skips the check that `by` is the event time. Set it only if `by` is known to be the record's
    timestamp plus a constant, and the constant is the same on both sides.
    """
    left, right = steps
    how = options.how
    name = options.name
    grace = options.grace
    if how not in ("inner", "left"):
        raise ValueError(f"how must be 'inner' or 'left' in an as-of join, not {how!r}")
    if comparison not in _COMPARISONS:
        raise ValueError(f"comparison must be one of {', '.join(map(repr, _COMPARISONS))}, not {comparison!r}")
    timing = Timing.of(
        DEFAULT_GRACE if grace is None else grace, options.revise_for, options.revise_bytes, waits=not left.is_updating
    )
    if grace is not None and comparison.startswith("<"):
        raise ValueError(f"with comparison={comparison!r}, a match may arrive at any later time: remove grace=")
    if grace is not None and not (left.has_event_time and right.has_event_time):
        raise ValueError(f"{TIMELESS} have no event time: remove grace=")
    order = _order(by[0], left), _order(by[0] if by[1] is None else by[1], right)
    kinds = type_of(order[0], left.value.schema), type_of(order[1], right.value.schema)
    if kinds[0].value != kinds[1].value or kinds[0].family in ("list", "struct"):
        raise TypeError(f"by and right_by need the same scalar type, not {kinds[0].value} and {kinds[1].value}")
    checks_times = [
        grace is not None
        and not has_proven_times
        and compared is not None
        and not (type(field := as_expr(compared)) is FieldExpr and _is_event_time(field.name, step))
        for compared, step in zip((by[0], by[0] if by[1] is None else by[1]), steps, strict=True)
    ]
    value, combine = result_type(left.value, right.value, how, options.prefix)
    sides = join_sides(steps, options)
    limits = None if grace is None else timing, milliseconds(history, "history")
    node = AsofJoinNode(join_name(name, steps, register), sides, how, order, comparison, *limits, combine, checks_times)
    inputs = [
        OperatorInput(step, side.by, keeps_null_keys=True, is_timed=grace is not None)
        for step, side in zip(steps, sides, strict=True)
    ]
    joined = add_operator(node, value, inputs, is_updating=True)
    joined.has_event_time = grace is not None
    joined.becomes_final = grace is not None and all(step.becomes_final or not step.is_updating for step in steps)
    return joined


def _order(by: str | Expr | None, step: Step) -> Expr:
    """Return the expression that an as-of join compares on one side. The default is the timestamp."""
    order = record_timestamp() if by is None else inferred(as_expr(by), step.value.schema, "int")
    if not step.has_event_time and any(name.startswith(RECORD_MARK) for name in fields_of(order)):
        raise ValueError(f"{TIMELESS} have no event time: name the fields to compare in by= and right_by=")
    return order


def _is_event_time(field: str, step: Step) -> bool:
    """Return whether `field` is known to hold the event time of the step's records.

    Return False if that cannot be known, because the field or the timestamp is computed. Raise ValueError if the field
    comes unchanged from a topic, but is not the `timestamp=` field of that topic's stream.
    """
    what = step.what
    if isinstance(what, SourceNode) and not callable(what.timestamp):
        if what.timestamp != field:
            raise ValueError(
                f"with grace=, an as-of join compares event times: read {what.topic} with timestamp={field!r}, "
                "or remove grace="
            )
        return True
    if isinstance(what, FilterNode) and step.previous:
        return _is_event_time(field, step.previous)
    if isinstance(what, SelectNode) and step.previous and field in what.passed:
        return _is_event_time(what.passed[field], step.previous)
    return False


def time_units(compared: float, time_ms: int) -> set[float]:
    """Return the possible units of the number `compared`, given that it is the same time as `time_ms`.

    Each unit is returned as its length in milliseconds, such as 1000 for seconds.
    """
    return {unit_ms for unit_ms in _UNITS_MS if abs(compared * unit_ms - time_ms) < _ROUNDING_MS}


def check_event_time(compared: object, time_ms: int) -> None:
    """Raise ValueError unless `compared` is the same time as the record timestamp `time_ms`.

    A number may be in seconds, milliseconds, microseconds or nanoseconds.
    """
    if isinstance(compared, int | float | Decimal):
        is_same = bool(time_units(float(compared), time_ms))
    else:
        is_day = type(compared) is date
        is_same = to_milliseconds(f"{compared}T00:00Z" if is_day else compared) == time_ms
    if not is_same:
        raise ValueError(
            f"with grace=, an as-of join compares event times, but {compared!s:.60} differs from the record's "
            f"timestamp {time_ms}: pass the compared field as the stream's timestamp=, or remove by= or grace="
        )
