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
# DuckDB adds the parts of a step in another order, which matters when the UTC offset changes.
rewritten(
    "generate_series(timestamptz, $1, interval) -> setof $1",
    checked(
        " + ".join(f"abs(sign({part}))" for part in interval_parts("{2}")) + " > 1",
        "a step that mixes months, days and hours is not supported with time zones; cast the bounds to timestamp",
        _TIMES,
    ),
)


@rule("generate_series(numeric, numeric) -> setof numeric")
@rule("generate_series(numeric, numeric, numeric) -> setof numeric")
def _numerics(call: Call) -> Value:
    apply = call.context.call
    start, stop, step, *_ = (*call.arguments, call.context.cast(string("1"), NUMERIC))
    last = typed(apply("floor", apply("/", apply("-", stop, start), step)), INT8)
    item = apply("+", start, apply("*", step, Value("pg_step", INT8)))
    kind = replace(item.type, is_padded=item.type.is_padded or start.type.scale < step.type.scale)
    return Value(f"list_transform(generate_series(0, {last}), lambda pg_step: {item})", kind.array())
