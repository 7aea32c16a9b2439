"""The generic dialect, which uses SQLAlchemy Core for databases that have no dialect of their own.

It does not write in bulk, and it cannot see running transactions. So if there is a gap in the incrementing ids, the
source connector waits a fixed time for the missing row. In the timestamp modes, it uses the worker's clock.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from typing import Any

import sqlalchemy as sa
from sqlalchemy import event
from sqlalchemy.types import TypeEngine

from moldau.connect.records import Partition, Schema
from moldau.connect.sql.address import GenericAddress
from moldau.connect.sql.database import Column, Database, Rows, SqlTable, TableName, unseen_writers
from moldau.connect.sql.fields import field, is_read_as_text
from moldau.connect.sql.precision import require_type_keeps
from moldau.connect.sql.sqlite import require_sqlite_keeps
from moldau.connect.sql.values import ColumnKind, kind_of, text_of
from moldau.core.base.log_limiter import LogLimiter

logger = logging.getLogger("moldau.connect")

_KEY_CHARACTERS = 255  # The length of a text column in a key. Most databases cannot index text of unlimited length.
# Rows are read only once their timestamp is this old. A column may store whole seconds, so more rows can still get the
# current second.
_CLOCK_UNIT = timedelta(seconds=1)


class GenericDatabase(Database):
    data_errors = (ValueError, OverflowError, sa.exc.DataError, sa.exc.IntegrityError)
    statement_errors = (sa.exc.ProgrammingError, sa.exc.OperationalError)
    has_late_rows = True
    compares_rows = False

    def __init__(self, address: GenericAddress) -> None:
        """Connect to the database. Raise ImportError if its driver is not installed."""
        engine = sa.create_engine(address.url, poolclass=sa.NullPool, hide_parameters=True)
        # Send BEGIN explicitly, because SQLite's driver does not start a transaction for a savepoint or a query.
        if engine.dialect.name == "sqlite":
            event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
        self._warnings = LogLimiter(logger)
        try:
            super().__init__(engine)
        except sa.exc.DBAPIError as error:
            raise ConnectionError(f"cannot connect to {engine.dialect.name}: {error.orig}") from None

    def interrupt(self) -> None:
        """Try to cancel the running statement. The DB-API has no method for this, but many drivers have one."""
        for name in ("cancel", "interrupt"):
            with suppress(AttributeError, self._engine.dialect.loaded_dbapi.Error):
                getattr(self._driver, name)()
                return

    @contextmanager
    def savepoint(self) -> Iterator[None]:
        with self.connection.begin_nested():
            yield

    def execute(self, statement: str) -> None:
        self.connection.exec_driver_sql(statement, execution_options={"no_parameters": True})

    def quote(self, name: str | TableName) -> str:
        if isinstance(name, TableName):
            return super().quote(name)
        dialect = self._engine.dialect
        if not 0 < len(name) <= dialect.max_identifier_length:
            raise ValueError(f"the name {name!r} must have 1 to {dialect.max_identifier_length} characters")
        return dialect.identifier_preparer.quote(name).replace("%%" if self.has_percent_parameters else "%", "%")

    def identifier(self, name: str) -> str:
        """Return the name unchanged, so that SQLAlchemy quotes it only if necessary.

        SQLAlchemy reports Oracle's table ORDERS as `orders`, which must not be quoted.
        """
        return name

    def shape(self, name: TableName) -> object:
        """Return the names and types of the table's columns as its fingerprint, or None if it does not exist."""
        try:
            columns = sa.inspect(self.connection).get_columns(name.table, name.schema)
        except sa.exc.NoSuchTableError:
            return None
        return [(column["name"], repr(column["type"])) for column in columns]

    def create(self, name: TableName, columns: Mapping[str, TypeEngine[Any]], keys: Sequence[str]) -> None:
        texts = {key: sa.String(_KEY_CHARACTERS) for key in keys if isinstance(columns[key], sa.Text)}
        super().create(name, {**columns, **texts}, keys)

    def own_type(self, column: TypeEngine[Any]) -> TypeEngine[Any]:
        """Return the type that this database uses for a new column of the given generic type."""
        if type(column) is sa.Numeric and self._engine.dialect.name not in ("postgresql", "sqlite"):
            # Give an explicit scale, because a plain NUMERIC stores only integers in these databases.
            return sa.Numeric(38, 10 if column.scale is None else column.scale)
        return sa.Text() if isinstance(column, sa.JSON) else column

    def partition(self, name: TableName) -> Partition:
        parts = (self.catalog, name.schema or self.default_schema, name.table)
        return {"protocol": "1", "table": ".".join(filter(None, parts))}

    def former_partitions(self, name: TableName) -> list[Partition]:
        """Return the source partitions under which Confluent's older JDBC sources stored the table's offset."""
        # The JDBC drivers of Oracle and Db2 omit the catalog, and report names in upper case.
        short = f"{name.schema or self.default_schema}.{name.table}"
        names: list[Partition] = [{"protocol": "1", "table": table} for table in (short, short.upper())]
        return [*names, *super().former_partitions(name)]

    def readable(self, table: SqlTable, column: str) -> sa.ColumnElement[Any]:
        return sa.column(column, table.columns[column])

    def field(self, column: TypeEngine[Any], values: Sequence[Any]) -> tuple[Schema | list[Schema], Sequence[Any]]:
        """Convert a column's values for Connect records, and return their schema and the converted values."""
        if is_read_as_text(column):
            values = [None if value is None else _text(value) for value in values]
        elif kind_of(column) is ColumnKind.FLOAT:
            values = [None if value is None else float(value) for value in values]
        return field(column, values)

    def writers(self, name: TableName, counting: str | None = None) -> frozenset[str]:
        """Warn that this dialect cannot list running transactions, and return made-up transaction ids instead.

        The caller waits until these ids are no longer returned, which happens after a fixed time. `counting` is the
        table's incrementing column. If it is None, the result is empty.
        """
        del name
        self._warnings.warn(
            "polling %s can miss rows that commit late; set %s to the longest transaction's duration",
            self._engine.dialect.name,
            "incrementing.gap.ms" if counting else "timestamp.delay.interval.ms",
        )
        return unseen_writers() if counting else frozenset()

    def time_column(self, table: SqlTable, names: Sequence[str]) -> Column:
        return sa.type_coerce(super().time_column(table, names), table.columns[names[0]])

    def now(self, table: SqlTable, time: Column, column: TypeEngine[Any], delay_ms: int) -> datetime:
        """Return the time up to which rows are safe to read.

        The worker's clock is used, because SQL has no portable way to ask for the time in UTC.
        """
        del table, time
        until = datetime.now(UTC) - timedelta(milliseconds=delay_ms) - _CLOCK_UNIT
        return until if getattr(column, "timezone", False) else until.replace(tzinfo=None)

    def is_before(self, column: Column, now: Any) -> sa.ColumnElement[bool]:
        latest: Column = self.time_operand(now, column.type)
        return column <= latest

    def fitted(self, table: SqlTable, column: str, values: Sequence[Any]) -> Sequence[Any]:
        """Convert values for a column. Raise ValueError if the column would not store a value exactly."""
        values = super().fitted(table, column, values)
        # SQLite ignores declared lengths and precisions, so check its storage limits instead.
        if self._engine.dialect.name == "sqlite":
            require_sqlite_keeps(table.kinds[column], values)
        else:
            require_type_keeps(type(table.columns[column]).__name__, table.columns[column], values)
        return values

    def insert_defaults(self, table: SqlTable, count: int) -> None:
        for _ in range(count):
            self.connection.execute(self.writable(table, ()).insert())

    def insert(self, table: SqlTable, columns: Sequence[str], rows: Rows) -> None:
        named = [dict(zip(columns, row, strict=True)) for row in rows]
        with _as_value_errors():
            self.connection.execute(self.writable(table, columns).insert(), named)

    def update(self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], rows: Rows) -> None:
        target = self.writable(table, columns)
        binds = {name: sa.bindparam(f"moldau_{place}", type_=target.c[name].type) for place, name in enumerate(columns)}
        if changes := {target.c[name]: value for name, value in binds.items() if name not in keys}:
            self._run_many(target.update().where(*(target.c[key] == binds[key] for key in keys)).values(changes), rows)

    def upsert(self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], rows: Rows) -> None:
        target = self.writable(table, columns)
        with _as_value_errors():
            for row in rows:
                values = dict(zip(columns, row, strict=True))
                same = [target.c[key] == values[key] for key in keys]
                if self.connection.scalar(sa.select(sa.func.count()).select_from(target).where(*same)):
                    self.update(table, columns, keys, [row])
                else:
                    self.insert(table, columns, [row])

    def delete(self, table: SqlTable, keys: Sequence[str], rows: Rows) -> None:
        target = self.writable(table, keys)
        same = [target.c[key] == sa.bindparam(f"moldau_{place}") for place, key in enumerate(keys)]
        self._run_many(target.delete().where(*same), rows)

    def _run_many(self, statement: sa.Executable, rows: Rows) -> None:
        """Run the statement for each row, whose values are the parameters moldau_0, moldau_1 and so on."""
        named = [{f"moldau_{place}": value for place, value in enumerate(row)} for row in rows]
        with _as_value_errors():
            self.connection.execute(statement, named)


def _text(value: Any) -> str:
    if isinstance(value, bytes | memoryview):
        return value.hex()
    return text_of(value) if isinstance(value, dict | list | bool) else str(value)


@contextmanager
def _as_value_errors() -> Iterator[None]:
    """Raise ValueError instead of SQLAlchemy's error if a column's type cannot convert a value."""
    try:
        yield
    except sa.exc.StatementError as error:
        if isinstance(error.orig, TypeError | ValueError | OverflowError):
            raise ValueError(str(error.orig)) from error
        raise
