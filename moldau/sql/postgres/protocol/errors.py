"""Gives each error the SQLSTATE code by which PostgreSQL clients recognize it."""

from __future__ import annotations

import re
from enum import StrEnum

from moldau.client.errors import LoginFailed
from moldau.core.base.errors import MoldauError
from moldau.sql.errors import ClusterError, LimitExceeded, QueryCancelled, QueryError


class SqlState(StrEnum):
    """The error codes that the server uses."""

    WARNING = "01000"
    PROTOCOL_VIOLATION = "08P01"
    NOT_SUPPORTED = "0A000"
    TOO_MANY_ROWS = "21000"
    INVALID_DATA = "22000"
    OUT_OF_RANGE = "22003"
    INVALID_TIME = "22007"
    TIME_OUT_OF_RANGE = "22008"
    DIVISION_BY_ZERO = "22012"
    INVALID_PATTERN = "2201B"
    INVALID_SETTING = "22023"
    INVALID_TEXT = "22P02"
    READ_ONLY = "25006"
    NO_TRANSACTION = "25P01"
    FAILED_TRANSACTION = "25P02"
    UNKNOWN_STATEMENT = "26000"
    INVALID_LOGIN = "28000"
    INVALID_PASSWORD = "28P01"
    UNKNOWN_CURSOR = "34000"
    UNKNOWN_SAVEPOINT = "3B001"
    UNKNOWN_DATABASE = "3D000"
    INVALID_QUERY = "42000"
    NOT_AUTHORIZED = "42501"
    SYNTAX_ERROR = "42601"
    AMBIGUOUS_COLUMN = "42702"
    UNKNOWN_COLUMN = "42703"
    UNKNOWN_SETTING = "42704"
    INVALID_GROUPING = "42803"
    TYPE_MISMATCH = "42804"
    UNKNOWN_FUNCTION = "42883"
    UNKNOWN_TABLE = "42P01"
    DUPLICATE_CURSOR = "42P03"
    DUPLICATE_STATEMENT = "42P05"
    TOO_MANY_CONNECTIONS = "53300"
    LIMIT_EXCEEDED = "54000"
    CANCELLED = "57014"
    TERMINATED = "57P01"
    SYSTEM_ERROR = "58000"


class PostgresError(MoldauError):
    """A client's message is rejected with a specific SQLSTATE."""

    def __init__(self, state: str, message: str) -> None:
        super().__init__(message)
        self.state = state


class ResultTypeChanged(MoldauError):
    """A prepared statement has returned other columns than the client expects."""


_KIND = r"(?i)([a-z ]+ Error: )?"  # DuckDB starts a message with the kind of error
# A row has an error's class, a pattern for the start of its message, and its code. The first matching row applies.
_STATES = (
    (LoginFailed, "", SqlState.INVALID_PASSWORD),
    (QueryCancelled, "", SqlState.CANCELLED),
    (LimitExceeded, "", SqlState.LIMIT_EXCEEDED),
    (ResultTypeChanged, "", SqlState.NOT_SUPPORTED),
    (MoldauError, "Permission Error|the query needs READ|.*AUTHORIZATION_FAILED", SqlState.NOT_AUTHORIZED),
    (ClusterError, "", SqlState.SYSTEM_ERROR),
    (QueryError, "Parser Error", SqlState.SYNTAX_ERROR),
    (QueryError, "topic .* does not exist|Catalog Error: Table with", SqlState.UNKNOWN_TABLE),
    (QueryError, "Binder Error: (Referenced column|.* a column named)", SqlState.UNKNOWN_COLUMN),
    (QueryError, r"Catalog Error: \w+ Function|Binder Error: No function", SqlState.UNKNOWN_FUNCTION),
    (QueryError, "Binder Error: Referenced table", SqlState.UNKNOWN_TABLE),
    (QueryError, "Binder Error: .*(must be a boolean|cannot be matched)", SqlState.TYPE_MISMATCH),
    (QueryError, "Binder Error: Ambiguous reference", SqlState.AMBIGUOUS_COLUMN),
    (QueryError, "Binder Error: .*(in the GROUP BY clause|cannot contain aggregates)", SqlState.INVALID_GROUPING),
    (QueryError, _KIND + "(unrecognized configuration parameter|Type with name)", SqlState.UNKNOWN_SETTING),
    (QueryError, _KIND + "division by zero", SqlState.DIVISION_BY_ZERO),
    (QueryError, _KIND + "more than one row returned", SqlState.TOO_MANY_ROWS),
    (QueryError, _KIND + r"(missing [)\]]|invalid (escape sequence|perl operator))", SqlState.INVALID_PATTERN),
    (QueryError, _KIND + r"(\w+ field value out of range|time data)", SqlState.TIME_OUT_OF_RANGE),
    (QueryError, _KIND + r"invalid \w+ field format", SqlState.INVALID_TIME),
    (QueryError, _KIND + "invalid or unsupported (date|time|interval)", SqlState.INVALID_TIME),
    (QueryError, _KIND + "invalid input (syntax|value for enum)", SqlState.INVALID_TEXT),
    (QueryError, _KIND + "the time zone", SqlState.INVALID_SETTING),
    (QueryError, "Conversion Error: .*(out of range|cast (decimal )?value)", SqlState.OUT_OF_RANGE),
    (QueryError, "Conversion Error", SqlState.INVALID_TEXT),
    (QueryError, "Out of Range Error", SqlState.OUT_OF_RANGE),
    (QueryError, "Not implemented Error|.* not support", SqlState.NOT_SUPPORTED),
    (QueryError, "Invalid Input Error", SqlState.INVALID_DATA),
    (QueryError, "only a single query", SqlState.READ_ONLY),
    (QueryError, "", SqlState.INVALID_QUERY),
)


def sql_state(error: MoldauError) -> str:
    """Return the code with which an error is sent to the client."""
    if isinstance(error, PostgresError):
        return error.state
    states = (state for kind, start, state in _STATES if isinstance(error, kind) and re.match(start, str(error)))
    return next(states, SqlState.SYSTEM_ERROR)
