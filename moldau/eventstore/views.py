"""The database of a projection, by SQLAlchemy: its tables, and the row that says how far it is.

    moldau_projections   name | topic (its identity) | position

Lives here: transactions. All calls are from one thread. What a handler does is the user's.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from moldau.eventstore.errors import StoreError
from moldau.eventstore.positions import Position

try:
    from sqlalchemy import Column, Connection, Engine, MetaData, String, Table, create_engine, inspect, select
    from sqlalchemy.exc import ArgumentError, DBAPIError, IntegrityError
except ModuleNotFoundError as missing:
    raise StoreError("views need SQLAlchemy: pip install 'moldau[eventstore]'") from missing

if TYPE_CHECKING:
    from moldau.eventstore.projection import Projection
    from moldau.eventstore.store import Recorded

_CONFLICTS = ("40001", "40P01", "55P03")  # serialization failure, deadlock, lock timeout

EMPTIED = ""  # as a position: the tables are to be made anew

_METADATA = MetaData()
PROJECTIONS = Table(
    "moldau_projections",
    _METADATA,
    Column("name", String(200), primary_key=True),
    Column("topic", String(40), nullable=False),
    Column("position", String(4000), nullable=False),
)


class MovedOn(StoreError):
    """Another process runs the same view, and was faster. Nothing was changed."""


class DatabaseAway(StoreError):
    """No connection to the database, or others are in the way; what was under way did not happen."""


def _was_in_the_way(error: object) -> bool:
    """Whether another transaction made this one fail: a lock of SQLite, or PostgreSQL's choice between two."""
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


class View:
    """See the module. `database`: an address as SQLAlchemy has it, or an engine, which is left open.

    Raises StoreError for an address that cannot be.
    """

    def __init__(self, projection: Projection, database: str | Engine) -> None:
        self._projection = projection
        self._own = not isinstance(database, Engine)
        self._row = PROJECTIONS.c.name == projection.name
        self._topic = ""
        self.opened = False  # once: so the address is right
        self.rebuilt = False  # or begun with
        if isinstance(database, Engine):
            self._engine = database
            return
        try:
            self._engine = create_engine(database)
        except ArgumentError as error:
            raise StoreError(f"this is no database address for SQLAlchemy: {error}") from None
        except ModuleNotFoundError as error:
            raise StoreError(f"this database needs {error.name}: pip install {error.name}") from None

    @contextmanager
    def _transaction(self) -> Iterator[Connection]:
        """Raises DatabaseAway."""
        try:
            connection = self._engine.connect()
        except DBAPIError as error:
            raise DatabaseAway(f"the database cannot be reached: {str(error.orig).strip()}") from None
        with connection:
            try:
                with _atomic(connection):
                    yield connection
            except DBAPIError as error:
                if error.connection_invalidated:
                    raise DatabaseAway(f"the connection to the database broke: {str(error.orig).strip()}") from None
                if _was_in_the_way(error.orig):
                    raise DatabaseAway(f"others use the database: {str(error.orig).strip()}") from None
                raise

    def open(self, topic: str, partitions: int, *, rebuild: bool) -> Position:
        """Make what is not there; how far the view is. Raises StoreError for tables that are not this view's."""
        name, begin = self._projection.name, Position((0,) * partitions)
        self._topic = topic
        self._create_checkpoint_table()
        with self._transaction() as connection:
            row = connection.execute(select(PROJECTIONS.c.topic, PROJECTIONS.c.position).where(self._row)).first()
            if row is None:
                self._begin(connection)
            elif rebuild or row.position == EMPTIED:
                pass
            elif row.topic != topic:
                raise StoreError(
                    f"the view {name} is of another topic, or its topic was deleted and created again: rebuild it"
                )
            else:
                return Position.parse(row.position)
        with self._transaction() as connection:
            # First the row: it keeps out who does the same. Where tables cannot change in a transaction, it tells the
            # next run that they may be half made.
            mine = PROJECTIONS.update().where(self._row)
            claim = mine if rebuild else mine.where(PROJECTIONS.c.position == EMPTIED)
            if connection.execute(claim.values(topic=topic, position=EMPTIED)).rowcount != 1:
                raise MovedOn(f"the view {name} was set up by another process just now")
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
        """The view's first run. Tables with rows are somebody else's: they are not to be dropped."""
        name = self._projection.name
        # The row comes first: once it is ours, no other process of this view creates or fills the tables.
        try:
            connection.execute(PROJECTIONS.insert().values(name=name, topic="", position=EMPTIED))
        except IntegrityError:
            raise MovedOn(f"the view {name} was begun by another process just now") from None
        for table in self._projection.tables:
            exists = inspect(connection).has_table(table.name, table.schema)
            if exists and connection.execute(select(table).limit(1)).first() is not None:
                # Also where tables have no rollback, the next run must not take the table for this view's.
                connection.execute(PROJECTIONS.delete().where(self._row))
                raise StoreError(f"the view {name} needs a table of its own: {table.name} is there, and holds rows")

    def _tables(self) -> list[tuple[MetaData, list[Table]]]:
        """The view's tables by the metadata that knows in which order foreign keys want them."""
        tables = self._projection.tables
        return [
            (metadata, [table for table in tables if table.metadata is metadata])
            for metadata in dict.fromkeys(table.metadata for table in tables)
        ]

    def advance(self, position: Position, behind: Position, events: Sequence[Recorded]) -> None:
        """Apply events that follow `position`, all or none. Raises MovedOn, and what a handler raises."""
        with self._transaction() as connection:
            # First, so that the database lets nobody else do the same meanwhile.
            mine = PROJECTIONS.update().where(
                self._row, PROJECTIONS.c.topic == self._topic, PROJECTIONS.c.position == _checkpoint(position)
            )
            if connection.execute(mine.values(position=_checkpoint(behind))).rowcount != 1:
                raise MovedOn(f"another process runs the view {self._projection.name}")
            self._projection.apply(connection, events)

    def close(self) -> None:
        if self._own:
            self._engine.dispose()
