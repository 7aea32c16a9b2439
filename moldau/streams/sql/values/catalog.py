"""Opens DuckDB for scalar expressions, and classifies its built-in functions."""

from __future__ import annotations

import re
from functools import cache

import duckdb

_CONFIG: dict[str, str | bool | int | float | list[str]] = {
    "threads": 1,
    "enable_external_access": False,
    "autoinstall_known_extensions": False,
    "autoload_known_extensions": False,
    "python_enable_replacements": False,
}

# The functions that read the clock. They are listed by hand, because DuckDB's catalog does not distinguish them from
# functions that depend only on the time zone.
CLOCK_FUNCTIONS = frozenset(
    {"ago", "now", "today", "transaction_timestamp", "get_current_time", "get_current_timestamp", "proctime"}
    | {"current_date", "current_time", "current_timestamp", "current_localtime", "current_localtimestamp"}
    | {"localtime", "localtimestamp"}
)
CLOCK_ADVICE = (
    "use the clock only in WHERE, HAVING or an inner join's ON, and compare it with columns on the other side, as in "
    "sold > now() - INTERVAL '1 day'. For the time of a record, use _timestamp"
)
_SESSION_FUNCTIONS = frozenset({"current_setting", "getvariable", "txid_current", "version", "get_block_size", "alias"})
AGGREGATE_MACROS = frozenset(
    {"geomean", "geometric_mean", "wavg", "weighted_avg"}
    | {"json_group_array", "json_group_object", "json_group_structure", "variant_group_array"}
)
ROW_GENERATORS = frozenset({"unnest", "unlist", "generate_subscripts", "regexp_split_to_table"})


def connect() -> duckdb.DuckDBPyConnection:
    """Open a DuckDB database that has no file or network access, and ignores the host's locale."""
    connection = duckdb.connect(config=_CONFIG)
    connection.execute("SET GLOBAL TimeZone = 'UTC'; SET GLOBAL Calendar = 'gregorian'")
    return connection


def reason_of(error: Exception) -> str:
    """Return DuckDB's message without its excerpt of the generated query, and without advice on its settings."""
    text = re.split(r"\n+LINE \d+:|\n+At:\n|, or SET \w+=", str(error))[0]
    return re.sub(r"^[\w ]+ Error: (Python exception occurred while executing the UDF: )?", "", text).strip()


def is_built_in(name: str) -> bool:
    return name in _traits()


def is_aggregate(name: str) -> bool:
    return name in AGGREGATE_MACROS or "aggregate" in _traits().get(name, ())


def is_repeatable(name: str) -> bool:
    """Return whether a built-in function always gives the same result for the same arguments."""
    is_volatile = "VOLATILE" in _traits().get(name, ()) and name != "error"
    return not (is_volatile or name in CLOCK_FUNCTIONS or name in _SESSION_FUNCTIONS)


@cache
def _traits() -> dict[str, list[str | None]]:
    """Map each built-in DuckDB function to its values of `function_type` and `stability` in the catalog."""
    query = "SELECT function_name, list(DISTINCT function_type) || list(DISTINCT stability) FROM duckdb_functions()"
    with connect() as connection:
        return dict(connection.execute(f"{query} GROUP BY ALL").fetchall())
