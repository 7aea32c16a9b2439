"""Manages the engine and transactions of a view's database, and recognizes temporary errors."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from typing import TYPE_CHECKING, Any

from sqlalchemy import Connection, Engine, create_engine, event, make_url
from sqlalchemy.exc import ArgumentError, DBAPIError

from moldau.eventstore.errors import StoreError
from moldau.eventstore.poolers import detect_poolers

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine

# PostgreSQL's error codes for a serialization failure, a deadlock and a lock timeout.
_CONFLICTS = ("40001", "40P01", "55P03")
# PostgreSQL's error codes for a missing and for a duplicate prepared statement.
_PREPARED_ELSEWHERE = ("26000", "42P05")
_POOLER_ADVICE = (
    "a pooler such as PgBouncer may not support prepared statements: pass a postgresql+psycopg:// URL, "
    'or create a psycopg engine with connect_args={"prepare_threshold": None}'
)


class DatabaseUnavailable(StoreError):
    """The connection failed, or another transaction conflicted. The transaction was not applied."""


class Database:
    """A view's database, given as a SQLAlchemy URL or engine.

    An engine that is passed in is left open. An invalid URL raises StoreError.

    With an asyncio driver, use it only through a `Bridge`.
    """

    def __init__(self, given: str | Engine | AsyncEngine) -> None:
        engine = getattr(given, "sync_engine", given)
        self._own = not isinstance(engine, Engine)
        self.engine: Engine = engine if isinstance(engine, Engine) else detect_poolers(_create_engine(engine))

    @contextmanager
    def transaction(self) -> Iterator[Connection]:
        """Yield a connection in a transaction. Raise DatabaseUnavailable for connection failures and conflicts."""
        try:
            connection = self.engine.connect()
        except DBAPIError as error:
            raise DatabaseUnavailable(f"the database cannot be reached: {reason(error)}") from None
        with connection:
            try:
                with _atomic(connection):
                    yield connection
            except DBAPIError as error:
                if error.connection_invalidated:
                    raise DatabaseUnavailable(f"the connection to the database broke: {reason(error)}") from None
                if connection.dialect.name == "sqlite":  # SQLite leaves the transaction open after a failed COMMIT.
                    connection.connection.rollback()
                if _is_conflict(error.orig):
                    raise DatabaseUnavailable(f"conflict with another transaction: {reason(error)}") from None
                if _sqlstate(error.orig) in _PREPARED_ELSEWHERE:
                    error.add_note(_POOLER_ADVICE)
                raise

    def close(self) -> None:
        if self._own:
            self.engine.dispose()


def reason(error: DBAPIError) -> str:
    """Return the database's error message, without the statement."""
    return str(error.orig).strip()


def is_temporary(error: DBAPIError) -> bool:
    return error.connection_invalidated or _is_conflict(error.orig)


def is_aborted(error: DBAPIError) -> bool:
    """Return whether PostgreSQL rejected a statement because its transaction had already failed."""
    return _sqlstate(error.orig) == "25P02"


def quoted(*names: str) -> str:
    """Return a quoted, qualified identifier for SQLite and PostgreSQL."""
    return ".".join('"' + name.replace('"', '""') + '"' for name in names)


def run_sql(connection: Connection, statement: str) -> None:
    """Execute a statement in which `%` and `:` are ordinary characters."""
    connection.exec_driver_sql(statement, execution_options={"no_parameters": True})


def _create_engine(url: Any) -> Engine:
    try:
        if not make_url(url).get_dialect().is_async:
            return _watched(create_engine(url))
        from sqlalchemy.ext.asyncio import create_async_engine

        return create_async_engine(url).sync_engine
    except ArgumentError as error:
        raise StoreError(f"not a valid SQLAlchemy database URL: {error}") from None
    except ImportError as error:
        raise StoreError(
            f"the database driver is not installed (no module named {error.name or 'greenlet'}): install the package "
            "that SQLAlchemy's documentation names for this database, or choose an installed driver in the URL"
        ) from None


def _watched(engine: Engine) -> Engine:
    """Make an engine with psycopg end the connections that fall silent, and return the engine."""
    if engine.dialect.driver == "psycopg":
        from moldau.worker.liveness.postgresql import connect_watched

        event.listen(engine, "do_connect", lambda _dialect, _record, _, arguments: connect_watched(**arguments))
    return engine


def _sqlstate(error: object) -> str | None:
    return getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)


def _is_conflict(error: object) -> bool:
    """Return whether an error was caused by another transaction: a SQLite lock or a PostgreSQL conflict."""
    return _sqlstate(error) in _CONFLICTS or getattr(error, "sqlite_errorcode", 0) & 0xFF == sqlite3.SQLITE_BUSY


def _autocommits(connection: Connection) -> bool:
    """Return whether the driver commits each statement by itself. SQLAlchemy 2.0 has no public way to ask."""
    driver: Any = connection.connection.dbapi_connection
    if connection.dialect.name == "sqlite":
        driver = connection.connection.driver_connection
        return not driver.in_transaction and (
            driver.isolation_level is None or getattr(driver, "autocommit", 0) is True
        )
    if (ask := getattr(driver, "get_autocommit", None)) is not None:  # MySQL's drivers
        return bool(ask())
    return getattr(driver, "autocommit", False) is True


@contextmanager
def _atomic(connection: Connection) -> Iterator[None]:
    """Run the block in a real transaction, even on an AUTOCOMMIT engine.

    Otherwise, a projection's position could be committed without the rows that its events have changed.
    """
    with connection.begin():
        if not _autocommits(connection):
            yield
            return
        connection.exec_driver_sql("BEGIN")
        try:
            yield
            connection.exec_driver_sql("COMMIT")
        except BaseException:
            if not connection.invalidated:
                # Use the driver's cursor, because SQLAlchemy rejects statements after a handler's rollback. Ignore
                # errors, because the database may have rolled back already.
                with suppress(connection.dialect.loaded_dbapi.Error), closing(connection.connection.cursor()) as cursor:
                    cursor.execute("ROLLBACK")
            raise
