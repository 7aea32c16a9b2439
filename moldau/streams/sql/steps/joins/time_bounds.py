"""Derives from a join's conditions how far apart the timestamps of two matching records can be.

The derived bound may be wider than necessary, but is never too narrow. A wide bound is harmless, because the conditions
are still evaluated for each pair.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from fractions import Fraction
from itertools import chain
from typing import NamedTuple

from sqlglot import exp

from moldau.streams.sql.binding.trees import conjuncts
from moldau.streams.sql.nodes import fields_in
from moldau.streams.sql.relations import Relation
from moldau.streams.sql.steps.joins.conditions import NULL_SAFE, OPERATORS, Comparison
from moldau.streams.sql.translation import Translation
from moldau.streams.sql.values.types import INTEGERS, LOCAL_TIMESTAMPS, TIMESTAMPTZ

_HOUR_MS = 3_600_000
_DAY_MS = 24 * _HOUR_MS
_MONTH_SLACK_MS = 3 * _DAY_MS  # the margin for each month, because a month is approximated as 30 days
_CLOCK_CHANGE_MS = 3 * _HOUR_MS
_REACH_MAX_MS = 1000 * 365 * _DAY_MS  # a wider bound counts as no bound


class _Sum(NamedTuple):
    """A sum such as `a - b + 5000`, of fields and a constant. The constant may be off by up to `slack_ms`."""

    terms: tuple[tuple[str, int], ...] = ()
    constant_ms: Fraction = Fraction(0)
    slack_ms: int = 0

    def plus(self, other: _Sum, sign: int) -> _Sum:
        terms = *self.terms, *((name, sign * factor) for name, factor in other.terms)
        return _Sum(terms, self.constant_ms + sign * other.constant_ms, self.slack_ms + other.slack_ms)


def window_size(equality: Comparison, left: Relation, right: Relation) -> int | None:
    """Return the window size in ms if the equality means exactly "in the same tumbling window", or else None."""
    if not (isinstance(equality.left, exp.Column) and isinstance(equality.right, exp.Column)):
        return None
    bound = left.windows.get(equality.left.name)
    return bound.size_ms if bound is not None and bound == right.windows.get(equality.right.name) else None


def time_bound(
    conditions: Sequence[exp.Expr], left: Relation, right: Relation, translation: Translation
) -> tuple[int, int] | None:
    """Return how far a matching right record can be before and after the left record, in milliseconds.

    Return None unless the conditions limit both directions.
    """
    sums = [
        total
        for condition in chain.from_iterable(map(conjuncts, conditions))
        for smaller, larger in _orderings(condition)
        if (total := _sum(exp.Sub(this=smaller.copy(), expression=larger.copy()), translation)) is not None
    ]
    before_ms = min(_leads(sums, left, right, translation), default=_REACH_MAX_MS)
    after_ms = min(_leads(sums, right, left, translation), default=_REACH_MAX_MS)
    return (max(before_ms, 0), max(after_ms, 0)) if max(before_ms, after_ms) < _REACH_MAX_MS else None


def is_same_clock(first: str, second: str, translation: Translation) -> bool:
    """Return whether SQL orders two time fields in the same way as their epoch milliseconds."""
    ids = {translation.types[first].id, translation.types[second].id}
    if ids.issubset(INTEGERS) or ids.issubset(LOCAL_TIMESTAMPS) or ids == {TIMESTAMPTZ}:
        return True
    return ids <= {*LOCAL_TIMESTAMPS, TIMESTAMPTZ} and translation.scalars.time_zone == "UTC"


def _orderings(condition: exp.Expr) -> Iterator[tuple[exp.Expr, exp.Expr]]:
    """Yield each pair of expressions (a, b) for which the condition implies a <= b."""
    operator = OPERATORS.get(type(condition))
    pairs = []
    if isinstance(condition, exp.Between) and not condition.args.get("symmetric"):
        pairs = [(condition.args["low"], condition.this), (condition.this, condition.args["high"])]
    if operator in ("<", "<=", "=", NULL_SAFE):
        pairs.append((condition.this, condition.expression))
    if operator in (">", ">=", "=", NULL_SAFE):
        pairs.append((condition.expression, condition.this))
    for smaller, larger in pairs:
        if isinstance(call := smaller.unnest(), exp.Anonymous) and call.name.lower() == "abs":
            yield call.expressions[0], larger
            yield exp.Neg(this=call.expressions[0].copy()), larger
        else:
            yield smaller, larger


def _sum(value: exp.Expr, translation: Translation) -> _Sum | None:
    """Convert an expression to a sum of signed fields and a constant, or return None if it is not one."""
    value = value.unnest()
    if isinstance(value, exp.Column):
        return _Sum(((value.name, 1),))
    if isinstance(value, exp.Neg):
        negated = _sum(value.this, translation)
        return None if negated is None else _Sum().plus(negated, -1)
    if isinstance(value, exp.Add | exp.Sub):
        first = _sum(value.left, translation)
        second = _sum(value.right, translation)
        return None if first is None or second is None else first.plus(second, 1 if isinstance(value, exp.Add) else -1)
    return None if fields_in(value) or value.find(exp.Any, exp.All) else _constant(value, translation)


def _constant(value: exp.Expr, translation: Translation) -> _Sum | None:
    """Convert a constant number or interval to a `_Sum` in milliseconds. Return None for other values."""
    kind = translation.type_of(value)
    scalars = translation.scalars
    if kind.id in (*INTEGERS, "decimal"):
        number = scalars.constant(exp.cast(value, "TEXT"))
        return None if number is None else _Sum((), Fraction(number))
    if kind.id != "interval":
        return None
    parts = (exp.Anonymous(this=part, expressions=[value.copy()]) for part in ("year", "month", "day", "epoch_us"))
    years, months, days, micros = map(scalars.constant, parts)
    if micros is None:
        return None
    slack_ms = abs(12 * years + months) * _MONTH_SLACK_MS
    # Outside UTC, daylight saving time can change the length of a day. Add a margin to any interval of about a day or
    # more.
    if scalars.time_zone != "UTC" and (days or abs(micros) // 1000 > _DAY_MS - _CLOCK_CHANGE_MS):
        slack_ms += _CLOCK_CHANGE_MS
    return _Sum((), Fraction(micros, 1000), slack_ms)


def _leads(sums: Sequence[_Sum], later: Relation, earlier: Relation, translation: Translation) -> Iterator[int]:
    """Yield upper limits, in ms, for the difference between the timestamps of two matching records.

    The arguments `later` and `earlier` are the join's two sides. The difference is the timestamp from `later` minus the
    timestamp from `earlier`.

    Each of `sums` stands for a join condition of the form `sum <= 0`.
    """
    for total in sums:
        if sorted(sign for _, sign in total.terms) != [-1, 1]:
            continue
        names = {sign: name for name, sign in total.terms}
        first = _offsets(later, names[1])
        second = _offsets(earlier, names[-1])
        if first and second and is_same_clock(names[1], names[-1], translation):
            yield math.ceil(-total.constant_ms) + total.slack_ms + first[-1] - second[0]


def _offsets(relation: Relation, name: str) -> range | None:
    """Return the possible values of (record timestamp - field `name`) in ms, or None if they are unknown."""
    if name in relation.times:
        return range(relation.times[name], relation.times[name] + 1)
    if bound := relation.windows.get(name):
        return range(-bound.offset_ms, bound.size_ms - bound.offset_ms)
    return None
