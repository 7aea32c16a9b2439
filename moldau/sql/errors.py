"""Defines the errors of SQL queries, without importing DuckDB."""

from __future__ import annotations

from importlib.util import find_spec

from moldau.core.base.errors import MoldauError
from moldau.core.base.extras import install_command


class QueryError(MoldauError):
    """A statement is not valid, or has failed."""


class QueryCancelled(QueryError):
    """A query was cancelled, or has reached its time limit."""


class LimitExceeded(QueryError):
    """A query needs more memory, rows or processes than the server allows."""


class ClusterError(QueryError):
    """The cluster or its registry cannot be reached, or has rejected the login or a request. See its `__cause__`."""


class ColumnsChanged(Exception):
    """A scan has met values that do not fit the columns of its table. The statement starts again with new columns."""


def require_sql_extra() -> None:
    if not all(map(find_spec, ("duckdb", "pyarrow", "polars", "numpy"))):
        raise QueryError(f"SQL needs the `sql` extra: {install_command('sql', 'streams')}")
