"""The database side of a projection: its tables and its checkpoint row. All calls come from one thread.

moldau_projections   name | topic (its id) | position
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress

from moldau.core.base.extras import install_command
from moldau.eventstore.errors import StoreError
from moldau.eventstore.positions import Position
from moldau.eventstore.records import Recorded

try:
    from sqlalchemy import Column, Connection, Engine, MetaData, String, Table, create_engine, inspect, select
    from sqlalchemy.exc import ArgumentError, DBAPIError, IntegrityError
except ModuleNotFoundError as missing:
    raise StoreError(f"views need SQLAlchemy: {install_command('eventstore')}") from missing

_CONFLICTS = ("40001", "40P01", "55P03")  # serialization failure, deadlock, lock timeout

REBUILDING = ""  # a checkpoint that means: the tables must be recreated

_METADATA = MetaData()
PROJECTIONS = Table(
    "moldau_projections",
    _METADATA,
    Column("name", String(200), primary_key=True),
    Column("topic", String(40), nullable=False),
    Column("position", String(4000), nullable=False),
)


class CheckpointConflict(StoreError):
    """Another process runs the same view and advanced the checkpoint first. Nothing was changed."""


class DatabaseUnavailable(StoreError):
    """The connection failed, or another transaction conflicted. The transaction was not applied."""


def _is_conflict(error: object) -> bool:
    """Whether another transaction made this one fail: an SQLite lock, or a PostgreSQL conflict."""
    state = getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)
    return state in _CONFLICTS or getattr(error, "sqlite_errorcode", 0) & 0xFF == sqlite3.SQLITE_BUSY


def _autocommits(connection: Connection) -> bool:
    """Whether the driver would commit each statement by itself. SQLAlchemy 2.0 has no public way to ask."""
    driver = connection.connection.dbapi_connection
    if isinstance(driver, sqlite3.Connection):
        return not driver.in_transaction and (
            driver.isolation_level is None or getattr(driver, "autocommit", 0) is True
        )
    if (ask := getattr(driver, "get_autocommit", None)) is not None:  # MySQL's drivers
        return bool(ask())
    return getattr(driver, "autocommit", False) is True


@contextmanager
def _atomic(connection: Connection) -> Iterator[None]:
    """A real transaction, also on an AUTOCOMMIT engine, where a checkpoint would be stored without its events."""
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
                with suppress(DBAPIError):  # the database may have rolled back already
                    connection.exec_driver_sql("ROLLBACK")
            raise


def _checkpoint(position: Position) -> str:
    """The offsets only: the topic's id has a column of its own."""
    return str(Position(position.offsets))


