"""Splits a condition on the clock into comparisons between a row's time and a bound that grows with the clock."""

from __future__ import annotations

from typing import NamedTuple

from duckdb.sqltypes import BIGINT, DOUBLE
from sqlglot import exp

from moldau.streams.dsl.clock_filters import NOW
from moldau.streams.sql.binding.trees import bare, cast, conjuncts, filled, placed
from moldau.streams.sql.nodes import field, fields_in
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.syntax.window_calls import function_name
from moldau.streams.sql.translation import Translation
from moldau.streams.sql.values.catalog import CLOCK_ADVICE
from moldau.streams.sql.values.types import INTEGERS, TIMESTAMPTZ

# The value of each clock function in terms of `now`. A keyword has the name of its sqlglot node.
_CLOCKS = dict.fromkeys(("now", "currenttimestamp", "get_current_timestamp", "transaction_timestamp"), "now")
_CLOCKS |= dict.fromkeys(("currentdate", "current_date", "today"), "CAST(now AS DATE)")
_CLOCKS |= dict.fromkeys(("localtimestamp", "current_localtimestamp"), "CAST(now AS TIMESTAMP)")
# The results of these functions grow with their time argument.
_GROWING = {"date_trunc", "datetrunc", "time_bucket", "timezone", "date_add", "epoch", "epoch_ms", "epoch_us", "floor"}
_OPERATORS: dict[type, list[str]] = {exp.GT: [">"], exp.GTE: [">="], exp.LT: ["<"], exp.LTE: ["<="]}
_OPERATORS[exp.EQ] = ["<=", ">="]
_MIRRORED = str.maketrans("<>", "><")
_NUMBERS = (*INTEGERS, "decimal", "float", "double")


class ClockBound(NamedTuple):
    """The comparison `time OPERATOR bound`. Both sides have the same type, and `bound` reads only the field NOW.

    `limits_rows` says whether every row leaves the result as it ages.
    """

    time: exp.Expr
    operator: str
    bound: exp.Expr
    limits_rows: bool
    unclamped: exp.Expr  # `time` before it was limited to the years that a field can hold


def reads_clock(value: exp.Expr) -> bool:
    return any(map(_clock_value, value.walk()))


def _clock_value(node: exp.Expr) -> str | None:
    """Return the value of a clock function as SQL that reads the field NOW. Return None for any other node."""
    return _CLOCKS.get(function_name(node) or node.key)


def comparisons(condition: exp.Expr) -> list[exp.Expr]:
    """Split a condition into the parts that it combines with AND. BETWEEN counts as two comparisons."""
    parts = []
    for part in conjuncts(condition):
        if isinstance(part, exp.Between) and not part.args.get("symmetric"):
            parts += [placed(filled(template, **part.args), part) for template in ("this >= low", "this <= high")]
        else:
            parts.append(part)
    return parts


def clock_bounds(condition: exp.Expr, translation: Translation) -> list[ClockBound]:
    """Return comparisons that together equal a condition. Raise SqlError if the condition has another form."""
    condition = bare(condition)
    if isinstance(condition, exp.Or):
        other, timed = sorted((condition.this, condition.expression), key=reads_clock)
        bounds = [bound for part in comparisons(timed) for bound in clock_bounds(part, translation)]
        return [_with_exception(bound, other, translation) for bound in bounds]
    if type(condition) not in _OPERATORS or not reads_clock(condition) or condition.find(exp.Any, exp.All):
        raise _unsupported(condition)
    return [_bound(condition, operator, translation) for operator in _OPERATORS[type(condition)]]


def _bound(comparison: exp.Expr, operator: str, translation: Translation) -> ClockBound:
    """Return `left OPERATOR right` for the two sides of a comparison, with the clock moved to the right side."""
    time, bound = bare(comparison.this), bare(comparison.expression)
    if reads_clock(time):
        time, operator, bound = bound, operator.translate(_MIRRORED), time
    if reads_clock(time) or fields_in(bound) or not _grows(bound, translation):
        raise _unsupported(comparison)
    kind = translation.type_of(filled("coalesce(a, b)", a=time, b=bound))
    if kind.id in _NUMBERS:
        kind = BIGINT if kind.id in INTEGERS else DOUBLE
    time, bound = (side if translation.type_of(side) == kind else cast(side, kind) for side in (time, bound))
    bound = bound.transform(lambda node: filled(value, now=field(NOW)) if (value := _clock_value(node)) else node)
    limits_rows = operator.startswith(">") and bool(fields_in(time))
    return ClockBound(_clamped(time, translation), operator, bound, limits_rows, time)


def _clamped(time: exp.Expr, translation: Translation) -> exp.Expr:
    """Limit a computed time to the years 1 to 9999, which a field can hold.

    A row that never expires often has a later time, such as 'infinity' or 9999-12-31 plus an interval.
    """
    kind = translation.type_of(time)
    if isinstance(time, exp.Column) or kind.id not in ("date", "timestamp", TIMESTAMPTZ):
        return time
    # These days are within the range in every time zone.
    low, high = (cast(exp.Literal.string(day), kind) for day in ("0001-01-02", "9999-12-30"))
    return filled("CASE WHEN a IS NOT NULL THEN least(greatest(a, low), high) END", a=time, low=low, high=high)


def _with_exception(bound: ClockBound, exception: exp.Expr, translation: Translation) -> ClockBound:
    """Fold a condition of the form `exception OR bound` into a single comparison with the clock.

    For rows where the SQL condition `exception` is true, the compared time is replaced by an extreme value that always
    passes.
    """
    kind = translation.type_of(bound.time)
    lowest, highest = ("-9e18", "9e18") if kind.id in _NUMBERS else ("1000-01-01", "9000-01-01")
    extreme = cast(exp.Literal.string(highest if bound.operator.startswith(">") else lowest), kind)
    time = filled("CASE WHEN a THEN b ELSE c END", a=exception, b=extreme, c=bound.time)
    return bound._replace(time=time, limits_rows=False, unclamped=time)


def _grows(value: exp.Expr, translation: Translation) -> bool:
    """Return whether an expression without columns is a time or a number that grows with the clock."""
    if _clock_value(value):
        return True
    inner, *others = filter(reads_clock, value.iter_expressions())
    if isinstance(value, exp.Mul | exp.Div | exp.IntDiv):
        keeps_order = isinstance(value.expression, exp.Literal)
    elif isinstance(value, exp.Sub | exp.Cast | exp.Paren | exp.AtTimeZone):
        keeps_order = inner is value.this
    elif function_name(value) == "date_part":
        keeps_order = value.expressions[0].name.lower() == "epoch"
    else:
        keeps_order = isinstance(value, exp.Add) or function_name(value) in _GROWING
    is_ordered = keeps_order and translation.type_of(value).id.startswith(("timestamp", "date", *_NUMBERS))
    return is_ordered and not others and not value.find(exp.Null) and _grows(inner, translation)


def _unsupported(condition: exp.Expr) -> SqlError:
    return SqlError(f"this condition on the clock is not supported: {CLOCK_ADVICE}", condition)
