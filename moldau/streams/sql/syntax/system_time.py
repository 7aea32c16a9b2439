"""Recognizes `JOIN table FOR SYSTEM_TIME AS OF proctime()`, the join with a table's current row.

Also rejects a query that reads the value of a column declared `AS proctime()`. Such a column has no value.
"""

from __future__ import annotations

from collections.abc import Collection

from sqlglot import exp

from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.syntax.window_calls import function_name

PROCTIME_ADVICE = "proctime() is allowed only in tumble, hop, session and AS OF: use _timestamp or _offset"


def reject_clock_column(name: str, clock_columns: Collection[str], at: exp.Expr | int | None) -> None:
    """Raise SqlError if `name` is declared `AS proctime()`. Such a column has no value that a query could read."""
    if name.lower() in clock_columns:
        raise SqlError(f"{name} is declared AS proctime(), and {PROCTIME_ADVICE}", at)


def check_system_time(clause: exp.Version, clock_columns: Collection[str]) -> None:
    """Raise SqlError unless a FOR SYSTEM_TIME clause asks for the current row in an inner or left join.

    `clock_columns` holds the lower-case names of the columns that are declared `AS proctime()`.
    """
    time = clause.expression
    join = clause.parent and clause.parent.parent
    is_now = time.name.lower() in clock_columns if isinstance(time, exp.Column) else function_name(time) == "proctime"
    if not is_now:
        raise SqlError(
            "for a table's current row, write FOR SYSTEM_TIME AS OF proctime(). For its row at an event time, write "
            "ASOF JOIN ... ON orders.item = prices.id AND orders.placed >= prices.since",
            clause,
        )
    if not isinstance(join, exp.Join) or join.method or join.side in ("RIGHT", "FULL") or join.is_semi_or_anti_join:
        raise SqlError("FOR SYSTEM_TIME AS OF belongs after the right table of a JOIN or a LEFT JOIN", clause)
