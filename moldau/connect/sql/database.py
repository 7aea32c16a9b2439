"""The database interface of the SQL connectors, and what its dialects share: finding and creating tables."""

from __future__ import annotations

import re
import time
import warnings
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Sequence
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
    """A SELECT in the place of a table's name."""

    def __str__(self) -> str:
        return "(query)"  # the text may be secret

    @property
    def subquery(self) -> str:
        return f"({self.table}\n) moldau_query"  # it may end with a comment


class TableChanged(Exception):
    """A table was altered since it was described. The transaction is rolled back."""


class TableTraits(NamedTuple):
    """The properties that decide how a batch may be written to a table. The defaults allow no optimization."""

    is_view: bool = False  # or anything else without INSERT ... ON CONFLICT
    row_by_row: bool = True  # a statement with many rows could behave differently: triggers, references to itself
    is_ordered: bool = True  # other tables refer to it, or it has an exclusion constraint
    has_checks: bool = True  # a row can be rejected for more than its types and NOT NULL
    defers: bool = False  # writing to it may leave a constraint to be checked at commit
    can_stage: bool = False  # the user may create temporary tables
    unique: frozenset[frozenset[str]] = frozenset()  # the columns of unique indexes; none for one with expressions
    not_null: frozenset[str] = frozenset()
    required: frozenset[str] = frozenset()  # NOT NULL without a default
    numbered: frozenset[str] = frozenset()  # with a default from a sequence
    comparable: frozenset[str] = frozenset()  # whose values are equal in the database exactly if they are in Python
    deferrable: frozenset[frozenset[str]] = frozenset()  # the columns of deferrable unique constraints and keys
    depends_on_order: bool = False  # it has a foreign key, is referred to by one, or has a deferrable unique constraint
    cascades: frozenset[str] = frozenset()  # "delete" and "update" (not of the key), if they can change other tables
    has_triggers: bool = False
    unwritable: str | None = None  # why no sink may write to it
    loose: frozenset[str] = frozenset()  # see `Database.loose_columns`

    def is_independent(self, keys: Sequence[str]) -> bool:
        """Whether the order of changes with different keys makes no difference."""
        if self.row_by_row or self.is_ordered or not self.numbered <= set(keys):
            return False
        return not keys or (self.comparable >= set(keys) and self.unique <= {frozenset(keys)})


class SqlTable:
    """A table's description, valid while the table has this `shape`."""

    def __init__(self, name: TableName, columns: Mapping[str, TypeEngine[Any]], shape: object = None) -> None:
        self.name = name
        self.shape = shape
        self.traits = TableTraits()
        self.columns = dict(columns)
        self.declared: Mapping[str, str] = {}  # only in MySQL: the types as SHOW COLUMNS gives them
        self.primary_key: frozenset[str] | None = None  # read only by a sink that needs it
        self.generated: frozenset[str] = frozenset()  # the columns that the database computes, and no sink may write
        self.always_numbered: frozenset[str] = frozenset()  # GENERATED ALWAYS AS IDENTITY, which a sink can override
        self.kinds: dict[str, ColumnKind] = {column: kind_of(type_) for column, type_ in columns.items()}
        self._folded = {column.casefold(): column for column in columns}

    def identities(self, keys: Sequence[str], rows: Iterable[Sequence[Any]]) -> list[Hashable]:
        """Hashable keys from converted values of comparable columns, equal exactly if they identify the same row."""
        forms = [_identity_of(self.columns[key]) for key in keys]
        if not any(forms):
            return list(map(tuple, rows))
        return [tuple(to(value) if to else value for to, value in zip(forms, row, strict=True)) for row in rows]

    def column(self, field: str) -> str | None:
        """The column for a field: an exact match, or else a case-insensitive one."""
        return field if field in self.kinds else self._folded.get(field.casefold())


def _identity_of(column: TypeEngine[Any]) -> Callable[[Any], Any] | None:
    if isinstance(column, sa.Uuid):
        return lambda value: str(value).lower().strip("{}").replace("-", "")
    if kind_of(column) is ColumnKind.DECIMAL:
        return lambda value: value if value == value else "NaN"
    return None


