"""Defines the database interface of the SQL connectors, with the code that all dialects share."""

from __future__ import annotations

import re
import time
import warnings
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Hashable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from datetime import datetime, timedelta
from itertools import chain
from typing import Any, ClassVar, NamedTuple

import sqlalchemy as sa
from sqlalchemy.engine.interfaces import ReflectedColumn
from sqlalchemy.types import TypeEngine

from moldau.connect.records import Partition, Schema
from moldau.connect.sql.fields import column_schema
from moldau.connect.sql.values import ColumnKind, convert, convert_inexactly, kind_of

OFFSETS_TABLE = "moldau_connect_offsets"
KEY_CHANGES_TABLE = "moldau_connect_key_changes"
MIGRATIONS_TABLE = "moldau_connect_migrations"
SNAPSHOTS_TABLE = "moldau_connect_snapshots"
KEYS_TABLE_PREFIX = "moldau_connect_keys_"
OWN_TABLES = (MIGRATIONS_TABLE, OFFSETS_TABLE, KEY_CHANGES_TABLE, SNAPSHOTS_TABLE)
_UNSEEN_WRITERS_S = 10


class TableName(NamedTuple):
    """A table's name, and its schema if that is not the database's default."""

    schema: str | None
    table: str

    def __str__(self) -> str:
        return self.table if self.schema is None else f"{self.schema}.{self.table}"


class QueryText(TableName):
    """A SELECT statement that is used instead of a table name."""

    def __str__(self) -> str:
        return "(query)"  # Hide the query, because it may contain secrets.

    @property
    def subquery(self) -> str:
        return f"({self.table}\n) moldau_query"  # The line break ends a trailing SQL comment in the query.


class TableChanged(Exception):
    """A table was altered since it was described. The transaction is rolled back."""


class TableTraits(NamedTuple):
    """The properties that decide how a batch may be written to a table. The defaults allow no optimization."""

    is_view: bool = False  # also true for any other relation that does not support INSERT ... ON CONFLICT
    # Whether each row needs its own statement, because of triggers or a foreign key to the same table.
    row_by_row: bool = True
    # Whether changes must keep their order, because of incoming foreign keys or an exclusion constraint.
    is_ordered: bool = True
    has_checks: bool = True  # whether there are constraints besides column types and NOT NULL
    defers: bool = False  # whether a write can cause a constraint check that is deferred until the commit
    can_stage: bool = False  # whether the user may create temporary tables
    # The columns of each unique index. An index on an expression has an empty set.
    unique: frozenset[frozenset[str]] = frozenset()
    not_null: frozenset[str] = frozenset()
    required: frozenset[str] = frozenset()  # the NOT NULL columns without a default
    numbered: frozenset[str] = frozenset()  # the columns whose default comes from a sequence
    # The columns for which the database and Python agree on whether two values are equal.
    comparable: frozenset[str] = frozenset()
    deferrable: frozenset[frozenset[str]] = frozenset()  # the columns of deferrable unique constraints and keys
    # Whether a write can fail if changes arrive out of order. This is true if the table has an incoming or outgoing
    # foreign key, or a deferrable unique constraint.
    depends_on_order: bool = False
    # The operations that cascade to other tables: "delete", and "update" for updates of non-key columns.
    cascades: frozenset[str] = frozenset()
    has_triggers: bool = False
    unwritable: str | None = None  # the reason why sinks cannot write to the table, if there is one
    loose: frozenset[str] = frozenset()  # the text columns that treat spellings such as `a` and `A` as equal

    def is_independent(self, keys: Sequence[str]) -> bool:
        """Return whether changes with different keys can be applied in any order."""
        if self.row_by_row or self.is_ordered or not self.numbered <= set(keys):
            return False
        return not keys or (self.comparable >= set(keys) and self.unique <= {frozenset(keys)})


