"""Generates the SQL that converts between SQL values and their representation in the DSL; see `types`."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

import polars as pl
from duckdb.sqltypes import DuckDBPyType

from moldau.streams.columnar.columns import DTYPES
from moldau.streams.dsl.values.field_types import FieldType
from moldau.streams.sql.values.types import INTEGERS, LISTS, LOCAL_TIMESTAMPS, members

_DAY_MICROS = 86_400_000_000
_INTERVAL_BIAS = 2 * 10**22  # added to an interval's microseconds, so that they always have 23 digits

Conversion = Callable[[str, DuckDBPyType], str]


def quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def carried(value: str, kind: DuckDBPyType) -> str:
    """Return SQL that converts `value` to the DSL's representation of the type `kind`.

    The SQL does not widen types. `carried_column` does that later, when it casts the query's result.
    """
    if kind.id in (*INTEGERS, "null"):
        return f"CAST({value} AS BIGINT)"
    if kind.id in ("time", "time_ns"):
        return f"CAST({value} AS VARCHAR)"
    if kind.id == "enum":
        return f"printf('%0{len(str(len(kind.children[0][1])))}d ', enum_code({value})) || {value}"  # type: ignore[arg-type]
    if kind.id == "interval":
        return f"({_microseconds(value)} + {_INTERVAL_BIAS}) || ' ' || {value}"
    return _with_members(f"map_entries({value})" if kind.id == "map" else value, kind, carried)


def restored(value: str, kind: DuckDBPyType) -> str:
    """Return SQL that converts `value` from the DSL's representation back to the SQL type `kind`."""
    if kind.id == "null":
        return "NULL"
    if kind.id in LOCAL_TIMESTAMPS:
        value = f"make_timestamp(epoch_us({value}))"  # a cast would shift the value by the session's time zone
    elif kind.id in ("enum", "interval"):
        value = f"substr({value}, strpos({value}, ' ') + 1)"
    return _assembled(_with_members(value, kind, restored), kind)


def normalized(value: str, kind: DuckDBPyType) -> str:
    """Return SQL for a value that equals `value`, but has each interval in a canonical form.

    A canonical interval has no months, and its time part is less than 24 hours.
    """
    if kind.id == "interval":
        micros = _microseconds(value)
        return f"(to_days(({micros} // {_DAY_MICROS})::INTEGER) + to_microseconds(({micros} % {_DAY_MICROS})::BIGINT))"
    return _assembled(_with_members(f"map_entries({value})" if kind.id == "map" else value, kind, normalized), kind)


def _microseconds(interval: str) -> str:
    """Return SQL for an interval's length in microseconds. As in comparisons, a month has 30 days."""
    days = f"year({interval})::HUGEINT * 360 + month({interval}) * 30 + day({interval})"
    return f"(((({days}) * 24 + hour({interval})) * 60 + minute({interval})) * 60000000 + microsecond({interval}))"


def _assembled(value: str, kind: DuckDBPyType) -> str:
    """Return SQL that casts `value` to `kind`. A map is built from the list of its entries."""
    return f"CAST(map_from_entries({value}) AS {kind})" if kind.id == "map" else f"CAST({value} AS {kind})"


def _with_members(value: str, kind: DuckDBPyType, convert: Conversion) -> str:
    """Return SQL that converts each member of a nested value. A map is given and returned as a list of entries."""
    inner = members(kind)
    if kind.id in LISTS:
        return f"list_transform({value}, lambda _item: {convert('_item', inner['child'])})"
    if kind.id == "map":
        return f"list_transform({value}, lambda _item: {_struct('_item', inner, convert)})"
    return f"CASE WHEN {value} IS NOT NULL THEN {_struct(value, inner, convert)} END" if inner else value


def _struct(value: str, fields: dict[str, DuckDBPyType], convert: Conversion) -> str:
    """Return SQL that rebuilds a STRUCT with `convert` applied to each field."""
    converted = (
        f"{quoted(name)} := {convert(f'struct_extract_at({value}, {number})', kind)}"
        for number, (name, kind) in enumerate(fields.items(), 1)
    )
    return f"struct_pack({', '.join(converted)})"


def carried_column(array: Any, kind: FieldType) -> pl.Series:
    """Convert an Arrow array from DuckDB to a column of type `kind`. Raise ValueError if a value would change."""
    return pl.Series(array.cast(arrow_type(kind)))


@cache
def arrow_type(kind: FieldType) -> Any:
    return to_arrow(pl.Series(dtype=DTYPES[kind])).type


def to_arrow(column: pl.Series) -> Any:
    return column.to_arrow(compat_level=pl.CompatLevel.oldest())
