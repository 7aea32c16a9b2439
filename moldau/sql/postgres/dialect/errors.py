"""Creates the errors of the translation. The start of each message decides its SQLSTATE."""

from __future__ import annotations

import duckdb

from moldau.sql.errors import QueryError


def unsupported(what: str, advice: str = "") -> QueryError:
    """Return the error for something that PostgreSQL can do, but that could give another result here."""
    advice = f"; {advice}" if advice else ""
    return QueryError(f"Not implemented Error: {what} is not supported in the postgres dialect{advice}")


def invalid(message: str) -> QueryError:
    """Return the error for a constant that is not valid."""
    return QueryError(f"Conversion Error: {message}")


def mismatch(message: str) -> duckdb.Error:
    """Return the error for a wrong name or type.

    It is DuckDB's error, so that the statement starts again if further records add a column or change its type.
    """
    return duckdb.BinderException(f"Binder Error: {message}")
