"""Translates aggregates and window functions."""

from __future__ import annotations

from dataclasses import replace

from moldau.sql.postgres.dialect.context import unchanged
from moldau.sql.postgres.dialect.errors import invalid, mismatch, unsupported
from moldau.sql.postgres.dialect.model import (
    DIGITS_MAX,
    FLOAT8,
    INT8,
    INTERVAL,
    NUMERIC,
    Value,
    numeric,
    typed,
)
from moldau.sql.postgres.dialect.rules.intervals import interval_of, interval_parts
from moldau.sql.postgres.dialect.rules.numerics import INEXACT, SCALE_MAX, digits_of
from moldau.sql.postgres.dialect.source_types import group_key, has_group_key, has_sort_key, sort_key, sorted_list
from moldau.sql.postgres.dialect.table import Call, checked, fill, rule, same

_EXACT = "int2|int4|int8|numeric"
_SPREADS = ("stddev", "stddev_samp", "stddev_pop", "variance", "var_samp", "var_pop")
_REGRESSIONS = ("corr", "covar_pop", "covar_samp", "regr_avgx", "regr_avgy", "regr_slope", "regr_intercept", "regr_r2")

same("count() -> int8", "count(any) -> int8", "bool_and(bool) -> bool", "bool_or(bool) -> bool")
same("sum(int2|int4) -> int8", "sum(float4|float8) -> $1", "avg(float4|float8) -> float8")
same("row_number() -> int8", "rank() -> int8", "dense_rank() -> int8", "ntile(int4) -> int4")
same("percent_rank() -> float8", "cume_dist() -> float8", "regr_count(float8, float8) -> int8")
for _name in ("min", "max"):
    same(f"{_name}({_EXACT}|float4|float8|text|date|time|timestamp|timestamptz|interval) -> $1")
for _name in ("bit_and", "bit_or", "bit_xor"):
    same(f"{_name}(int2|int4|int8) -> $1")
for _name in ("first_value", "last_value", "lag", "lead", "any_value"):
    same(f"{_name}(anyelement) -> anyelement")
for _name in ("lag", "lead"):
    same(f"{_name}(anyelement, int4) -> anyelement", f"{_name}(anyelement, int4, anyelement) -> anyelement")


@rule("min(enum|bpchar|inet|anyarray) -> $1", "max(enum|bpchar|inet|anyarray) -> $1")
def _extreme(call: Call) -> str:
    [value] = call.arguments
    return call.aggregate(f"arg_{call.name}", value, sort_key(value)) if has_sort_key(value.type) else unchanged(call)


@rule("nth_value(anyelement, int4) -> anyelement")
def _nth_value(call: Call) -> str:
    if int(call.constant(1, "1")) < 1:
        raise invalid("the position for nth_value must be greater than zero")
    return unchanged(call)


@rule("every(bool) -> bool")
def _every(call: Call) -> str:
    return call.aggregate("bool_and", *call.arguments)


@rule(*(f"{name}(float4|float8) -> float8" for name in _SPREADS))
@rule(*(f"{name}(float8, float8) -> float8" for name in _REGRESSIONS))
def _float_statistic(call: Call) -> str:
    """Return NULL where the result is undefined because the values do not vary. DuckDB returns NaN there."""
    finite = checked("NOT isfinite({0})", f"{call.name} of NaN or infinity is not supported; filter them out", "{0}")
    result = call.aggregate(call.name, *(fill(finite, value) for value in call.arguments))
    return f"nullif({result}, 'NaN')"


@rule("sum(int8|numeric) -> numeric", "sum(interval) -> interval")
def _sum(call: Call) -> Value:
    [value] = call.arguments
    if value.type == INTERVAL:
        _reject_distinct(call)
        return interval_of(*(call.aggregate("sum", part) for part in interval_parts(value)))
    total = typed(call.aggregate("sum", value), numeric(DIGITS_MAX, value.type.scale, is_padded=value.type.is_padded))
    if not value.text or value.type.scale >= SCALE_MAX or call.is_distinct:
        return total
    # A sum has the most decimal places that any of its terms has.
    places = call.aggregate("max", f"length(split_part({value.text}, '.', 2))::INTEGER")
    return replace(total, text=f"py_round({digits_of(total)}, {places}, false)")


