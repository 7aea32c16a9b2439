"""Translates the functions that read the bounds of a captured range, which is held as a text such as `[1,5)`."""

from __future__ import annotations

from moldau.sql.postgres.dialect.model import TEXT, Value, named_type
from moldau.sql.postgres.dialect.source_types import RANGE_BOUNDS
from moldau.sql.postgres.dialect.table import Call, rewritten, rule

_RANGES = "|".join(RANGE_BOUNDS)
_BOUND_PATTERNS = {"lower": '^."?([^,"]*)"?,', "upper": ',"?([^,"]*)"?.$'}

rewritten(f"isempty({_RANGES}) -> bool", "{0} = 'empty'")
rewritten(f"lower_inc({_RANGES}) -> bool", "starts_with({0}, '[')")
rewritten(f"upper_inc({_RANGES}) -> bool", "ends_with({0}, ']')")
rewritten(f"lower_inf({_RANGES}) -> bool", "starts_with({0}, '(,')")
rewritten(f"upper_inf({_RANGES}) -> bool", "ends_with({0}, ',)')")


@rule(*(f"{name}({kind}) -> {bound}" for name in _BOUND_PATTERNS for kind, bound in RANGE_BOUNDS.items()))
def _bound(call: Call) -> Value:
    [value] = call.arguments
    text = Value(f"nullif(regexp_extract({value}, '{_BOUND_PATTERNS[call.name]}', 1), '')", TEXT)
    return call.context.cast(text, named_type(RANGE_BOUNDS[value.type.name]))
