"""One argument says which records of two streams are paired.

| Argument | The times of a pair | A record is late after | Default `grace` |
|---|---|---|---|
| `within=d`, `ttl=d` | differ by at most `d` | its time plus `grace` | `d` |
| `within=(before, after)` | right is at most `before` earlier, `after` later | its time plus `grace` | the larger |
| `window=tumbling(size)` | are in one window | the window's end plus `grace` | 0 |
| `ttl=None` | are not limited, so the state grows forever | never | |

A record is late only if its own partition has passed that time. A result has the later of the two times. In a join of a
stream with itself, a record also pairs with itself. Either side may be the results of a window or a join, and a
corrected result then retracts its earlier pairs. An inner join does not count records without a partner as dropped. The
default name is `LEFT-RIGHT-join`, with a number if that is taken.

`within` and `window` delay the windows after the join by `grace`. `ttl` does so only if results can be retracted.

An outer join with `within` or `window` emits a record without a partner when all partitions have passed the time of its
last possible partner plus `grace`, or when idleness closes it. With `ttl`, it emits the record at once. If a partner
still arrives, the result is retracted and the pair follows. With `within` or `window`, `idle=None` prevents that. With
`ttl=None` it can happen at any time, so no window or other step that needs event time may follow.

A semi join emits a left record when its first partner arrives. An anti join emits what a left join emits without a
partner. Their results have the left record's time. They delay later windows by the bound, as `timestamp=` does. A pair
whose `where` fails is reported by the `errors` of its newer record, and does not match.

Implementation:

Joins of two streams in the topology, and the arithmetic of their time bounds. Does not import polars.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from enum import Enum
from functools import partial
from typing import Any, NamedTuple, TypeVar

from moldau.streams.dsl.join_results import (
    LEFT,
    LEFT_ONLY,
    OUTER_SIDES,
    RIGHT,
    PairCondition,
    check_how,
    condition_text,
    pair_condition,
    result_type,
)
from moldau.streams.dsl.merging import registered_name
from moldau.streams.dsl.topology import TIMELESS, OperatorInput, OperatorNode, Step, add_operator, fields_read_after
from moldau.streams.dsl.values.expression_types import inferred
from moldau.streams.dsl.values.expressions import Expr, as_expr
from moldau.streams.dsl.values.field_types import DECLARABLE, RECORD_MARK
from moldau.streams.dsl.values.schema import FieldType, ValueType, type_of
from moldau.streams.dsl.windowing import SessionNode
from moldau.streams.dsl.windows import Session, Tumbling, milliseconds

logger = logging.getLogger("moldau.streams")

FOREVER = 1 << 61  # milliseconds: no two timestamps differ by more

JoinKey = str | Expr | Sequence[str | Expr] | None
HistoryLimits = tuple[timedelta | None, int | None]
Time = TypeVar("Time", bound=Any)  # an int, or an array of them

_TIME_SIDES = {"later": None, "left": LEFT, "right": RIGHT}


class NotGiven(Enum):
    """The default of an argument for which None has a meaning."""

    NOT_GIVEN = 0


@dataclass(frozen=True, kw_only=True)
class JoinOptions:
    """The arguments of `Stream.join`."""

    on: JoinKey
    right_on: JoinKey
    how: str
    prefix: str
    name: str
    within: timedelta | tuple[timedelta, timedelta] | None
    window: Tumbling | None
    ttl: timedelta | NotGiven | None
    grace: timedelta | None
    revise_for: timedelta
    revise_bytes: int
    history: HistoryLimits
    where: Expr | None = None
    timestamp: str = "later"
    as_of: str | Expr | None = None

    @property
    def is_bounded(self) -> bool:
        return self.within is not None or self.window is not None or self.ttl is not NotGiven.NOT_GIVEN

    def check_for_table(self) -> None:
        """Raise ValueError for the arguments that need two streams."""
        if self.is_bounded or self.right_on is not None or (self.grace is not None and self.as_of is None):
            raise ValueError("a table is joined by its key: right_on, within, window, ttl and grace need a stream")
        if self.where is not None or self.timestamp != "later":
            raise ValueError("where and timestamp need two streams; join_current takes a condition for tables")

    def reject_lookup_options(self) -> None:
        """Raise ValueError for the arguments that need a stream and a stored table."""
        if self.history != (None, None):
            raise ValueError("in join, history is for a stream and a computed table; set a topic's in app.table(...)")
        if self.as_of is not None:
            raise ValueError("as_of is for a stream that looks up a table")


@dataclass(frozen=True, slots=True)
class JoinBound:
    """Which times pair. A right record may be `before_ms` before the left one or `after_ms` after it, or else in the
    same window of `size_ms`."""

    before_ms: int = 0
    after_ms: int = 0
    size_ms: int = 1
    grace_ms: int = 0

    def earliest(self, side: int, time: Time) -> Any:
        """The earliest time of a partner for a record of `side`."""
        return self._start(time) - (self.before_ms if side == LEFT else self.after_ms)

    def latest(self, side: int, time: Time) -> Any:
        return self._start(time) + (self.size_ms - 1 + (self.after_ms if side == LEFT else self.before_ms))

    def deadline(self, time: Time) -> Any:
        """A record is late at any later stream time."""
        return self._start(time) + (self.size_ms - 1 + self.grace_ms)

    def closing(self, side: int, time: Time) -> Any:
        """At any later stream time, every partner of a record would be late."""
        return self.deadline(self.latest(side, time))

    def first_open(self, stream_time: int) -> int:
        """The earliest time that is not late."""
        return int(self._start(stream_time - self.grace_ms))

    def _start(self, time: Time) -> Any:
        return time if self.size_ms == 1 else time // self.size_ms * self.size_ms


class JoinSide(NamedTuple):
    """`is_outer`: a row without a partner is a result. `prefix` precedes its fields in a result."""

    value: ValueType
    by: Sequence[Expr]
    prefix: str
    is_outer: bool
    is_updating: bool


@dataclass(frozen=True, eq=False)
class StreamJoinNode(OperatorNode):
    """`is_eager`: it has a time to live instead of a bound, so a row does not wait for a partner.

    `time_side`: the side whose time a pair has; None for the later time.
    """

    sides: tuple[JoinSide, JoinSide]
    how: str
    bound: JoinBound
    is_eager: bool
    has_int_key: bool
    revise_ms: int
    revise_bytes: int
    combine: Callable[[Any, Any], Any]
    where: PairCondition | None = None
    time_side: int | None = None
    output: list[Step] = field(default_factory=list)  # its step, which is created after it

    @property
    def is_updating(self) -> bool:
        return any(side.is_outer or side.is_updating for side in self.sides)

    @property
    def shape(self) -> str:
        updating = "".join(f", side {index} updating" for index, side in enumerate(self.sides) if side.is_updating)
        bound = "with a time to live" if self.is_eager else self._bound_text()
        keys = keys_text(self.sides) + (" (int)" if self.has_int_key else "")
        time = "" if self.time_side is None else f", with the times of side {self.time_side}"
        return f"the {self.how} join on {keys} {bound}{condition_text(self.where)}{updating}{time}"

    def stored_fields(self, side: int) -> list[str] | None:
        """The fields of a side that later steps read; None if the join needs whole values."""
        result = self.output[0].value.schema
        read = fields_read_after(self.output[0])
        read = None if read is None else [name for name in read if not name.startswith(RECORD_MARK)]
        if result.is_open or any(name not in result for name in read or ()):
            return None
        tested = [] if self.where is None else self.where.fields
        if self.where is not None and any(name not in self.where.pair.schema for name in tested):
            return None
        if self.how in LEFT_ONLY and not all(each.value.json_names for each in self.sides):
            return None  # the results are of the left side's own class
        shown = list(result) if read is None else read
        wanted = [*shown, *tested], tested if self.how in LEFT_ONLY else [*shown, *tested]
        # A retraction is identified by all its fields.
        fields = [
            [name for name in each.value.schema if each.is_updating or each.prefix + name in names]
            for each, names in zip(self.sides, wanted, strict=True)
        ]
        kinds = [each.value.schema[name] for each, names in zip(self.sides, fields, strict=True) for name in names]
        return fields[side] if all(kind.is_exact for kind in kinds) else None

    def __str__(self) -> str:
        kind = "join" if self.how == "inner" else f"{self.how} join"
        return f"{kind} {self.name}: on {keys_text(self.sides)} {self._bound_text()}{condition_text(self.where)}"

    def _bound_text(self) -> str:
        if self.bound.after_ms == FOREVER:
            return "at any time"
        if self.bound.size_ms > 1:
            return f"in {Tumbling(self.bound.size_ms)!r}"
        before, after = (timedelta(milliseconds=each) for each in (self.bound.before_ms, self.bound.after_ms))
        return f"within {before}" if before == after else f"within {before} before and {after} after"


class SemiJoinNode(StreamJoinNode):
    """Its results are the left records that have a partner."""


def keys_text(sides: tuple[JoinSide, JoinSide]) -> str:
    left, right = (", ".join(map(repr, side.by)) or "key" for side in sides)
    return left if left == right else f"{left} = {right}"


def join_name(name: str, steps: tuple[Step, Step], register: Callable[[str], None]) -> str:
    return registered_name(name, f"{steps[LEFT].label}-{steps[RIGHT].label}-join"[-140:], register)


def _join_bound(options: JoinOptions) -> JoinBound:
    """Return which times pair, from `within`, `window` or `ttl`."""
    within, window, ttl, grace = options.within, options.window, options.ttl, options.grace
    if [within is not None, window is not None, not isinstance(ttl, NotGiven)].count(True) != 1:
        raise ValueError(
            "a join of two streams needs exactly one of within=timedelta(...), window=tumbling(...), "
            "ttl=timedelta(...), or ttl=None to keep every record forever"
        )
    grace_ms = None if grace is None else milliseconds(grace, "grace")
    if window is not None:
        if type(window) is not Tumbling:
            raise TypeError(f"the window of a join must be tumbling(size), not {window!r}")
        return JoinBound(size_ms=window.size_ms, grace_ms=grace_ms or 0)
    if isinstance(within, tuple):
        if len(within) != 2:
            raise ValueError(f"within must be a timedelta, or two of them: (before, after); not {within!r}")
        before_ms, after_ms = (milliseconds(each, "within") for each in within)
    elif within is not None:
        before_ms = after_ms = milliseconds(within, "within")
    elif ttl is not None and not isinstance(ttl, NotGiven):
        before_ms = after_ms = milliseconds(ttl, "ttl", least=1)
    elif grace is not None:
        raise ValueError("with ttl=None no record is late, so grace= has no effect")
    else:
        return JoinBound(FOREVER, FOREVER, grace_ms=FOREVER)
    return JoinBound(before_ms, after_ms, grace_ms=max(before_ms, after_ms) if grace_ms is None else grace_ms)


def join_key(on: JoinKey, value: ValueType, like: Sequence[FieldType] = ()) -> tuple[list[Expr], list[FieldType]]:
    """The expressions of a key and their types; none for the record key. Undeclared fields get the types `like`."""
    given = [] if on is None else [on] if isinstance(on, str | Expr) else list(on)
    if on is not None and not given:
        raise ValueError("a join key needs a field; without on= it is the record key")
    wanted = [kind.value if kind.value in DECLARABLE else "str" for kind in like] + ["str"] * len(given)
    exprs = [inferred(as_expr(each), value.schema, kind) for each, kind in zip(given, wanted, strict=False)]
    kinds = [type_of(expr, value.schema) for expr in exprs]
    for expr, kind in zip(exprs, kinds, strict=True):
        if kind is FieldType.FLOAT:
            raise TypeError(f"{expr!r} cannot be a join key: its type is {kind.value}")
    return exprs, kinds


def join_sides(
    steps: tuple[Step, Step], keys: tuple[JoinKey, JoinKey], how: str, prefix: str
) -> tuple[JoinSide, JoinSide]:
    """`keys` are `on` and `right_on`. Raises TypeError if they cannot be equal."""
    left, right = steps
    right_on = keys[LEFT] if keys[RIGHT] is None else keys[RIGHT]
    left_by, left_kinds = join_key(keys[LEFT], left.value, join_key(right_on, right.value)[1])
    right_by, right_kinds = join_key(right_on, right.value, left_kinds)
    _check_comparable((left_kinds, right_kinds), (left.value, right.value))
    return (
        JoinSide(left.value, left_by, "", LEFT in OUTER_SIDES[how], left.is_updating),
        JoinSide(right.value, right_by, prefix, RIGHT in OUTER_SIDES[how], right.is_updating),
    )


def join_streams(left: Step, right: Step, options: JoinOptions, register: Callable[[str], None]) -> Step:
    """Add the join of two streams. Its name is registered once the options are known to be valid."""
    how, prefix, timestamp, revise_bytes = options.how, options.prefix, options.timestamp, options.revise_bytes
    bound, is_eager = _join_bound(options), options.ttl is not NotGiven.NOT_GIVEN
    check_how(how)
    if timestamp not in _TIME_SIDES:
        raise ValueError(f"timestamp must be 'later', 'left' or 'right', not {timestamp!r}")
    if how in LEFT_ONLY and timestamp == "right":
        raise ValueError(f"with how={how!r} a result has the left record's time: remove timestamp=")
    if not isinstance(revise_bytes, int) or revise_bytes < 0:
        raise ValueError(f"revise_bytes must be a number of bytes, not {revise_bytes!r}")
    revise_ms = milliseconds(options.revise_for, "revise_for")
    steps = left, right
    if not is_eager and not (left.has_event_time and right.has_event_time):
        raise ValueError(
            f"{TIMELESS} have no event time, so within= and window= cannot pair them: "
            "give that step a window or a bound, or join with ttl=None"
        )
    sides = join_sides(steps, (options.on, options.right_on), how, prefix)
    value, combine = result_type(left.value, right.value, how, prefix)
    condition = pair_condition(options.where, left.value, right.value, prefix)
    has_int_key = all([type_of(key, side.value.schema) for key in side.by] == [FieldType.INT] for side in sides)
    time_side = LEFT if how in LEFT_ONLY else _TIME_SIDES[timestamp]
    name = join_name(options.name, steps, register)
    node = (SemiJoinNode if how == "semi" else StreamJoinNode)(
        name, sides, how, bound, is_eager, has_int_key, revise_ms, revise_bytes, combine, condition, time_side
    )
    _warn_of_session_times(node, steps)
    inputs = [
        OperatorInput(step, side.by, partial(node.stored_fields, index), side.is_outer, bound.grace_ms != FOREVER)
        for index, (step, side) in enumerate(zip(steps, sides, strict=True))
    ]
    node.output.append(add_operator(node, value, inputs, is_updating=node.is_updating))
    node.output[0].becomes_final = not is_eager and all(each.becomes_final or not each.is_updating for each in steps)
    if (OUTER_SIDES[how] or time_side is not None) and bound.grace_ms == FOREVER:
        node.output[0].has_event_time = False  # a result may be emitted or retracted after any watermark
    return node.output[0]


def _warn_of_session_times(node: StreamJoinNode, steps: tuple[Step, Step]) -> None:
    delays = [_session_delay_ms(step) for step in steps]
    for side, reach_ms in (LEFT, node.bound.before_ms), (RIGHT, node.bound.after_ms):
        if delays[side] - delays[1 - side] > reach_ms + node.bound.size_ms - 1:
            logger.warning(
                "join %s cannot pair a session of %s with a record from the time of its activity, because a session's "
                "timestamp is one gap after its last record: use session(gap, timestamp='last_record')",
                *(node.name, steps[side].label),
            )


def _session_delay_ms(step: Step) -> int:
    """For the results of sessions, how long after the last record their timestamp is. Otherwise 0."""
    while step.previous is not None and step.previous.label == step.label and not isinstance(step.what, SessionNode):
        step = step.previous
    window = step.what.aggregation.group.window if isinstance(step.what, SessionNode) else None
    return window.gap_ms - 1 if isinstance(window, Session) and not window.at_last_record else 0


def _check_comparable(kinds: tuple[list[FieldType], list[FieldType]], values: tuple[ValueType, ValueType]) -> None:
    """Keys are compared as the bytes of a record key, so a field can also be compared with one."""
    left, right = kinds
    if not left or not right:
        return
    is_declared = not any(value.schema.is_open for value in values)
    if len(left) != len(right) or (is_declared and _key_types(left) != _key_types(right)):
        first, second = (", ".join(kind.value for kind in each) for each in kinds)
        raise TypeError(f"the join keys cannot be equal: the left is ({first}) and the right ({second})")


def _key_types(kinds: list[FieldType]) -> list[FieldType | str]:
    """The key of a Decimal does not depend on its scale."""
    return [kind.family if kind.family == "decimal" else kind for kind in kinds]