@rule(f"avg({_EXACT}) -> numeric", "avg(interval) -> interval")
def _average(call: Call) -> Value:
    return call.context.call("/", _sum(call), Value(call.aggregate("count", *call.arguments), INT8))


@rule(*(f"{name}({_EXACT}) -> numeric" for name in _SPREADS))
def _spread(call: Call) -> Value:
    _reject_distinct(call)
    value = call.context.cast(call.arguments[0], NUMERIC)
    square = call.context.call("*", value, value)
    if square.type.scale < 2 * value.type.scale:  # rounded squares would cancel each other's digits
        return typed(f"py_variance_of({call.aggregate('list', digits_of(value))}, '{call.name}')", INEXACT)
    sums = [digits_of(_sum(replace(call, arguments=(term,)))) for term in (value, square)]
    return typed(f"py_variance({call.aggregate('count', value)}, {', '.join(sums)}, '{call.name}')", INEXACT)


@rule("string_agg(text, text) -> text")
def _string_agg(call: Call) -> str:
    value, separator = call.arguments
    if call.is_distinct and not call.order:  # PostgreSQL sorts to find the distinct values, and users rely on that
        call = replace(call, order=f" ORDER BY {value}")
    return call.aggregate("string_agg", value, f"coalesce({separator}, '')")


@rule("percentile_cont(float8, float8) -> float8", "percentile_cont(float8[], float8) -> float8[]")
@rule("percentile_cont(float8, interval) -> interval")
@rule("percentile_disc(float8, anyelement) -> anyelement", "percentile_disc(float8[], anyelement) -> anyarray")
def _percentile(call: Call) -> str:
    """Pick from the sorted values. DuckDB's quantiles round their positions and interpolate differently."""
    fractions, value = call.arguments
    apply = call.context.call
    if call.name == "percentile_disc":
        picked = "pg_group.items[CAST(if(pg_fraction = 0, 1, ceil(pg_fraction * len(pg_group.items))) AS BIGINT)]"
    else:
        position = "(pg_fraction * (len(pg_group.items) - 1))"
        low, high = (
            Value(f"pg_group.items[CAST({end}({position}) AS BIGINT) + 1]", value.type) for end in ("floor", "ceil")
        )
        step = apply("*", apply("-", high, low), Value(f"({position} % 1)", FLOAT8))
        picked = f"if({position} % 1 = 0, {low}, {apply('+', low, step)})"
    picked = checked("pg_fraction NOT BETWEEN 0 AND 1", "a percentile must be between 0 and 1", picked)
    listed = fractions.sql if fractions.type.element else f"[{fractions}]"
    group = f"struct_pack(items := {_sorted_values(call)}, fractions := {listed})"
    results = f"if(len(pg_group.items) > 0, list_transform(pg_group.fractions, lambda pg_fraction: {picked}), NULL)"
    return f"list_transform([{group}], lambda pg_group: {results})[1]{'' if fractions.type.element else '[1]'}"


@rule("mode(anyelement) -> anyelement")
def _mode(call: Call) -> str:
    """Among equally frequent values, both databases return the one that they see first."""
    if not call.order:
        return unchanged(call)
    if not has_group_key(call.arguments[0]):
        return f"list_mode({_sorted_values(call)})"
    keys = f"list_transform(pg_values, lambda pg_value: {group_key(Value('pg_value', call.arguments[0].type))})"
    picked = f"pg_values[list_position({keys}, list_mode({keys}))]"
    return f"list_transform([{_sorted_values(call)}], lambda pg_values: {picked})[1]"


def _sorted_values(call: Call) -> str:
    """Return the sorted list of the values in WITHIN GROUP, without NULL."""
    if not call.order:
        raise mismatch(f"{call.name} needs WITHIN GROUP (ORDER BY ...)")
    values = replace(call, order="").aggregate("list", call.arguments[-1])
    direction = call.order.split()[-3]  # the clause ends as in DESC NULLS FIRST
    return sorted_list(
        f"list_filter({values}, lambda pg_item: pg_item IS NOT NULL)", call.arguments[-1].type, direction
    )


def _reject_distinct(call: Call) -> None:
    if call.is_distinct:
        raise unsupported(f"{call.name} with DISTINCT for this type", "use SELECT DISTINCT in a subquery")