class ViewDatabase:
    """`database` is an SQLAlchemy URL, or an engine, which is left open. Raises StoreError for an invalid URL."""

    def __init__(
        self,
        name: str,
        tables: Sequence[Table],
        apply: Callable[[Connection, Sequence[Recorded]], None],
        database: str | Engine,
    ) -> None:
        self._name, self._view_tables, self._apply = name, tables, apply
        self._own = not isinstance(database, Engine)
        self._row = PROJECTIONS.c.name == name
        self._topic = ""
        self.opened = False  # at least once, so the URL is right
        self.rebuilt = False  # the tables were recreated
        if isinstance(database, Engine):
            self._engine = database
            return
        try:
            self._engine = create_engine(database)
        except ArgumentError as error:
            raise StoreError(f"not a valid SQLAlchemy database URL: {error}") from None
        except ModuleNotFoundError as error:
            raise StoreError(
                f"the database driver is not installed (no module named {error.name}): install the package that "
                "SQLAlchemy's documentation names for this database, or choose an installed driver in the URL"
            ) from None

    @contextmanager
    def _transaction(self) -> Iterator[Connection]:
        """Raises DatabaseUnavailable."""
        try:
            connection = self._engine.connect()
        except DBAPIError as error:
            raise DatabaseUnavailable(f"the database cannot be reached: {str(error.orig).strip()}") from None
        with connection:
            try:
                with _atomic(connection):
                    yield connection
            except DBAPIError as error:
                if error.connection_invalidated:
                    raise DatabaseUnavailable(
                        f"the connection to the database broke: {str(error.orig).strip()}"
                    ) from None
                if _is_conflict(error.orig):
                    raise DatabaseUnavailable(f"conflict with another transaction: {str(error.orig).strip()}") from None
                raise

    def open(self, topic: str, partitions: int, *, rebuild: bool) -> Position:
        """Create what is missing and return the checkpoint. Raises StoreError if the tables are not this view's."""
        name, begin = self._name, Position((0,) * partitions)
        self._topic = topic
        self._create_checkpoint_table()
        with self._transaction() as connection:
            row = connection.execute(select(PROJECTIONS.c.topic, PROJECTIONS.c.position).where(self._row)).first()
            if row is None:
                self._begin(connection)
            elif rebuild or row.position == REBUILDING:
                pass
            elif row.topic != topic:
                raise StoreError(
                    f"the view {name} was built from another topic, or its topic was recreated: rebuild it"
                )
            else:
                return Position.parse(row.position)
        with self._transaction() as connection:
            # Update the row first, to lock out other processes. If DDL is not transactional, the row also tells the
            # next run that the tables may be incomplete.
            mine = PROJECTIONS.update().where(self._row)
            claim = mine if rebuild else mine.where(PROJECTIONS.c.position == REBUILDING)
            if connection.execute(claim.values(topic=topic, position=REBUILDING)).rowcount != 1:
                raise CheckpointConflict(f"the view {name} was set up by another process just now")
            for metadata, tables in self._tables():
                metadata.drop_all(connection, tables)
                metadata.create_all(connection, tables)
            connection.execute(mine.values(position=_checkpoint(begin)))
        self.rebuilt = True
        return begin

    def _create_checkpoint_table(self) -> None:
        try:
            with self._transaction() as connection:
                self.opened = True
                _METADATA.create_all(connection)
        except DBAPIError:
            # Another process may have created it between the check and the CREATE.
            with self._transaction() as connection:
                if not inspect(connection).has_table(PROJECTIONS.name):
                    raise

    def _begin(self, connection: Connection) -> None:
        """Register the view on its first run. Tables that already hold rows are not ours and must not be dropped."""
        name = self._name
        # The row comes first: once it is ours, no other process of this view creates or fills the tables.
        try:
            connection.execute(PROJECTIONS.insert().values(name=name, topic="", position=REBUILDING))
        except IntegrityError:
            raise CheckpointConflict(f"the view {name} was started by another process just now") from None
        for table in self._view_tables:
            exists = inspect(connection).has_table(table.name, table.schema)
            if exists and connection.execute(select(table).limit(1)).first() is not None:
                # Also where tables have no rollback, the next run must not take the table for this view's.
                connection.execute(PROJECTIONS.delete().where(self._row))
                raise StoreError(f"the view {name} needs its own table: {table.name} exists and holds rows")

    def _tables(self) -> list[tuple[MetaData, list[Table]]]:
        """The view's tables, grouped by the MetaData that orders them by foreign keys."""
        tables = self._view_tables
        return [
            (metadata, [table for table in tables if table.metadata is metadata])
            for metadata in dict.fromkeys(table.metadata for table in tables)
        ]

    def advance(self, position: Position, reached: Position, events: Sequence[Recorded]) -> None:
        """Apply the events after `position` atomically. Raises CheckpointConflict, and whatever a handler raises."""
        with self._transaction() as connection:
            # Update the checkpoint first, to lock out other processes.
            mine = PROJECTIONS.update().where(
                self._row, PROJECTIONS.c.topic == self._topic, PROJECTIONS.c.position == _checkpoint(position)
            )
            if connection.execute(mine.values(position=_checkpoint(reached))).rowcount != 1:
                raise CheckpointConflict(f"another process runs the view {self._name}")
            self._apply(connection, events)

    def close(self) -> None:
        if self._own:
            self._engine.dispose()
