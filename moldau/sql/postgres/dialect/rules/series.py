"""Translates generate_series."""

from __future__ import annotations

from dataclasses import replace

from moldau.sql.postgres.dialect.model import (
    INT8,
    NUMERIC,
    Value,
    string,
    typed,
)
from moldau.sql.postgres.dialect.rules.intervals import interval_parts
from moldau.sql.postgres.dialect.table import Call, checked, rewritten, rule, same

_ZERO_STEP = "step size cannot equal zero"
_TIMES = checked("epoch_us({2}) = 0", _ZERO_STEP, "generate_series({0}, {1}, {2})")

same("generate_series(int4|int8, $1) -> setof $1")
rewritten(
    "generate_series(int4|int8, $1, $1) -> setof $1", checked("{2} = 0", _ZERO_STEP, "generate_series({0}, {1}, {2})")
)
rewritten("generate_series(timestamp, $1, interval) -> setof $1", _TIMES)


@rule("generate_series(timestamptz, timestamptz, interval) -> setof timestamptz")
def _zoned_times(call: Call) -> str:
    """After a step of days or months, choose the later of two equal local times. DuckDB keeps the UTC offset."""
    start, stop, step = call.arguments
    months, days, microseconds = interval_parts("pg_bounds.step")
    series = _TIMES.format("pg_bounds.start", "pg_bounds.stop", "pg_bounds.step")
    local = "if(pg_index = 1, pg_time, CAST(CAST(pg_time AS TIMESTAMP) AS TIMESTAMPTZ))"
    times = f"list_transform({series}, lambda pg_time, pg_index: {local})"
    times = f"list_filter({times}, lambda pg_time: pg_time <= greatest(pg_bounds.start, pg_bounds.stop))"
    result = checked(
        f"abs(sign({months})) + abs(sign({days})) + abs(sign({microseconds})) > 1",
        "a step that mixes months, days and hours is not supported with time zones; cast the bounds to timestamp",
        f"if({microseconds} = 0, {times}, {series})",
    )
    bounds = f"struct_pack(start := {start}, stop := {stop}, step := {step})"
    return f"list_transform([{bounds}], lambda pg_bounds: {result})[1]"


@rule("generate_series(numeric, numeric) -> setof numeric")
@rule("generate_series(numeric, numeric, numeric) -> setof numeric")
def _numerics(call: Call) -> Value:
    apply = call.context.call
    start, stop, step, *_ = (*call.arguments, call.context.cast(string("1"), NUMERIC))
    last = typed(apply("floor", apply("/", apply("-", stop, start), step)), INT8)
    item = apply("+", start, apply("*", step, Value("pg_step", INT8)))
    kind = replace(item.type, is_padded=item.type.is_padded or start.type.scale < step.type.scale)
    return Value(f"list_transform(generate_series(0, {last}), lambda pg_step: {item})", kind.array())