Rows = Sequence[Sequence[Any]]
Selected = sa.Select[Any]
Column = sa.ColumnElement[Any]


def unseen_writers() -> frozenset[str]:
    """A substitute for `Database.writers`: as if a transaction began every second, and each lasted a fixed time."""
    second = int(time.monotonic())
    return frozenset(f"second {each}" for each in range(second - _UNSEEN_WRITERS_S, second + 1))


class Database(ABC):
    """One connection to a database."""

    data_errors: ClassVar[tuple[type[Exception], ...]]  # the driver's errors for invalid data
    statement_errors: ClassVar[tuple[type[Exception], ...]]  # and for a statement that the user may not run

    has_schemas: ClassVar[bool] = True
    has_time_types: ClassVar[bool] = True
    inserts_asynchronously: ClassVar[bool] = False  # whether it ingests rows while this process does other work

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
        """Wait for a pending `insert`. Any other statement and the end of a transaction also wait."""

    @contextmanager
    def transaction(self) -> Iterator[None]:
        with self.connection.begin():
            yield

    @contextmanager
    def savepoint(self) -> Iterator[None]:
        """A part of a transaction, which a rejected row rolls back."""
        self.execute("SAVEPOINT moldau_part")  # by the driver: SQLAlchemy's own takes several times as long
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
        """A read-only transaction that sees the database as of its first statement."""
        return self.transaction()

    @property
    def driver(self) -> Any:
        """The driver's own connection, in the same transaction."""
        return self.connection.connection.driver_connection

    def find(self, name: TableName) -> SqlTable | None:
        """The table, or None if there is none."""
        shape = self.shape(name)  # first, so that a concurrent change is detected
        inspector = sa.inspect(self.connection)
        # Such columns are read and written as text. catch_warnings is not safe with the threads of other tasks.
        warnings.filterwarnings("ignore", "Did not recognize type", sa.exc.SAWarning)
        try:
            found: list[ReflectedColumn] = inspector.get_columns(name.table, name.schema)
        except sa.exc.NoSuchTableError:
            return None
        table = SqlTable(name, {str(column["name"]): column["type"] for column in found}, shape)
        table.generated = frozenset(str(column["name"]) for column in found if "computed" in column)
        identities = {str(column["name"]): column["identity"] for column in found if "identity" in column}
        table.always_numbered = frozenset(column for column, identity in identities.items() if identity.get("always"))
        return table

    @abstractmethod
    def shape(self, name: TableName) -> object:
        """A fingerprint that changes when the table's columns or their types change."""

    @property
    def default_schema(self) -> str | None:
        return self._engine.dialect.default_schema_name

    @property
    def catalog(self) -> str | None:
        """The database's name, where it is a level above the schemas."""
        name: str | None = self._engine.url.database or getattr(getattr(self._driver, "info", None), "dbname", None)
        return None if self._engine.dialect.name == "sqlite" else name

    def schemas(self) -> list[str]:
        """The schemas, except the system's."""
        names = sa.inspect(self.connection).get_schema_names()
        return [name for name in names if name.lower() not in ("information_schema", "sys")]

    def names_in(self, schema: str | None, types: Sequence[str]) -> list[str]:
        """The names of a schema's tables of these JDBC table types."""
        inspector = sa.inspect(self.connection)
        names = inspector.get_table_names(schema) if {"TABLE", "PARTITIONED TABLE"} & set(types) else []
        if "VIEW" in types:
            names += inspector.get_view_names(schema)
        if "MATERIALIZED VIEW" in types and self._engine.dialect.name in ("postgresql", "oracle"):
            names += inspector.get_materialized_view_names(schema)
        return names

    def ancestors(self) -> Mapping[TableName, Collection[TableName]]:
        """For each partition, the partitioned tables whose queries also return its rows."""
        return {}

    def nullable(self, name: TableName) -> frozenset[str]:
        """The columns that may be NULL."""
        found = sa.inspect(self.connection).get_columns(name.table, name.schema)
        return frozenset(column["name"] for column in found if column["nullable"]) - set(self.primary_key(name))

    def constrained(self, table: SqlTable, columns: Collection[str]) -> dict[str, str | None]:
        """Those of these columns that have a default or admit only some values, with the text of their defaults."""
        rules, result = " ".join([self._rules(table.name), *chain.from_iterable(table.traits.unique)]), {}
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
        """A text with the table's checks, and the columns of its foreign keys and unique constraints."""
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
        """The column of the primary key. Raises ValueError if it is not exactly one."""
        columns = self.primary_key(name)
        if len(columns) != 1:
            raise ValueError(f"the primary key of {name} is not one column: set incrementing.column.name")
        return str(columns[0])

    @property
    def has_percent_parameters(self) -> bool:
        """Whether % must be doubled in a statement with parameters."""
        return self._engine.dialect.paramstyle in ("format", "pyformat")

    def identifier(self, name: str) -> str:
        """A name for SQLAlchemy's constructs."""
        return sa.quoted_name(name, True)

    def column(self, name: str) -> sa.ColumnClause[Any]:
        return sa.column(self.identifier(name))

    def clause(self, name: TableName) -> sa.TableClause:
        """A table in a query."""
        if isinstance(name, QueryText):
            return sa.table(
                sa.quoted_name(name.subquery.replace("%", "%%" if self.has_percent_parameters else "%"), False)
            )
        schema = None if name.schema is None else self.identifier(name.schema)
        return sa.table(self.identifier(name.table), schema=schema)

    def writable(self, table: SqlTable, columns: Sequence[str]) -> sa.TableClause:
        """A table with these columns, for SQLAlchemy's INSERT, UPDATE and DELETE."""
        clause = self.clause(table.name)
        for name in columns:
            # The values of these kinds are text already, which their types would encode again.
            is_text = table.kinds[name] in (ColumnKind.JSON, ColumnKind.OTHER)
            clause.append_column(
                sa.column(self.identifier(name), sa.types.NullType() if is_text else table.columns[name])
            )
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
        """Return the rows of a statement with `%s` parameters, which the drivers of MySQL and PostgreSQL take."""
        with self.driver.cursor() as cursor:
            cursor.execute(statement, arguments)
            rows: Sequence[Any] = cursor.fetchall()
        return rows

    def has_rows(self, name: TableName, *conditions: sa.ColumnElement[bool]) -> bool:
        """Return whether the table has a row that meets all the conditions."""
        rows = sa.select(sa.literal(1)).select_from(self.clause(name)).where(*conditions)
        return self.connection.scalar(rows.limit(1)) is not None

    def quote(self, name: str | TableName) -> str:
        """A quoted identifier. Raises ValueError for an invalid one."""
        if isinstance(name, TableName):
            return ".".join(self.quote(part) for part in name if part is not None)
        return '"' + name.replace('"', '""') + '"'

    def own_type(self, column: TypeEngine[Any]) -> TypeEngine[Any]:
        """The type that a new column gets in this database."""
        return column

    # For the source:

    has_late_rows: ClassVar[bool]  # whether a row with a lower number may be seen after one with a higher number
    compares_rows: ClassVar[bool] = True  # whether an index of both columns is used for (a, b) > (1, 2)

    @abstractmethod
    def partition(self, name: TableName) -> Partition:
        """A table's source partition, as in Confluent's JDBC source."""

    def former_partitions(self, name: TableName) -> list[Partition]:
        """Its source partitions in older versions of that source and its drivers."""
        return [{"table": str(name)}]

    @abstractmethod
    def readable(self, table: SqlTable, column: str) -> sa.ColumnElement[Any]:
        """A column in a query for records."""

    @abstractmethod
    def field(self, column: TypeEngine[Any], values: Sequence[Any]) -> tuple[Schema | list[Schema], Sequence[Any]]:
        """The schema of a column, or one for each value if they differ, and its values for records."""

    def fixed_field(self, column: TypeEngine[Any], values: Sequence[Any]) -> tuple[Schema, Sequence[Any]]:
        """`field` with a schema that depends on the column alone. The converter rejects values that do not fit it."""
        schema, values = self.field(column, values)
        return column_schema(column) if isinstance(schema, list) else schema, values

    def is_unique(self, table: SqlTable, column: str) -> bool:
        """Whether no two rows can have the same value in a column. In a transaction."""
        return self.primary_key(table.name) == [column]

    def is_indexed(self, name: TableName, column: str) -> bool:
        """Whether rows can be found by this column without a table scan."""
        del name, column
        return True

    def within(
        self, select: Selected, column: Column, ranges: Sequence[tuple[int, int]], limit: int, *, indexed: bool = True
    ) -> Selected:
        """The rows of `select` whose column is in these ranges, which are in order and do not overlap."""
        del indexed
        return select.where(sa.or_(*(column.between(*ends) for ends in ranges))).limit(limit)

    def writers(self, name: TableName, counting: str | None = None) -> frozenset[str]:
        """The running transactions that write to this table, or have taken a number for its column `counting`."""
        del name, counting
        return frozenset()

    def open_starts(self, column: TypeEngine[Any]) -> frozenset[datetime]:
        """The values that the start times of the running transactions would have in a column of this type."""
        del column
        return frozenset()

    def time_column(self, table: SqlTable, names: Sequence[str]) -> Column:
        """The first of these columns that is not NULL. Raises ValueError if they have no times."""
        for name in names:
            if self.has_time_types and table.kinds[name] not in (ColumnKind.TIMESTAMP, ColumnKind.LOCAL_TIMESTAMP):
                raise ValueError(f"the column {name} of {table.name} is not a timestamp")
        columns = [self.column(name) for name in names]
        return columns[0] if len(columns) == 1 else sa.func.coalesce(*columns)

    @abstractmethod
    def now(self, table: SqlTable, time: Column, column: TypeEngine[Any], delay_ms: int) -> Any:
        """The time up to which no new transaction will write rows, minus the delay, for `is_before`."""

    def written_offset(
        self, table: SqlTable, time: Column, column: TypeEngine[Any], now: datetime, offsets_s: Sequence[int]
    ) -> timedelta:
        """Whether a column without a zone is written in UTC or at the server's offset. `now` is in UTC.

        It follows the later of the two clocks if it has a row that the earlier one cannot have written. Otherwise the
        earlier one is safe, and holds back no row. `offsets_s` are those of an hour ago, of now, and of an hour later:
        when summer time ends, rows may have the former offset, and the repeated hour must wait for its second pass.
        """
        written, lowest = timedelta(seconds=max(offsets_s[:2])), timedelta(seconds=min(offsets_s[1:]))
        if not written:
            return lowest
        earlier, later = sorted((timedelta(0), written))
        ends = (self.time_operand(now + each, column) for each in (earlier + timedelta(minutes=1), later))
        offset = later if self.has_rows(table.name, time.between(*ends)) else earlier
        return lowest if offset == written else timedelta(0)

    def jdbc_time(self, table: SqlTable, time: Column, column: TypeEngine[Any], at: datetime) -> Any:
        """A time that Confluent's source has stored, for `time_operand`. In a transaction."""
        del table, time
        return at if getattr(column, "timezone", False) else at.replace(tzinfo=None)

    @abstractmethod
    def is_before(self, column: Column, now: Any) -> sa.ColumnElement[bool]:
        """The condition that no future row can get a row's time."""

    def time_operand(self, value: Any, column: TypeEngine[Any]) -> Any:
        """A time as a query operand. `value` may come from a stored position."""
        return sa.literal(datetime.fromisoformat(value) if isinstance(value, str) else value, column)

    # For the sink. The result of each call is that of its rows applied one by one.

    family: ClassVar[str] = "generic"  # or postgresql, mysql, sqlite: it decides the types of new columns
    has_transactional_ddl: ClassVar[bool] = False
    statement_rows = 3000  # the most rows in one statement, where a statement has several

    def limit_lock_waits(self, timeout_ms: int) -> None:  # noqa: B027 - SQLite has one lock for all tables
        """Let later statements fail when they have waited this long for a table's lock."""

    def folded(self, name: str) -> str:
        """The name that an unquoted one stands for."""
        dialect = self._engine.dialect
        # SQLAlchemy has names in lower case where the database folds them to upper case.
        if dialect.name == "postgresql" or dialect.requires_name_normalize:
            return "".join(each.lower() if each.isascii() else each for each in name)
        return name

    def is_transient(self, error: BaseException) -> bool:
        """Whether the driver's error is a conflict with another transaction, after which this one may be repeated."""
        return getattr(error, "sqlstate", None) in ("40001", "40P01", "42701")  # the last: it has added the same column

    def has_unique_index(self, table: SqlTable, columns: frozenset[str]) -> bool:
        """Whether the table has a unique index of exactly these columns."""
        return columns in table.traits.unique

    def hold(self, names: Sequence[str]) -> None:  # noqa: B027 - other databases end an idle transaction, or cannot
        """Mark this transaction with these names, for `take_over`."""

    def take_over(self, names: Sequence[str]) -> None:  # noqa: B027
        """End other transactions that hold one of these names, unless they end soon."""

    def fill(self, table: SqlTable, column: str, value: Any) -> None:
        """Set a column in all rows."""
        target = self.writable(table, [column])
        self.connection.execute(target.update().values({target.c[column]: value}))

    def lookup(
        self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], key: Sequence[Any]
    ) -> Sequence[Any] | None:
        """A row's values in these columns, in a form that `fitted` takes for them; None if the key has no row."""
        target = self.writable(table, list(dict.fromkeys([*columns, *keys])))
        same = [target.c[name] == value for name, value in zip(keys, key, strict=True)]
        return self.connection.execute(sa.select(*(target.c[name] for name in columns)).where(*same)).first()

    def fitted(self, table: SqlTable, column: str, values: Sequence[Any]) -> Sequence[Any]:
        """Values for a column. Raises ValueError for one that does not fit, or that the column would change."""
        return convert(table.kinds[column], values)

    def takes_all(self, table: SqlTable, column: str, type_: type) -> bool:
        """Return whether `fitted` is known to accept and keep every value of a type of `TypedTuples`."""
        del table, column, type_
        return False

    def rounded(self, table: SqlTable, column: str, value: Any) -> Any:
        """A value for which `fitted` raised ValueChanged, in a form that the column takes. Raises ValueError."""
        return convert_inexactly(table.kinds[column], value)

    @abstractmethod
    def insert(self, table: SqlTable, columns: Sequence[str], rows: Rows) -> None:
        """Add rows, whose values fit their columns' kinds."""

    @abstractmethod
    def upsert(self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], rows: Rows) -> None:
        """Insert or update rows. Of rows with the same key, the last one wins."""

    @abstractmethod
    def update(self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], rows: Rows) -> None:
        """Update the rows with these keys, and skip the keys that have none. `columns` includes `keys`."""

    @abstractmethod
    def delete(self, table: SqlTable, keys: Sequence[str], rows: Rows) -> None:
        """Delete the rows with these keys."""

    def delete_one(self, table: SqlTable, columns: Sequence[str], row: Sequence[Any]) -> bool:
        """Delete one row that has exactly these values. Return whether there was one."""
        del columns, row
        raise ValueError(f"{table.name} needs a key in this database: set moldau.keyless.tables=skip")

    def is_json(self, table: SqlTable, column: str) -> bool:
        """Return whether a column takes only JSON text."""
        return table.kinds[column] is ColumnKind.JSON

    def loose_columns(self, table: SqlTable) -> Collection[str]:
        """Return the text columns that are known to take several spellings, such as `a` and `A`, for one value."""
        return table.traits.loose

    def lookup_all(self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], rows: Rows) -> Rows:
        """`lookup` for several distinct keys. The rows that exist are returned in any order."""
        return [stored for key in rows if (stored := self.lookup(table, columns, keys, key)) is not None]

    def delete_exactly(self, table: SqlTable, keys: Sequence[str], rows: Rows) -> None:
        """Delete the rows with these keys, but keep one whose key is spelled otherwise, where the dialect can tell."""
        self.delete(table, keys, rows)