class SqlTable:
    """The description of a table. `shape` is a fingerprint of its columns, which shows whether it was altered."""

    def __init__(self, name: TableName, columns: Mapping[str, TypeEngine[Any]], shape: object = None) -> None:
        self.name = name
        self.shape = shape
        self.traits = TableTraits()
        self.columns = dict(columns)
        self.declared: Mapping[str, str] = {}  # only in MySQL: the types as SHOW COLUMNS gives them
        self.primary_key: frozenset[str] | None = None  # None until a sink needs the key and loads it
        self.generated: frozenset[str] = frozenset()  # the columns that the database computes, and no sink may write
        # The columns that are GENERATED ALWAYS AS IDENTITY. A sink can still write its own values to them.
        self.always_numbered: frozenset[str] = frozenset()
        self.kinds: dict[str, ColumnKind] = {column: kind_of(type_) for column, type_ in columns.items()}
        self._folded = {column.casefold(): column for column in columns}

    def identities(self, keys: Sequence[str], columns: Sequence[Sequence[Any]]) -> Sequence[Hashable]:
        """Return a hashable value for each row. Two values are equal if their keys select the same row.

        `columns` has the values of each column in `keys`. The values must already be converted for their columns, and
        the columns must be in `traits.comparable`.
        """
        forms = (_identity_of(self.columns[key]) for key in keys)
        normal = [list(map(to, values)) if to else values for to, values in zip(forms, columns, strict=True)]
        return normal[0] if len(normal) == 1 else list(zip(*normal, strict=True))

    def column(self, field: str) -> str | None:
        """Return the column for a field name, or None. An exact match wins over a case-insensitive one."""
        return field if field in self.kinds else self._folded.get(field.casefold())


def _identity_of(column: TypeEngine[Any]) -> Callable[[Any], Any] | None:
    """Return a function that normalizes the column's values for comparison, or None if none is needed."""
    if isinstance(column, sa.Uuid):
        return lambda value: str(value).lower().strip("{}").replace("-", "")
    if kind_of(column) is ColumnKind.DECIMAL:
        return lambda value: value if value == value else "NaN"
    return None


Rows = Sequence[Sequence[Any]]
Selected = sa.Select[Any]
Column = sa.ColumnElement[Any]


def unseen_writers() -> frozenset[str]:
    """Return made-up transaction ids, for a database that does not show its running transactions.

    Each second gets an id, which is listed for `_UNSEEN_WRITERS_S` seconds. A caller that waits for these
    "transactions" to end therefore simply waits that long.
    """
    second = int(time.monotonic())
    return frozenset(f"second {start}" for start in range(second - _UNSEEN_WRITERS_S, second + 1))


