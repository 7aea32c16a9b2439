"""Runs SQL queries over the stored records of topics, with DuckDB from the extra `sql`."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from moldau.sql.errors import ClusterError, QueryCancelled, QueryError, require_sql_extra
from moldau.sql.limits import Limits

if TYPE_CHECKING:
    from moldau.sql.connecting import connect, query
    from moldau.sql.database import Database
    from moldau.sql.report import Progress
    from moldau.sql.result import Result

__all__ = [
    "ClusterError",
    "Database",
    "Limits",
    "Progress",
    "QueryCancelled",
    "QueryError",
    "Result",
    "connect",
    "query",
]

_MODULES = {
    "Database": "database",
    "Progress": "report",
    "Result": "result",
    "connect": "connecting",
    "query": "connecting",
}


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    require_sql_extra()
    return getattr(import_module(f"{__name__}.{_MODULES[name]}"), name)
