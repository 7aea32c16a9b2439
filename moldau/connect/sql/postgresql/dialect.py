"""The PostgreSQL dialect, on psycopg.

Large batches use COPY. Inserts are copied directly into the table. Upserts and deletes are copied into a temporary
table and then applied with one statement.

Small batches use one statement per row, and the statements are sent together. Large batches also use this method if a
bulk write could give a different result (see `TableTraits`).

No prepared statement, temporary table or setting outlives its transaction, so connection poolers can be used.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Collection, Hashable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from datetime import UTC, datetime, time, timedelta
from functools import partial
from operator import itemgetter
from typing import Any, NamedTuple

import psycopg
import sqlalchemy as sa
from psycopg.adapt import Transformer
from psycopg.pq import Format
from sqlalchemy.dialects.postgresql import DOMAIN, INTERVAL, JSONB
from sqlalchemy.types import TypeEngine

from moldau.connect.records import Partition, Schema
from moldau.connect.sql.address import PostgreSQLAddress
from moldau.connect.sql.database import Column, Database, Rows, Selected, SqlTable, TableChanged, TableName
from moldau.connect.sql.fields import field, is_read_as_text, parsed_times
from moldau.connect.sql.postgresql import catalog, takeover
from moldau.connect.sql.postgresql.binary_copy import binary_writer, write_each
from moldau.connect.sql.postgresql.literals import input_text, literal
from moldau.connect.sql.postgresql.precision import BaseType, require_unchanged
from moldau.connect.sql.precision import changed_value, second_digits
from moldau.connect.sql.sink.statement_groups import without_repeats
from moldau.connect.sql.values import ColumnKind, convert, kind_of
from moldau.core.base.log_limiter import LogLimiter
from moldau.worker.liveness.postgresql import connect_watched

logger = logging.getLogger("moldau.connect")

_LONGEST_NAME = 63  # bytes
_COPY_ROWS = 8  # the minimum batch size for COPY; INSERT is faster for fewer rows
_KEYS_PER_QUERY = 500
# The minimum batch size for a temporary table. Creating one takes time and leaves dead rows in the catalog.
_STAGE_ROWS = 100
_STAGING = "pg_temp.moldau_staging"
_CHECK_DEFERRED = "SET CONSTRAINTS ALL IMMEDIATE;SET CONSTRAINTS ALL DEFERRED"
_CANCEL_S = 5.0
_DEFAULTS = {"fallback_application_name": "moldau", "client_encoding": "UTF8"}
# Computes an interval's length in seconds as the capture connector does, with 30.4375 days per month. PostgreSQL's
# `epoch` counts 30 days per month, so 37800 seconds are added for each month.
_SECONDS = "extract(epoch FROM {0}) + extract(month FROM {0}) * 37800"
_LIMIT_LOCK_WAITS = "SELECT set_config('lock_timeout', '{}ms', true) WHERE current_setting('lock_timeout') = '0'"
# Set the output formats explicitly. The configured defaults could round floats, or print values in a form that another
# server misreads.
_SNAPSHOT = """
SET TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY;
SET LOCAL DateStyle = ISO; SET LOCAL IntervalStyle = postgres; SET LOCAL extra_float_digits = 3
"""
# Selects the time up to which rows are safe to read, which is normally the current time. An open transaction may still
# write rows that carry its start time. So if any began in the last two seconds, the result is just before the earliest
# of these starts. Older transactions are ignored here, because the poller fetches their rows separately once they end.
_CLOCK = """
SELECT least(clock_timestamp(), min(xact_start) - interval '1 microsecond') FROM pg_stat_activity
WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()
AND xact_start > clock_timestamp() - interval '2 seconds' AND application_name <> 'moldau'
"""
_OFFSETS = ", ".join(f"extract(timezone FROM now() + interval '{hours} hours')::int" for hours in (-1, 0, 1))
_TEMPORAL = (ColumnKind.DATE, ColumnKind.TIME, ColumnKind.TIMESTAMP, ColumnKind.LOCAL_TIMESTAMP)
_TIME_TYPES = ("time", "timetz", "timestamp", "timestamptz")
_FINER_THAN_MICROSECONDS = re.compile(r":[0-9]{2}[.][0-9]{6}0*[1-9]|[.][0-9]{6}0*[1-9][0-9]* *[sS]")
_ALWAYS_FITTING = {
    (bool, ColumnKind.BOOLEAN, "bool"),
    (int, ColumnKind.INTEGER, "int8"),
    (str, ColumnKind.TEXT, "text"),
}
_PLAIN_NUMBER = re.compile(r"-?[0-9]+[.][0-9]+")


class _PostgreSQLTable(SqlTable):
    types: dict[str, BaseType]


class _PendingCopy(NamedTuple):
    """A COPY that has not ended yet. Further rows for the same statement are added to it."""

    statement: str
    write_rows: Callable[[Rows], None]
    contexts: ExitStack


class PostgreSQL(Database):
    data_errors = (
        ValueError,
        psycopg.DataError,
        psycopg.IntegrityError,
        psycopg.errors.ProgramLimitExceeded,
        psycopg.errors.TooManyColumns,  # dropped columns also count toward this limit
        psycopg.errors.RaiseException,  # raised by a user-defined trigger
        psycopg.errors.WithCheckOptionViolation,
    )
    statement_errors = (psycopg.ProgrammingError,)
    family = "postgresql"
    has_transactional_ddl = True
    inserts_asynchronously = True

    def __init__(self, address: PostgreSQLAddress, *, writes: bool = True, once: bool = False) -> None:
        def connect() -> psycopg.Connection[Any]:
            return connect_watched(prepare_threshold=None, **{**_DEFAULTS, **address.parameters})  # type: ignore[arg-type]

        self._writes = writes
        self._lock_timeout_ms = 5000 if once else 0
        self._warnings = LogLimiter(logger)
        self._copying: _PendingCopy | None = None
        # The statements that are not sent yet. The list is empty while a COPY is open.
        self._statements: list[str] = []
        self._written: dict[TableName, SqlTable] = {}  # the tables of the pending COPY or statements
        self._indexed: dict[tuple[TableName, str], bool] = {}
        try:
            super().__init__(sa.create_engine("postgresql+psycopg://", creator=connect, poolclass=sa.NullPool))
        except sa.exc.DBAPIError as error:
            raise ConnectionError(f"cannot connect to PostgreSQL: {' '.join(str(error.orig).split())}") from None
        with self.transaction():
            self._schema = self.connection.scalar(sa.select(sa.func.current_schema()))

    def interrupt(self) -> None:
        with suppress(psycopg.OperationalError):  # The connection may already be closed.
            self._driver.cancel_safe(timeout=_CANCEL_S)

    def finish(self) -> None:
        """End the pending COPY or send the queued statements, and check that their tables were not altered."""
        copying = self._copying
        statements = self._statements
        written = self._written
        if not written:
            return
        self._copying = None
        self._statements = []
        self._written = {}
        try:
            if copying is not None:
                copying.contexts.close()
            if statements:
                self.execute(";".join(statements))
        except psycopg.errors.InsufficientPrivilege as error:
            # A row-level security policy that rejects one row gives the same error code as a missing GRANT. Tell them
            # apart by the server's function name, because the message may be translated.
            if error.diag.source_function == "ExecWithCheckOptions":
                raise ValueError(str(error)) from error
            raise
        for table in written.values():
            self._check_shape(table)

    @contextmanager
    def transaction(self, settings: str = "") -> Iterator[None]:
        with super().transaction(), self._finished():
            if settings:
                self.execute(settings)
            if self._lock_timeout_ms:
                self.execute(_LIMIT_LOCK_WAITS.format(self._lock_timeout_ms))
            yield

    @contextmanager
    def savepoint(self) -> Iterator[None]:
        with super().savepoint(), self._finished():
            yield

    @contextmanager
    def _finished(self) -> Iterator[None]:
        """Send the pending writes when the block ends, or discard them if the block raises."""
        try:
            yield
            self.finish()
        except BaseException as error:
            copying = self._copying
            self._copying = None
            self._statements = []
            self._written = {}
            if copying is not None:  # End the COPY first, because an open COPY prevents the rollback.
                copying.contexts.__exit__(type(error), error, error.__traceback__)
            raise

    def find(self, name: TableName) -> SqlTable | None:
        """Return a table's description, or None if the table does not exist.

        The description includes properties that restrict bulk writes, such as triggers. It also includes the base types
        of domains.
        """
        reflected = super().find(name)
        if reflected is None:
            return None
        traits, types = catalog.describe(self.driver, self.quote(name))
        columns = reflected.columns
        if self._writes:
            for column, type_ in columns.items():
                if isinstance(type_.item_type if isinstance(type_, sa.ARRAY) else type_, DOMAIN):
                    columns[column] = catalog.underlying(types[column]) or type_
        table = _PostgreSQLTable(name, columns, reflected.shape)
        table.traits = traits
        table.types = types
        table.generated = reflected.generated
        table.always_numbered = reflected.always_numbered
        return table

    def shape(self, name: TableName) -> object:
        return catalog.shape(self.driver, self.quote(name))

    def _check_shape(self, table: SqlTable) -> None:
        """Raise TableChanged if the table was altered since it was described.

        The transaction must hold a lock on the table. The check matters because binary COPY rows carry no types. If an
        integer column had become a float, the same bytes would be stored as a different number.
        """
        if self.shape(table.name) != table.shape:
            raise TableChanged(f"the table {table.name} was altered meanwhile")

    def quote(self, name: str | TableName) -> str:
        # PostgreSQL would truncate a long name, so two names could collide.
        if isinstance(name, str) and not 0 < (size := len(name.encode())) <= _LONGEST_NAME:
            raise ValueError(f"PostgreSQL names must have 1 to {_LONGEST_NAME} bytes, and {name!r} has {size}")
        return super().quote(name)

    def own_type(self, column: TypeEngine[Any]) -> TypeEngine[Any]:
        return JSONB() if type(column) is sa.JSON else column

    def limit_lock_waits(self, timeout_ms: int) -> None:
        self._lock_timeout_ms = timeout_ms

    def hold(self, names: Sequence[str]) -> None:
        takeover.hold(self.driver, str(self._schema), names)

    def take_over(self, names: Sequence[str]) -> None:
        takeover.end_holders(self.driver, self.transaction, str(self._schema), names)

    has_late_rows = True

    def snapshot(self) -> AbstractContextManager[None]:
        return self.transaction(_SNAPSHOT)

    def partition(self, name: TableName) -> Partition:
        return {"protocol": "1", "table": f"{self.driver.info.dbname}.{name.schema or self._schema}.{name.table}"}

    def former_partitions(self, name: TableName) -> list[Partition]:
        # Older JDBC drivers do not report the database's name, so offsets may be stored without it.
        without_database: Partition = {"protocol": "1", "table": f"{name.schema or self._schema}.{name.table}"}
        return [without_database, *super().former_partitions(name)]

    def readable(self, table: SqlTable, column: str) -> sa.ColumnElement[Any]:
        """Return the expression that selects a column, cast to text if the driver could lose its value."""
        clause = self.column(column)
        type_ = table.columns[column]
        # Read times and arrays as text. The driver fails on times that Python cannot represent, and drops the index
        # bounds of arrays.
        as_text = table.kinds[column] in _TEMPORAL or isinstance(type_, sa.ARRAY) or is_read_as_text(type_)
        # The cast gets another name, so that ORDER BY sorts by the column and not by its text.
        return sa.cast(clause, sa.Text).label(f"moldau_{list(table.columns).index(column)}") if as_text else clause

    def field(self, column: TypeEngine[Any], values: Sequence[Any]) -> tuple[Schema | list[Schema], Sequence[Any]]:
        """Return a column's schema and its values for records, parsing the text of arrays and times."""
        if is_read_as_text(column):
            return field(column, values)
        if isinstance(column, sa.ARRAY):
            item = _binary(column.item_type, kind_of(column.item_type))
            loader = Transformer(self._driver).get_loader(psycopg.postgres.types[item or ""].array_oid, Format.TEXT)
            encoding = self._driver.info.encoding
            values = [text if text is None or text[0] == "[" else loader.load(text.encode(encoding)) for text in values]
        elif kind_of(column) in _TEMPORAL:
            values = parsed_times(kind_of(column), values)
        return field(column, values)

    def ancestors(self) -> Mapping[TableName, Collection[TableName]]:
        """Map each table partition to the partitioned tables above it."""
        ancestors: dict[TableName, list[TableName]] = {}
        for row in catalog.ancestors(self.driver):
            child, parent = (
                TableName(None if part[0] == self.default_schema else part[0], part[1]) for part in (row[:2], row[2:])
            )
            ancestors.setdefault(child, []).append(parent)
        return ancestors

    def is_unique(self, table: SqlTable, column: str) -> bool:
        return catalog.is_unique(self.driver, self.quote(table.name), column)

    def is_indexed(self, name: TableName, column: str) -> bool:
        # Ask the query planner, because that also works for views. Sequential scans are disabled, because the planner
        # would prefer them for a small table.
        if (name, column) not in self._indexed:
            table = self.quote(name)
            quoted = self.quote(column)
            with self.transaction():
                self.execute("SET LOCAL enable_seqscan = off")
                explain = f"EXPLAIN SELECT FROM {table} WHERE {quoted} = (SELECT {quoted} FROM {table} LIMIT 1)"
                plan = self.driver.execute(explain).fetchall()
            self._indexed[name, column] = any("Index Cond" in line for (line,) in plan)
        return self._indexed[name, column]

    def within(
        self, select: Selected, column: Column, ranges: Sequence[tuple[int, int]], limit: int, *, indexed: bool = True
    ) -> Selected:
        """Limit `select` to at most `limit` rows whose column is in one of the ranges.

        The ranges must be sorted and disjoint.
        """
        # The ranges are passed as arrays, so that the statement is the same for any number of them.
        if not indexed:
            # Scan the table once. `width_bucket` counts the range starts and the range ends that a number has passed.
            # The number is inside a range if it has passed more starts than ends.
            number = sa.cast(column, sa.BigInteger)
            begun, over = (
                sa.func.width_bucket(number, sa.cast(list(bounds), sa.ARRAY(sa.BigInteger)))
                for bounds in zip(*((first, last + 1) for first, last in ranges), strict=True)
            )
            return select.where(begun > over).limit(limit)
        # A LIMIT on each range forces an index lookup. A plain join would compare each row with all ranges.
        ends = [sa.cast(list(bounds), sa.ARRAY(sa.BigInteger)) for bounds in zip(*ranges, strict=True)]
        gaps = sa.func.unnest(*ends).table_valued("first", "last", name="moldau_gaps").render_derived()
        in_gap = select.with_only_columns(column.label("number")).where(column.between(gaps.c.first, gaps.c.last))
        late = in_gap.limit(limit).correlate(gaps).lateral("moldau_late")
        numbers = sa.select(late.c.number).select_from(gaps.join(late, sa.true())).order_by(late.c.number).limit(limit)
        return select.where(column.in_(numbers)).limit(limit)

    def writers(self, name: TableName, counting: str | None = None) -> frozenset[str]:
        with self.transaction():
            return catalog.writers(self.driver, self.quote(name), counting)

    def open_starts(self, column: TypeEngine[Any]) -> frozenset[datetime]:
        """Return the start times of the running transactions. Warn if the user may not see all of them."""
        with self.snapshot():
            starts = catalog.starts(self.driver, second_digits(column), getattr(column, "timezone", False))
        if None in starts:
            self._warnings.warn(
                "polling by time can miss rows: %s cannot see when other users' transactions began. Run GRANT "
                "pg_read_all_stats TO %s, or set timestamp.delay.interval.ms to the longest transaction time",
                *[self.quote(self._driver.info.user)] * 2,
            )
        return frozenset(filter(None, starts))

    def now(self, table: SqlTable, time: Column, column: TypeEngine[Any], delay_ms: int) -> datetime:
        """Return the time up to which rows are safe to read, by the server's clock and in the column's zone."""
        [(now, latest, *offsets_s)] = self.driver.execute(
            f"SELECT ({_CLOCK}) AT TIME ZONE 'UTC', clock_timestamp() AT TIME ZONE 'UTC', {_OFFSETS}"
        ).fetchall()
        until: datetime = now - timedelta(milliseconds=delay_ms)
        # Subtract one unit of the column's precision. The time of a row that is written a moment later can still be
        # rounded down to the current time.
        if (precision := second_digits(column)) < 6:
            until -= timedelta(microseconds=10 ** (6 - precision))
        if getattr(column, "timezone", False):
            return until.replace(tzinfo=UTC)
        return until + self.written_offset(table, time, column, latest, offsets_s)

    def is_before(self, column: Column, now: Any) -> sa.ColumnElement[bool]:
        latest: sa.ColumnElement[Any] = self.time_operand(now, sa.DateTime(timezone=now.tzinfo is not None))
        return column <= latest

    def fitted(self, table: SqlTable, column: str, values: Sequence[Any]) -> Sequence[Any]:
        """Convert values for a column. Raise ValueError if the column would not store a value exactly."""
        assert isinstance(table, _PostgreSQLTable)
        type_ = table.columns[column]
        base = table.types[column]
        values = _converted(type_, table.kinds[column], values)
        if table.kinds[column] is not ColumnKind.OTHER:
            require_unchanged(base, values)
            return values
        if isinstance(type_, sa.ARRAY):
            values = [_array(type_.item_type, base, value) if isinstance(value, list) else value for value in values]
        texts = [None if value is None else input_text(value) for value in values]
        self._require_same_text(base, [text for text in texts if text is not None])
        return texts

    def takes_all(self, table: SqlTable, column: str, type_: type) -> bool:
        """Return whether the column stores every value of this Python type unchanged, so no check is needed."""
        assert isinstance(table, _PostgreSQLTable)
        return (type_, table.kinds[column], table.types[column].name) in _ALWAYS_FITTING

    def rounded(self, table: SqlTable, column: str, value: Any) -> Any:
        is_text = table.kinds[column] is ColumnKind.OTHER
        return input_text(value) if is_text else super().rounded(table, column, value)

    def _require_same_text(self, type_: BaseType, texts: list[str]) -> None:
        """Raise ValueError if the column would round or truncate one of these texts. This may query the server."""
        if type_.name in ("interval", *_TIME_TYPES):
            for text in filter(_FINER_THAN_MICROSECONDS.search, texts):
                raise changed_value(type_.declared, text)
        if type_.name == "money":
            if type_.is_array:
                texts = [item.strip(' "') for text in texts for item in re.split("[{},]", text)]
            differs = "v::money::numeric <> v::numeric"
            texts = list(filter(_PLAIN_NUMBER.fullmatch, texts))
        elif type_.modifier >= 0 and type_.name in ("numeric", "varchar", "interval", *_TIME_TYPES):
            differs = f"v::{type_.declared} <> v::{type_.unlimited}"
        else:
            return
        if texts:
            query = f"SELECT v FROM unnest(%s::text[]) AS v WHERE {differs} LIMIT 1"
            for (text,) in self.driver.execute(query, (texts,)):
                raise changed_value(type_.declared, text)

    def insert(self, table: SqlTable, columns: Sequence[str], rows: Rows) -> None:
        if not table.traits.row_by_row and len(rows) >= _COPY_ROWS:
            self._copy(self.quote(table.name), table, columns, rows)
            return
        into = self._into(table, columns)
        self._queue(table, [f"{into} VALUES ({', '.join(map(literal, row))})" for row in rows])

    def upsert(self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], rows: Rows) -> None:
        """Insert or update rows. Use a bulk write if the result is the same as with single writes."""
        traits = table.traits
        absent = table.columns.keys() - set(columns)
        # INSERT checks constraints before it detects a duplicate key. It could therefore reject a row that omits some
        # columns, even if the existing row has values for them. Such rows need an UPDATE.
        is_partial = bool(absent & traits.required or (absent and (traits.has_checks or traits.row_by_row)))
        update_first = not _can_conflict(table, keys) or is_partial
        in_bulk = traits.can_stage and not traits.row_by_row and traits.comparable >= set(keys)
        is_independent = traits.is_independent(keys)
        if len(rows) < _STAGE_ROWS or not in_bulk or (update_first and not is_independent):
            self._upsert_each(table, columns, keys, rows, update_first)
            return
        identities = _identities(table, columns, keys, rows)
        if len(set(identities)) == len(rows):
            self._upsert_staged(table, columns, keys, rows, update_first)
        elif is_independent and not update_first and _can_be_replaced(table, columns, rows):
            self._upsert_staged(table, columns, keys, rows, False, last_only=True)
        else:
            for part in map(rows.__getitem__, without_repeats(identities)):
                write = self._upsert_each if len(part) < _STAGE_ROWS else self._upsert_staged
                write(table, columns, keys, part, update_first)

    def _upsert_each(
        self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], rows: Rows, update_first: bool
    ) -> None:
        """Queue an upsert for each row. With `update_first`, use an UPDATE followed by a conditional INSERT."""
        name = self.quote(table.name)
        into = self._into(table, columns)
        conflict = self._conflict(table, columns, keys)
        if not update_first:
            self._queue(table, [f"{into} VALUES ({', '.join(map(literal, row))}) {conflict}" for row in rows])
            return
        quoted = {column: self.quote(column) for column in columns}
        statements: list[str] = []
        for row in rows:
            values = list(map(literal, row))
            pairs = {column: f"{quoted[column]} = {value}" for column, value in zip(columns, values, strict=True)}
            same = " AND ".join(pairs.pop(key) for key in keys)
            if pairs:
                statements.append(f"UPDATE {name} SET {', '.join(pairs.values())} WHERE {same}")
            is_new = f"NOT EXISTS (SELECT FROM {name} WHERE {same})"
            statements.append(f"{into} SELECT {', '.join(values)} WHERE {is_new} {conflict}")
        self._queue(table, statements)

    def _upsert_staged(
        self,
        table: SqlTable,
        columns: Sequence[str],
        keys: Sequence[str],
        rows: Rows,
        update_first: bool,
        last_only: bool = False,
    ) -> None:
        """Upsert rows in bulk through a temporary table.

        `update_first` updates the existing rows before inserting the others. `last_only` writes only the last row of
        each key.
        """
        name = self.quote(table.name)
        unique = ", ".join(self._names(keys))
        select = f"SELECT * FROM {_STAGING} AS staged"
        statements = []
        if last_only:  # The highest ctid belongs to the row that was inserted last.
            select = f"SELECT DISTINCT ON ({unique}) * FROM {_STAGING} ORDER BY {unique}, ctid DESC"
        if update_first:
            if others := [column for column in columns if column not in keys]:
                statements.append(self._staged_update(table, others, keys))
            select += f" WHERE NOT EXISTS (SELECT FROM {name} AS target WHERE {self._same(keys)})"
        statements.append(f"{self._into(table, columns)} {select} {self._conflict(table, columns, keys)}")
        self._stage(table, columns, rows, statements)

    def update(self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], rows: Rows) -> None:
        """Update existing rows. A large batch with distinct keys goes through a temporary table if possible."""
        name = self.quote(table.name)
        others = [column for column in columns if column not in keys]
        if not others:
            return
        if len(rows) >= _STAGE_ROWS and table.traits.can_stage and table.traits.is_independent(keys):
            identities = _identities(table, columns, keys, rows)
            if len(set(identities)) == len(rows):
                self._stage(table, columns, rows, [self._staged_update(table, others, keys)])
                return
        quoted = {column: self.quote(column) for column in columns}
        statements = []
        for row in rows:
            pairs = {column: f"{quoted[column]} = {literal(value)}" for column, value in zip(columns, row, strict=True)}
            same = " AND ".join(pairs.pop(key) for key in keys)
            statements.append(f"UPDATE {name} SET {', '.join(pairs.values())} WHERE {same}")
        self._queue(table, statements)

    def fill(self, table: SqlTable, column: str, value: Any) -> None:
        self._queue(table, [f"UPDATE {self.quote(table.name)} SET {self.quote(column)} = {literal(value)}"])

    def lookup(
        self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], key: Sequence[Any]
    ) -> Sequence[Any] | None:
        return next(iter(self.lookup_all(table, columns, keys, [key])), None)

    def lookup_all(self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], rows: Rows) -> Rows:
        """Return these columns of the stored rows, in any order, for the keys in `rows`."""
        selected = [self.quote(name) + ("" if table.kinds[name] is ColumnKind.BYTES else "::text") for name in columns]
        select = f"SELECT {', '.join(selected)} FROM {self.quote(table.name)} WHERE ({', '.join(self._names(keys))}) IN"
        stored: list[Sequence[Any]] = []
        for start in range(0, len(rows), _KEYS_PER_QUERY):
            listed = [f"({', '.join(map(literal, key))})" for key in rows[start : start + _KEYS_PER_QUERY]]
            stored += self.driver.execute(f"{select} ({', '.join(listed)}) LIMIT {len(listed)}").fetchall()
        return stored

    def delete(self, table: SqlTable, keys: Sequence[str], rows: Rows) -> None:
        name = self.quote(table.name)
        traits = table.traits
        if len(rows) >= _STAGE_ROWS and traits.can_stage and not traits.row_by_row and not traits.is_ordered:
            delete = f"DELETE FROM {name} AS target USING {_STAGING} AS staged WHERE {self._same(keys)}"
            self._stage(table, keys, rows, [delete])
            return
        names = self._names(keys)
        conditions = ([f"{key} = {literal(value)}" for key, value in zip(names, row, strict=True)] for row in rows)
        self._queue(table, [f"DELETE FROM {name} WHERE {' AND '.join(same)}" for same in conditions])

    def delete_one(self, table: SqlTable, columns: Sequence[str], row: Sequence[Any]) -> bool:
        """Delete one row that has exactly these values. Return whether there was such a row."""
        assert isinstance(table, _PostgreSQLTable)
        name = self.quote(table.name)
        same = []
        for column, value in zip(columns, row, strict=True):
            # Compare types such as json and point as text, because they have no equality operator.
            cast = "::text" * (table.kinds[column] in (ColumnKind.JSON, ColumnKind.OTHER))
            equals = f"{cast} = {literal(value)}::{table.types[column].declared}{cast}"
            condition = self.quote(column) + (" IS NULL" if value is None else equals)
            if value is not None and isinstance(table.columns[column], INTERVAL):
                stored, wanted = map(_SECONDS.format, (self.quote(column), f"{literal(value)}::interval"))
                condition = f"({condition} OR {stored} = {wanted})"
            same.append(condition)
        first = f"SELECT tableoid, ctid FROM {name} WHERE {' AND '.join(same)} LIMIT 1"
        return bool(self.driver.execute(f"DELETE FROM {name} WHERE (tableoid, ctid) = ({first})").rowcount)

    def _names(self, columns: Sequence[str]) -> list[str]:
        return [self.quote(column) for column in columns]

    def _same(self, keys: Sequence[str]) -> str:
        """Return the SQL condition that joins the target table and the temporary table on these keys."""
        return " AND ".join(f"target.{name} = staged.{name}" for name in self._names(keys))

    def _staged_update(self, table: SqlTable, columns: Sequence[str], keys: Sequence[str]) -> str:
        """Return the statement that sets these columns from the rows of the temporary table with the same keys."""
        target = self.quote(table.name)
        assigned = ", ".join(f"{name} = staged.{name}" for name in self._names(columns))
        return f"UPDATE {target} AS target SET {assigned} FROM {_STAGING} AS staged WHERE {self._same(keys)}"

    def _into(self, table: SqlTable, columns: Sequence[str]) -> str:
        names = ", ".join(self._names(columns))
        # Allow explicit values for identity columns, as COPY does.
        return f"INSERT INTO {self.quote(table.name)} ({names}) OVERRIDING SYSTEM VALUE"

    def _conflict(self, table: SqlTable, columns: Sequence[str], keys: Sequence[str]) -> str:
        """Return the ON CONFLICT clause for an upsert, or an empty string if the table allows none."""
        if not _can_conflict(table, keys):
            return ""
        others = self._names([column for column in columns if column not in keys])
        action = "UPDATE SET " + ", ".join(f"{name} = excluded.{name}" for name in others) if others else "NOTHING"
        return f"ON CONFLICT ({', '.join(self._names(keys))}) DO {action}"

    def _queue(self, table: SqlTable, statements: Sequence[str]) -> None:
        """Queue statements for a table, which `finish` later sends together."""
        if self._copying is not None:
            self.finish()
        # Check deferred constraints after each record, so that the result does not depend on the batch size.
        if table.traits.defers:
            statements = [f"{statement};{_CHECK_DEFERRED}" for statement in statements]
        self._statements += statements
        self._written[table.name] = table

    def _stage(self, table: SqlTable, columns: Sequence[str], rows: Rows, statements: Sequence[str]) -> None:
        """Copy the rows into a temporary table, and queue the statements that read from that table."""
        names = ", ".join(self._names(columns))
        self.execute(f"CREATE TEMPORARY TABLE {_STAGING} AS SELECT {names} FROM {self.quote(table.name)} WITH NO DATA")
        self._copy(_STAGING, table, columns, rows)
        self._queue(table, [*statements, f"DROP TABLE {_STAGING}"])

    def _copy(self, target: str, table: SqlTable, columns: Sequence[str], rows: Rows) -> None:
        """Send rows to `target` with COPY, which stays open for more rows until `finish` is called."""
        statement = f"COPY {target} ({', '.join(self._names(columns))}) FROM STDIN"
        types = [_binary(table.columns[column], table.kinds[column]) for column in columns]
        times = [index for index, column in enumerate(columns) if table.kinds[column] in _TEMPORAL]
        # Use COPY's binary format if it supports all the values. Otherwise use the text format, which works for every
        # type and for times such as infinity.
        is_binary = None not in types and not any(str in map(type, map(itemgetter(index), rows)) for index in times)
        if is_binary:
            for index, column in enumerate(columns):
                if isinstance(table.columns[column], JSONB):
                    rows = [(*row[:index], _jsonb(row[index]), *row[index + 1 :]) for row in rows]
            statement += " (FORMAT BINARY)"
        pending = self._copying
        if pending is None or pending.statement != statement or self._written.get(table.name) is not table:
            with ExitStack() as contexts:
                cursor = contexts.enter_context(self.driver.cursor())
                copy = contexts.enter_context(cursor.copy(statement))
                write = contexts.enter_context(binary_writer(copy, types)) if is_binary else partial(write_each, copy)
                pending = _PendingCopy(statement, write, contexts.pop_all())
            self._copying = pending
            self._written = {table.name: table}
        pending.write_rows(rows)