class Database(ABC):
    """One connection to a database."""

    data_errors: ClassVar[tuple[type[Exception], ...]]  # the driver's errors for invalid data
    # The driver's errors for a statement that the user is not allowed to run.
    statement_errors: ClassVar[tuple[type[Exception], ...]]

    has_schemas: ClassVar[bool] = True
    has_time_types: ClassVar[bool] = True
    inserts_asynchronously: ClassVar[bool] = False  # whether `insert` can return before the database has finished

    def __init__(self, engine: sa.Engine) -> None:
        self._engine = engine
        self._connection = engine.connect()
        self._driver: Any = self._connection.connection.driver_connection

    @property
    def connection(self) -> sa.Connection:
        """The connection, ready for a statement."""
        self.finish()
        return self._connection

    @property
    def driver_error(self) -> type[Exception]:
        """The base class of the driver's errors."""
        error: type[Exception] = self._engine.dialect.loaded_dbapi.Error
        return error

    def finish(self) -> None:  # noqa: B027 - most databases insert synchronously
        """Wait until an asynchronous `insert` has finished.

        This also happens automatically before any other statement, and at the end of a transaction.
        """

    @contextmanager
    def transaction(self) -> Iterator[None]:
        with self.connection.begin():
            yield

    @contextmanager
    def savepoint(self) -> Iterator[None]:
        """Run the block in a savepoint, and roll back to the savepoint if the database rejects a row."""
        self.execute("SAVEPOINT moldau_part")  # sent directly, because SQLAlchemy's savepoints are much slower
        try:
            yield
        except self.data_errors:
            self.execute("ROLLBACK TO SAVEPOINT moldau_part")
            self.execute("RELEASE SAVEPOINT moldau_part")
            raise
        self.execute("RELEASE SAVEPOINT moldau_part")

    @abstractmethod
    def interrupt(self) -> None:
        """Cancel the running statement. Called from another thread."""

    def close(self) -> None:
        self._connection.close()
        self._engine.dispose()

    def snapshot(self) -> AbstractContextManager[None]:
        """Return a read-only transaction that sees the database as of its first statement."""
        return self.transaction()

    @property
    def driver(self) -> Any:
        """The driver's own connection, in the same transaction."""
        return self.connection.connection.driver_connection

    def find(self, name: TableName) -> SqlTable | None:
        """Return the description of a table, or None if the table does not exist."""
        # Read the fingerprint before the columns, so that a concurrent change is detected later.
        shape = self.shape(name)
        inspector = sa.inspect(self.connection)
        # Hide this warning, because columns of unknown types are simply treated as text. The filter is global, because
        # catch_warnings is not thread-safe.
        warnings.filterwarnings("ignore", "Did not recognize type", sa.exc.SAWarning)
        try:
            columns: list[ReflectedColumn] = inspector.get_columns(name.table, name.schema)
        except sa.exc.NoSuchTableError:
            return None
        table = SqlTable(name, {str(column["name"]): column["type"] for column in columns}, shape)
        table.generated = frozenset(str(column["name"]) for column in columns if "computed" in column)
        identities = {str(column["name"]): column["identity"] for column in columns if "identity" in column}
        table.always_numbered = frozenset(column for column, identity in identities.items() if identity.get("always"))
        return table

    @abstractmethod
    def shape(self, name: TableName) -> object:
        """Return a fingerprint that changes when the table's columns or their types change."""

    @property
    def default_schema(self) -> str | None:
        return self._engine.dialect.default_schema_name

    @property
    def catalog(self) -> str | None:
        """The database's name, or None if the dialect has no level above its schemas."""
        name: str | None = self._engine.url.database or getattr(getattr(self._driver, "info", None), "dbname", None)
        return None if self._engine.dialect.name == "sqlite" else name

    def schemas(self) -> list[str]:
        """Return the names of the schemas, without the system schemas."""
        names = sa.inspect(self.connection).get_schema_names()
        return [name for name in names if name.lower() not in ("information_schema", "sys")]

    def names_in(self, schema: str | None, types: Sequence[str]) -> list[str]:
        """Return the names of the schema's tables that have one of these JDBC table types."""
        inspector = sa.inspect(self.connection)
        names = inspector.get_table_names(schema) if {"TABLE", "PARTITIONED TABLE"} & set(types) else []
        if "VIEW" in types:
            names += inspector.get_view_names(schema)
        if "MATERIALIZED VIEW" in types and self._engine.dialect.name in ("postgresql", "oracle"):
            names += inspector.get_materialized_view_names(schema)
        return names

    def ancestors(self) -> Mapping[TableName, Collection[TableName]]:
        """Map each table partition to the partitioned tables whose queries also return its rows."""
        return {}

    def nullable(self, name: TableName) -> frozenset[str]:
        """Return the columns that may be NULL."""
        columns = sa.inspect(self.connection).get_columns(name.table, name.schema)
        return frozenset(column["name"] for column in columns if column["nullable"]) - set(self.primary_key(name))

    def constrained(self, table: SqlTable, columns: Collection[str]) -> dict[str, str | None]:
        """Return the `columns` that have a default or a constraint other than NOT NULL, as a dict.

        Each value is the text of the column's default, or None if it has no default.
        """
        rules = " ".join([self._rules(table.name), *chain.from_iterable(table.traits.unique)])
        result = {}
        for described in sa.inspect(self.connection).get_columns(table.name.table, table.name.schema):
            if (column := described["name"]) not in columns:
                continue
            default = str(described.get("default") or "").partition("::")[0].strip("('\")")
            default = "" if default.upper() == "NULL" else default
            is_listed = isinstance(described["type"], sa.Enum) or hasattr(described["type"], "constraint_name")
            if default or is_listed or re.search(rf"\b{re.escape(column)}\b", rules, re.IGNORECASE):
                result[column] = default or None
        return result

    def _rules(self, name: TableName) -> str:
        """Return one searchable text with the table's checks, foreign key columns and unique columns."""
        inspector = sa.inspect(self.connection)
        reads_checks = type(self._engine.dialect).get_check_constraints is not sa.Dialect.get_check_constraints
        described = inspector.get_check_constraints(name.table, name.schema) if reads_checks else []
        checks = [check["sqltext"] for check in described]
        keys = inspector.get_foreign_keys(name.table, name.schema)
        unique: list[str] = []
        if type(self._engine.dialect).get_unique_constraints is not sa.Dialect.get_unique_constraints:
            rules = inspector.get_unique_constraints(name.table, name.schema)
            unique = [column for rule in rules for column in rule["column_names"]]
        return " ".join([*checks, *unique, *(column for key in keys for column in key["constrained_columns"])])

    def primary_key(self, name: TableName) -> list[str]:
        return sa.inspect(self.connection).get_pk_constraint(name.table, name.schema)["constrained_columns"]

    def incrementing_key(self, name: TableName) -> str:
        """Return the primary key's column. Raise ValueError if the key does not have exactly one column."""
        columns = self.primary_key(name)
        if len(columns) != 1:
            raise ValueError(f"the primary key of {name} is not one column: set incrementing.column.name")
        return str(columns[0])

    @property
    def has_percent_parameters(self) -> bool:
        """Whether % must be doubled in a statement with parameters."""
        return self._engine.dialect.paramstyle in ("format", "pyformat")

    def identifier(self, name: str) -> str:
        """Prepare a name for use in SQLAlchemy expressions. By default, the name is quoted."""
        return sa.quoted_name(name, True)

    def column(self, name: str) -> sa.ColumnClause[Any]:
        return sa.column(self.identifier(name))

    def clause(self, name: TableName) -> sa.TableClause:
        """Return a table or subquery for the FROM clause of a SQLAlchemy query."""
        if isinstance(name, QueryText):
            subquery = name.subquery.replace("%", "%%" if self.has_percent_parameters else "%")
            return sa.table(sa.quoted_name(subquery, False))
        schema = None if name.schema is None else self.identifier(name.schema)
        return sa.table(self.identifier(name.table), schema=schema)

    def writable(self, table: SqlTable, columns: Sequence[str]) -> sa.TableClause:
        """Return a SQLAlchemy table with these columns, for INSERT, UPDATE and DELETE statements."""
        clause = self.clause(table.name)
        for name in columns:
            # These values are already text. Leave their columns untyped, so that SQLAlchemy does not encode them again.
            is_text = table.kinds[name] in (ColumnKind.JSON, ColumnKind.OTHER)
            type_ = sa.types.NullType() if is_text else table.columns[name]
            clause.append_column(sa.column(self.identifier(name), type_))
        return clause

    def create(self, name: TableName, columns: Mapping[str, TypeEngine[Any]], keys: Sequence[str]) -> None:
        """Create a table with `keys` as its primary key."""
        self.quote(name)
        for column in columns:
            self.quote(column)
        described = [
            sa.Column(column, self.own_type(type_), primary_key=column in keys, autoincrement=False)
            for column, type_ in columns.items()
        ]
        sa.Table(self.identifier(name.table), sa.MetaData(), *described, schema=name.schema).create(self.connection)

    def add_columns(self, name: TableName, columns: Mapping[str, TypeEngine[Any]]) -> None:
        """Add columns, which are NULL in existing rows."""
        for column, type_ in columns.items():
            definition = f"{self.quote(column)} {self.own_type(type_).compile(dialect=self._engine.dialect)}"
            self.execute(f"ALTER TABLE {self.quote(name)} ADD COLUMN {definition}")

    def insert_defaults(self, table: SqlTable, count: int) -> None:
        """Insert rows that have only default values."""
        for _ in range(count):
            self.execute(f"INSERT INTO {self.quote(table.name)} DEFAULT VALUES")

    def execute(self, statement: str) -> None:
        """Run a statement verbatim, without parameter substitution."""
        self.driver.cursor().execute(statement)

    def query(self, statement: str, arguments: Sequence[Any] | None = None) -> Sequence[Any]:
        """Run a query and return its rows. Parameters are written as `%s`, as for MySQL and PostgreSQL."""
        with self.driver.cursor() as cursor:
            cursor.execute(statement, arguments)
            rows: Sequence[Any] = cursor.fetchall()
        return rows

    def has_rows(self, name: TableName, *conditions: sa.ColumnElement[bool]) -> bool:
        """Return whether the table has a row that meets all the conditions."""
        rows = sa.select(sa.literal(1)).select_from(self.clause(name)).where(*conditions)
        return self.connection.scalar(rows.limit(1)) is not None

    def quote(self, name: str | TableName) -> str:
        """Return the name as a quoted identifier. Dialects raise ValueError for an invalid name."""
        if isinstance(name, TableName):
            return ".".join(self.quote(part) for part in name if part is not None)
        return '"' + name.replace('"', '""') + '"'

    def own_type(self, column: TypeEngine[Any]) -> TypeEngine[Any]:
        """Return the type that this database uses for a new column of the given generic type."""
        return column

    # The members below are used by the source connector.

    has_late_rows: ClassVar[bool]  # whether rows can be committed in a different order than their ids
    # Whether a row comparison such as (a, b) > (1, 2) can use an index on both columns.
    compares_rows: ClassVar[bool] = True

    @abstractmethod
    def partition(self, name: TableName) -> Partition:
        """Return a table's source partition, in the format of Confluent's JDBC source."""

    def former_partitions(self, name: TableName) -> list[Partition]:
        """Return the table's source partitions in older versions of Confluent's JDBC source and its drivers."""
        return [{"table": str(name)}]

    @abstractmethod
    def readable(self, table: SqlTable, column: str) -> sa.ColumnElement[Any]:
        """Return the expression with which the source selects a column."""

    @abstractmethod
    def field(self, column: TypeEngine[Any], values: Sequence[Any]) -> tuple[Schema | list[Schema], Sequence[Any]]:
        """Convert a column's values for records, and return their schema and the converted values.

        If the values need different schemas, return a list with one schema for each value.
        """

    def fixed_field(self, column: TypeEngine[Any], values: Sequence[Any]) -> tuple[Schema, Sequence[Any]]:
        """Return a schema that depends only on the column's type, and the values converted for records.

        The converter later rejects values that do not fit the schema.
        """
        schema, values = self.field(column, values)
        return column_schema(column) if isinstance(schema, list) else schema, values

    def is_unique(self, table: SqlTable, column: str) -> bool:
        """Return whether the column's values are known to be unique. Call this method in a transaction."""
        return self.primary_key(table.name) == [column]

    def is_indexed(self, name: TableName, column: str) -> bool:
        """Return whether rows can be found by this column without a table scan."""
        del name, column
        return True

    def within(
        self, select: Selected, column: Column, ranges: Sequence[tuple[int, int]], limit: int, *, indexed: bool = True
    ) -> Selected:
        """Limit `select` to at most `limit` rows whose column is in one of the ranges.

        The ranges must be sorted and disjoint.
        """
        del indexed
        return select.where(sa.or_(*(column.between(*ends) for ends in ranges))).limit(limit)

    def writers(self, name: TableName, counting: str | None = None) -> frozenset[str]:
        """Return the ids of the running transactions that write to this table.

        Transactions that have taken a sequence number for the column `counting` are included.
        """
        del name, counting
        return frozenset()

    def open_starts(self, column: TypeEngine[Any]) -> frozenset[datetime]:
        """Return the start times of the running transactions, as a column of this type would store them."""
        del column
        return frozenset()

    def time_column(self, table: SqlTable, names: Sequence[str]) -> Column:
        """Return the COALESCE of the named columns. Raise ValueError if a column is not a timestamp."""
        for name in names:
            if self.has_time_types and table.kinds[name] not in (ColumnKind.TIMESTAMP, ColumnKind.LOCAL_TIMESTAMP):
                raise ValueError(f"the column {name} of {table.name} is not a timestamp")
        columns = [self.column(name) for name in names]
        return columns[0] if len(columns) == 1 else sa.func.coalesce(*columns)

    @abstractmethod
    def now(self, table: SqlTable, time: Column, column: TypeEngine[Any], delay_ms: int) -> Any:
        """Return the time up to which rows are safe to read, less `delay_ms`. Pass the result to `is_before`."""

    def written_offset(
        self, table: SqlTable, time: Column, column: TypeEngine[Any], now: datetime, offsets_s: Sequence[int]
    ) -> timedelta:
        """Guess the UTC offset of the values in a timestamp column that has no time zone.

        The column holds either UTC or the server's local time. The smaller of these two offsets is assumed, so that no
        row is skipped. If that would put an existing row in the future, the larger offset is assumed instead. `now` is
        in UTC.

        `offsets_s` has the server's UTC offsets an hour ago, now, and in an hour. They differ around the end of
        daylight saving time. Recent rows may then still use the old offset. Also, one local hour is repeated. Rows with
        a time in that hour must not be read until the hour occurs for the second time.
        """
        written = timedelta(seconds=max(offsets_s[:2]))
        lowest = timedelta(seconds=min(offsets_s[1:]))
        if not written:
            return lowest
        earlier, later = sorted((timedelta(0), written))
        ends = (self.time_operand(now + shift, column) for shift in (earlier + timedelta(minutes=1), later))
        offset = later if self.has_rows(table.name, time.between(*ends)) else earlier
        return lowest if offset == written else timedelta(0)

    def jdbc_time(self, table: SqlTable, time: Column, column: TypeEngine[Any], at: datetime) -> Any:
        """Convert a time that Confluent's JDBC source stored in an offset to a value for `time_operand`.

        Call this method in a transaction.
        """
        del table, time
        return at if getattr(column, "timezone", False) else at.replace(tzinfo=None)

    @abstractmethod
    def is_before(self, column: Column, now: Any) -> sa.ColumnElement[bool]:
        """Return the SQL condition for rows that are safe to read, because later writes will have a later time."""

    def time_operand(self, value: Any, column: TypeEngine[Any]) -> Any:
        """Return a time as a query operand. `value` may be ISO 8601 text from a stored offset."""
        return sa.literal(datetime.fromisoformat(value) if isinstance(value, str) else value, column)

    # The members below are used by the sink connector. Each write has the same result as if its rows were applied one
    # by one.

    # One of generic, postgresql, mysql and sqlite. It decides the types of new columns.
    family: ClassVar[str] = "generic"
    has_transactional_ddl: ClassVar[bool] = False
    statement_rows = 3000  # the maximum number of rows in a multi-row statement

    def limit_lock_waits(self, timeout_ms: int) -> None:  # noqa: B027 - SQLite has one lock for all tables
        """Let later statements fail when they have waited this long for a table's lock."""

    def folded(self, name: str) -> str:
        """Return the name that the database uses for an unquoted identifier."""
        dialect = self._engine.dialect
        # If a database converts unquoted names to upper case, SQLAlchemy reports them in lower case.
        if dialect.name == "postgresql" or dialect.requires_name_normalize:
            return "".join(char.lower() if char.isascii() else char for char in name)
        return name

    def is_transient(self, error: BaseException) -> bool:
        """Return whether the error is a conflict with another transaction, so that a retry may succeed."""
        # The codes mean a serialization failure, a deadlock, and a column that another transaction has just added.
        return getattr(error, "sqlstate", None) in ("40001", "40P01", "42701")

    def has_unique_index(self, table: SqlTable, columns: frozenset[str]) -> bool:
        """Return whether the table has a unique index on exactly these columns."""
        return columns in table.traits.unique

    def hold(self, names: Sequence[str]) -> None:  # noqa: B027 - optional for dialects
        """Label this transaction with `names`, so that another task's `take_over` can find and end it."""

    def take_over(self, names: Sequence[str]) -> None:  # noqa: B027
        """Wait briefly for other transactions that have called `hold` with one of these names, then end them."""

    def fill(self, table: SqlTable, column: str, value: Any) -> None:
        """Set a column in all rows."""
        target = self.writable(table, [column])
        self.connection.execute(target.update().values({target.c[column]: value}))

    def lookup(
        self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], key: Sequence[Any]
    ) -> Sequence[Any] | None:
        """Look up a row by key, and return the requested columns, or None.

        The returned values can be written back to the database.
        """
        target = self.writable(table, list(dict.fromkeys([*columns, *keys])))
        same = [target.c[name] == value for name, value in zip(keys, key, strict=True)]
        return self.connection.execute(sa.select(*(target.c[name] for name in columns)).where(*same)).first()

    def fitted(self, table: SqlTable, column: str, values: Sequence[Any]) -> Sequence[Any]:
        """Convert values for a column. Raise ValueError if a value does not fit or the column would change it."""
        return convert(table.kinds[column], values)

    def takes_all(self, table: SqlTable, column: str, type_: type) -> bool:
        """Return whether the column is known to store every value of this type unchanged.

        If so, the values need not be checked with `fitted`. `type_` is one of the types that `TypedTuples` supports.
        """
        del table, column, type_
        return False

    def rounded(self, table: SqlTable, column: str, value: Any) -> Any:
        """Convert a value for which `fitted` raised ValueChanged. Raise ValueError if it does not fit at all."""
        return convert_inexactly(table.kinds[column], value)

    @abstractmethod
    def insert(self, table: SqlTable, columns: Sequence[str], rows: Rows) -> None:
        """Insert rows whose values are already converted for their columns."""

    @abstractmethod
    def upsert(self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], rows: Rows) -> None:
        """Insert or update rows. Of rows with the same key, the last one wins."""

    @abstractmethod
    def update(self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], rows: Rows) -> None:
        """Update the rows with these keys, and skip keys without a row. `columns` includes `keys`."""

    @abstractmethod
    def delete(self, table: SqlTable, keys: Sequence[str], rows: Rows) -> None:
        """Delete the rows with these keys."""

    def delete_one(self, table: SqlTable, columns: Sequence[str], row: Sequence[Any]) -> bool:
        """Delete one row that has exactly these values. Return whether there was one."""
        del columns, row
        raise ValueError(f"this database cannot delete from {table.name} without a key: set moldau.keyless.tables=skip")

    def is_json(self, table: SqlTable, column: str) -> bool:
        """Return whether a column takes only JSON text."""
        return table.kinds[column] is ColumnKind.JSON

    def loose_columns(self, table: SqlTable) -> Collection[str]:
        """Return the text columns that are known to treat different spellings, such as `a` and `A`, as equal."""
        return table.traits.loose

    def lookup_all(self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], rows: Rows) -> Rows:
        """Return these columns of the stored rows, in any order, for the distinct keys in `rows`."""
        return [stored for key in rows if (stored := self.lookup(table, columns, keys, key)) is not None]

    def delete_exactly(self, table: SqlTable, keys: Sequence[str], rows: Rows) -> None:
        """Delete the rows with these keys, comparing their exact spelling if the dialect can.

        For example, deleting `a` then keeps the row `A`, even in a case-insensitive column.
        """
        self.delete(table, keys, rows)
