"""Declares the interfaces of a comparison's source and target. Each database implements them in its own module."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection, Iterator, Sequence
from typing import Any, NamedTuple, Protocol

from moldau.connect.cdc.events import Row, Source, TableEvents
from moldau.connect.cdc.names import TableId
from moldau.connect.sql.database import Database, SqlTable
from moldau.connect.verify.reader import TableReader
from moldau.connect.verify.texts import text


class SourceRow(NamedTuple):
    """A source row: its `values` as the connector converts them, and the `texts` of any requested expressions."""

    values: Row
    texts: Sequence[str | None]
    size: int  # in bytes, roughly


class SourceTable(Protocol):
    """A captured table, read by the connector's own code."""

    id: TableId
    reader: TableReader
    names: Sequence[str]  # the column names, in the order of a row's values
    source_block: Source
    unsupported: Sequence[str]  # the selected columns that are left out of records because of their type
    generated: Sequence[str]  # the columns that are in snapshot records, but not in change records
    # Used to explain differences. Maps each column in which the connector has replaced a value to a description of the
    # replacement.
    adjusted: dict[str, str]
    heirs: Sequence[str]  # the names of the child tables that inherit from this table

    @property
    def events(self) -> TableEvents:
        """The builder of this table's change events."""

    def rows(self, texts: Sequence[str], condition: str, limit: int | None = None) -> Iterator[SourceRow]:
        """Yield the rows that match a condition, together with the results of the SQL expressions in `texts`.

        The connector writes null for a value that it cannot convert. This method returns the value's text instead, so
        that the comparison reports the null in the target table as a difference.
        """


class SourceDatabase(Protocol):
    errors: tuple[type[Exception], ...]  # the exception classes of the database driver

    def tables(self) -> list[TableId]:
        """Return all tables that the user can see, including tables that the connector does not capture."""

    def table(self, table: TableId) -> SourceTable:
        """Describe a table for reading. Raise Incomparable if it is gone or cannot be read."""

    def close(self) -> None: ...


class TargetDatabase(ABC):
    """The sink's database. No transaction is open between two calls."""

    def __init__(self, database: Database) -> None:
        self.database = database

    @abstractmethod
    def reader(self, table: SqlTable) -> TableReader:
        """Return a reader of the table's rows as texts or hashes."""

    def without_children(self, table: SqlTable, children: Collection[str]) -> str | None:
        """Return a SQL condition that excludes the rows of the named child tables, or None if none is needed."""
        del table, children
        return None

    def stored_texts(
        self, table: SqlTable, reader: TableReader, column: str, values: Sequence[Any]
    ) -> list[str | None]:
        """Return the texts that a column would hold after storing these values.

        Raise one of the database's `data_errors` if the column cannot hold a value.
        """
        del reader
        return list(map(text, self.database.fitted(table, column, values)))