def _can_conflict(table: SqlTable, keys: Sequence[str]) -> bool:
    """Return whether an INSERT can use ON CONFLICT. It cannot for a view or a deferrable key."""
    return not table.traits.is_view and frozenset(keys) not in table.traits.deferrable


def _identities(table: SqlTable, columns: Sequence[str], keys: Sequence[str], rows: Rows) -> Sequence[Hashable]:
    """Return a value for each row's key, which is equal for keys that select the same stored row."""
    return table.identities(keys, [list(map(itemgetter(columns.index(key)), rows)) for key in keys])


def _can_be_replaced(table: SqlTable, columns: Sequence[str], rows: Rows) -> bool:
    """Return whether it is safe to write only the last row of each key.

    It is safe if no constraint of the table could reject one of the skipped rows.
    """
    not_null = (index for index, column in enumerate(columns) if column in table.traits.not_null)
    return not table.traits.has_checks and not any(None in map(itemgetter(index), rows) for index in not_null)


def _converted(type_: TypeEngine[Any], kind: ColumnKind, values: Sequence[Any]) -> Sequence[Any]:
    """Convert values for a column, and check the range of integers and the zone of times."""
    values = convert(kind, values)
    if kind is ColumnKind.INTEGER:
        bound = 2 ** (8 * _integer_bytes(type_) - 1)
        numbers = list(filter(None, values))
        if numbers and not -bound <= min(numbers) <= max(numbers) < bound:
            raise ValueError(f"the number is out of range for {type_}")
    if kind is ColumnKind.TIME:
        has_zone = getattr(type_, "timezone", False)
        for value in values:
            if not has_zone and isinstance(value, time) and value.utcoffset():
                raise ValueError(f"a time column would drop the zone of {value}: use timetz")
        if has_zone:  # Treat a time without a zone as UTC. PostgreSQL would assume the connection's zone.
            return [at.replace(tzinfo=UTC) if isinstance(at, time) and not at.tzinfo else at for at in values]
    return values


