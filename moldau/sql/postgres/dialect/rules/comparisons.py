"""Translates the comparison operators. They stay plain comparisons, so that a scan can use them."""

from __future__ import annotations

from moldau.sql.postgres.dialect.errors import unsupported
from moldau.sql.postgres.dialect.model import (
    INTEGERS,
    JSON,
    JSONB,
)
from moldau.sql.postgres.dialect.source_types import comparison_key
from moldau.sql.postgres.dialect.table import Call, rule


def _compare(call: Call) -> str:
    left, right = call.arguments
    if left.type not in INTEGERS:
        left, right = call.context.unify(call.arguments)
    if left.type.element in (JSON, JSONB):
        raise unsupported("comparing arrays of JSON", "compare their elements")
    return f"{comparison_key(call.name, left)} {call.name} {comparison_key(call.name, right)}"


for _symbol in ("=", "<>", "<", "<=", ">", ">="):
    rule(
        f"{_symbol}(text|bool|numeric|bytea|time|interval|uuid|enum|bpchar|inet|anyarray, $1) -> bool",
        f"{_symbol}(int2|int4|int8, int2|int4|int8) -> bool",
        f"{_symbol}(float4|float8, float4|float8) -> bool",
        f"{_symbol}(date|timestamp|timestamptz, date|timestamp|timestamptz) -> bool",
    )(_compare)