def _array(item: TypeEngine[Any], base: BaseType, values: list[Any]) -> list[Any]:
    """Convert and check the items of an array, including nested arrays, like the values of a column."""
    kind = kind_of(item)
    if any(isinstance(value, list) for value in values):
        return [_array(item, base, value) if isinstance(value, list) else value for value in values]
    if kind in (ColumnKind.JSON, ColumnKind.OTHER):
        return values
    converted = list(_converted(item, kind, values))
    require_unchanged(base, converted)
    return converted


def _integer_bytes(type_: TypeEngine[Any]) -> int:
    if isinstance(type_, sa.BigInteger):
        return 8
    return 2 if isinstance(type_, sa.SmallInteger) else 4


def _jsonb(text: str | None) -> bytes | None:
    """Encode JSON text in the binary format of jsonb: a version byte, followed by the text."""
    return None if text is None else b"\x01" + text.encode()


def _binary(column: TypeEngine[Any], kind: ColumnKind) -> str | None:
    """Return the type name to use for a column in a binary COPY, or None if the column needs text."""
    if kind is ColumnKind.INTEGER:
        return f"int{_integer_bytes(column)}"
    if kind is ColumnKind.FLOAT:
        return "float4" if isinstance(column, sa.REAL) else "float8"
    if kind is ColumnKind.JSON:
        return "bytea" if isinstance(column, JSONB) else "text"
    if kind is ColumnKind.TIME:
        return None if getattr(column, "timezone", False) else "time"
    return _BINARY.get(kind)


_BINARY = {
    ColumnKind.BOOLEAN: "bool",
    ColumnKind.DECIMAL: "numeric",
    ColumnKind.TEXT: "text",
    ColumnKind.BYTES: "bytea",
    ColumnKind.DATE: "date",
    ColumnKind.LOCAL_TIMESTAMP: "timestamp",
    ColumnKind.TIMESTAMP: "timestamptz",
}
