"""Writes rows to MySQL and MariaDB, with many rows in each statement, up to `max_allowed_packet`.

ON DUPLICATE KEY UPDATE reacts to any unique index, so it could overwrite the row of another key. It is used only if the
table has exactly one unique index, on the sink's key columns. Other tables are upserted row by row.

A table whose engine has no transactions is rejected, because its rows cannot be committed together with the offsets.
DDL cannot be rolled back, so tables and columns are created before the batch's transaction.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property
from typing import Any, NamedTuple

import pymysql
import sqlalchemy as sa
from pymysql.constants import ER
from sqlalchemy.dialects import mysql
from sqlalchemy.types import TypeEngine

from moldau.connect.sql.database import Database, Rows, SqlTable, TableChanged, TableName, TableTraits
from moldau.connect.sql.mysql.exact_json import ExactJson
from moldau.connect.sql.mysql.literals import fitted, literal

_STATEMENT_BYTES = 1 << 20  # larger statements are no faster
_PACKET_MARGIN = 16
_KEYS_PER_QUERY = 250  # chosen so that a query fits the smallest default max_allowed_packet, even with the longest keys
# Used to size the text columns of a key. InnoDB limits a key to `_KEY_BYTES`. Of these, `_FIXED_KEY_BYTES` are reserved
# for each numeric or time column.
_KEY_BYTES = 3072
_FIXED_KEY_BYTES = 32
# The server ends a transaction that is idle for this long. A frozen task thus loses its locks before its successor
# gives up waiting for them.
_FROZEN_S = 30
_COUNTER = re.compile(r" AUTO_INCREMENT=[0-9]+")
_EXACT_COLLATION = re.compile(r"binary|.*_(nopad|0900)_bin")
_TEXT = re.compile(r"(var)?char|(tiny|medium|long)?text")
_COMPARABLE = re.compile(r"(tiny|small|medium|big)?int|decimal|date|timestamp|varbinary")
# Errors worth a retry: a deadlock, a row or table that is newer than the snapshot, or a concurrent ALTER TABLE.
_CONFLICTS = (ER.LOCK_DEADLOCK, 1020, 1412, ER.DUP_FIELDNAME, 1684)
_CHANGED_VALUE = (1264, 1265, 1292, 1366)  # warnings that the server has changed a value
# These errors are caused by a bad record. They are listed by number, because the driver raises OperationalError for
# most of them, as it does for a lost connection.
_BAD_RECORD = frozenset(
    {
        *_CHANGED_VALUE,
        1059,
        1166,
        1300,  # an invalid column name
        1117,
        1118,  # too many columns, too large a row
        1267,
        1270,
        1271,
        3854,
        3988,  # characters that the column's character set lacks
        1364,
        1367,
        1416,
        1423,
        1690,
        3140,
        3157,  # a missing or invalid value
        1369,
        1526,
        1644,
        3819,
        4025,  # rejected by a view, by partitioning, by a trigger or by a CHECK
        1906,
        3105,  # a value for a generated column
    }
)
_TABLE = """
SELECT table_type, engine, (SELECT transactions FROM information_schema.engines WHERE engine = t.engine)
FROM information_schema.tables AS t WHERE table_schema = COALESCE(%s, DATABASE()) AND table_name = %s
"""
_TRIGGERS = """
SELECT 1 FROM information_schema.triggers
WHERE event_object_schema = COALESCE(%s, DATABASE()) AND event_object_table = %s
"""
_REFERENCES = """
SELECT table_name, delete_rule, IF(unique_constraint_name = 'PRIMARY', 'RESTRICT', update_rule)
FROM information_schema.referential_constraints
WHERE unique_constraint_schema = COALESCE(%s, DATABASE()) AND referenced_table_name = %s
"""


class _Description(NamedTuple):
    declared: Mapping[str, str]  # each column's type
    definition: str | None  # from SHOW CREATE TABLE; None for a view
    # The text columns that may treat different spellings as equal, because their collation is not binary. Maps each
    # column to its character set.
    charsets: Mapping[str, str]


class MySQLWrites(Database):
    """The part of the MySQL dialect that creates tables and writes rows for the sink."""

    family = "mysql"
    is_mariadb: bool
    _writes: bool

    @cached_property
    def _described(self) -> dict[TableName, _Description]:
        return {}

    @cached_property
    def _written(self) -> dict[TableName, str | None]:
        """The tables written in this transaction. Each maps to the table definition used for the writes."""
        return {}

    @cached_property
    def _packet_bytes(self) -> int:
        return int(self.query("SELECT @@max_allowed_packet")[0][0]) - _PACKET_MARGIN

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Run a transaction. Before the commit, raise TableChanged if a written table was altered."""
        if not self._writes:
            with super().transaction():
                yield
            return
        self._written.clear()
        # Limit the idle time, so that a frozen task cannot keep its locks for hours.
        self.execute(f"SET wait_timeout = {_FROZEN_S}")
        driver = self.driver
        try:
            with super().transaction():
                yield
                # No table can change after this check, because the transaction's locks now block any ALTER TABLE.
                for name, definition in self._written.items():
                    # If the table was switched to an engine without rollback, its rows are already stored. Do not raise
                    # in that case, so that the offsets are committed too. The next batch rejects the table.
                    if self._is_altered(name, definition) and self.query(_TABLE, tuple(name))[0][2] == "YES":
                        raise TableChanged(f"the table {name} was altered meanwhile")
        # A rollback on a closed connection raises this error with an empty message.
        except sa.exc.InterfaceError as error:
            raise ConnectionError("the connection to MySQL was lost during a transaction") from error
        finally:
            with suppress(pymysql.Error):
                driver.cursor().execute("SET wait_timeout = DEFAULT")

    def limit_lock_waits(self, timeout_ms: int) -> None:
        # This setting covers table locks. InnoDB has its own timeout for row locks.
        self.execute(f"SET lock_wait_timeout = {max(1, timeout_ms // 1000)}")

    def is_transient(self, error: BaseException) -> bool:
        return isinstance(error, pymysql.OperationalError) and error.args[0] in _CONFLICTS

    def traits(self, name: TableName) -> TableTraits:
        """Read the table's constraints, triggers and engine, which decide how batches may be written.

        Also store the table's column types and definition for later statements.
        """
        quoted = self.quote(name)
        rows = self.query(_TABLE, tuple(name))
        table_type, engine, has_transactions = rows[0] if rows else ("VIEW", None, None)
        # Read the definition before the columns, so that a concurrent change is detected later.
        definition = None if table_type == "VIEW" else self._definition(name)
        declared = {}
        not_null = set()
        required = set()
        numbered = set()
        comparable = set()
        charsets = {}
        for column, type_, collation, nullable, _, default, extra, *_ in self.query(f"SHOW FULL COLUMNS FROM {quoted}"):
            declared[column] = text = type_ if isinstance(type_, str) else type_.decode()
            if "auto_increment" in extra:
                numbered.add(column)
            elif nullable == "NO":
                not_null.add(column)
                if default is None and "GENERATED" not in extra:
                    required.add(column)
            if _COMPARABLE.match(text) or (text.startswith("varchar") and _EXACT_COLLATION.fullmatch(collation)):
                comparable.add(column)
            if collation and not collation.endswith(("_bin", "binary")) and _TEXT.match(text):
                charsets[column] = collation.partition("_")[0]
        self._described[name] = _Description(declared, definition, charsets)
        if definition is None:
            return TableTraits(is_view=True, not_null=frozenset(not_null))
        rules = self.query(_REFERENCES, tuple(name))
        references = [table for table, *_ in rules]
        actions = (pair for _, *rule in rules for pair in zip(("delete", "update"), rule, strict=True))
        has_triggers = bool(self.query(_TRIGGERS, tuple(name)))
        unwritable = (
            f"the table {name} has the engine {engine}. That engine cannot roll back, so records could be written "
            f"twice: run ALTER TABLE {quoted} ENGINE=InnoDB"
        )
        return TableTraits(
            row_by_row=name.table in references or has_triggers,
            depends_on_order=bool(references) or " FOREIGN KEY (" in definition,
            cascades=frozenset(change for change, action in actions if action not in ("RESTRICT", "NO ACTION")),
            has_triggers=has_triggers,
            is_ordered=bool(references),
            has_checks=bool(re.search(r"CHECK \(|GENERATED ALWAYS|PARTITION BY", definition)),
            unique=self._unique(quoted),
            not_null=frozenset(not_null),
            required=frozenset(required),
            numbered=frozenset(numbered),
            comparable=frozenset(comparable),
            unwritable=None if has_transactions == "YES" else unwritable,
        )

    def _unique(self, quoted: str) -> frozenset[frozenset[str]]:
        """Return the columns of each unique index. An index on a prefix or an expression gives an empty set."""
        indexes: dict[str, list[str | None]] = {}
        for _, repeats, index, _, column, _, _, prefix, *_ in self.query(f"SHOW INDEX FROM {quoted}"):
            if not int(repeats):
                indexes.setdefault(index, []).append(None if prefix else column)
        return frozenset(frozenset(() if None in columns else filter(None, columns)) for columns in indexes.values())

    def _definition(self, name: TableName) -> str:
        """Return the table's CREATE TABLE statement, without its AUTO_INCREMENT counter."""
        return _COUNTER.sub("", self.query(f"SHOW CREATE TABLE {self.quote(name)}")[0][1])

    def _is_altered(self, name: TableName, definition: str | None) -> bool:
        return definition is not None and self._definition(name) != definition

    def _rules(self, name: TableName) -> str:
        """Return one searchable text with the table's checks and foreign key columns."""
        # Parse the definition directly, because SQLAlchemy misses MariaDB's column-level checks.
        return " ".join(re.findall(r"CHECK \(.*|FOREIGN KEY \([^)]*", self._definition(name)))

    def own_type(self, column: TypeEngine[Any]) -> TypeEngine[Any]:
        """Return the MySQL type for a new column of the given generic type."""
        if isinstance(column, sa.DateTime):
            return mysql.DATETIME(fsp=6)  # not TIMESTAMP, whose range ends in 2038
        if isinstance(column, sa.Time):
            return mysql.TIME(fsp=6)
        if type(column) is sa.Numeric:
            return mysql.DECIMAL(65, 30 if column.scale is None else min(column.scale, 30))
        if isinstance(column, sa.Text):
            return mysql.LONGTEXT(charset="utf8mb4")
        return mysql.LONGBLOB() if isinstance(column, sa.LargeBinary) else column

    def create(self, name: TableName, columns: Mapping[str, TypeEngine[Any]], keys: Sequence[str]) -> None:
        """Create an InnoDB table. Its text and binary key columns share the maximum key length."""
        types = {column: self._type_text(type_) for column, type_ in columns.items()}
        long = [key for key in keys if isinstance(columns[key], sa.String | sa.LargeBinary | sa.JSON)]
        # Use a binary collation, because the default collations treat "a", "A" and "a " as the same key.
        collation = "utf8mb4_nopad_bin" if self.is_mariadb else "utf8mb4_0900_bin"
        for key in long:
            room = (_KEY_BYTES - _FIXED_KEY_BYTES * (len(keys) - len(long))) // len(long)
            text = f"VARCHAR({room // 4}) CHARACTER SET utf8mb4 COLLATE {collation}"
            types[key] = f"VARBINARY({room})" if isinstance(columns[key], sa.LargeBinary) else text
        parts = [f"{self.quote(column)} {type_}" for column, type_ in types.items()]
        if keys:
            parts.append(f"PRIMARY KEY ({self._names(keys)})")
        self._run(
            f"CREATE TABLE IF NOT EXISTS {self.quote(name)} ({', '.join(parts)}) ENGINE=InnoDB ROW_FORMAT=DYNAMIC"
        )

    def add_columns(self, name: TableName, columns: Mapping[str, TypeEngine[Any]]) -> None:
        added = [f"ADD COLUMN {self.quote(column)} {self._type_text(type_)}" for column, type_ in columns.items()]
        self._run(f"ALTER TABLE {self.quote(name)} {', '.join(added)}")

    def _type_text(self, column: TypeEngine[Any]) -> str:
        return self.own_type(column).compile(dialect=self._engine.dialect)

    def fitted(self, table: SqlTable, column: str, values: Sequence[Any]) -> Sequence[Any]:
        """Convert values for a MySQL column. Raise ValueError if the column would not store a value exactly."""
        # Check here, because MySQL would silently replace NULL in a TIMESTAMP column with the current time.
        if column in table.traits.not_null and None in values:
            raise ValueError(f"the column {column} cannot be null")
        return fitted(self._described[table.name].declared[column], table.columns[column], values)

    def insert_defaults(self, table: SqlTable, count: int) -> None:
        self.insert(table, (), [()] * count)

    def insert(self, table: SqlTable, columns: Sequence[str], rows: Rows) -> None:
        self._run_many(table, self._into(table, columns), map(_tuple, rows), ",")

    def upsert(self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], rows: Rows) -> None:
        traits = table.traits
        absent = table.columns.keys() - set(columns)
        # INSERT checks constraints before it detects a duplicate key. It could therefore reject a row that omits some
        # columns, even if that row already exists. Such rows need an UPDATE.
        is_partial = absent & traits.required or (absent and (traits.has_checks or traits.row_by_row))
        if traits.unique == {frozenset(keys)} and not is_partial:
            changes = ", ".join(f"{name} = VALUES({name})" for name in map(self.quote, columns))
            end = f" ON DUPLICATE KEY UPDATE {changes}"
            self._run_many(table, self._into(table, columns), map(_tuple, rows), ",", end)
            return
        for row in rows:
            if not self._update(table, columns, keys, row):
                self.insert(table, columns, [row])

    def update(self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], rows: Rows) -> None:
        for row in rows:
            self._update(table, columns, keys, row)

    def _update(self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], row: Sequence[Any]) -> int:
        """Update the row with this key, and return the number of rows that matched."""
        pairs = dict(zip(columns, self._pairs(columns, row), strict=True))
        same = " AND ".join(pairs[key] for key in keys)
        # The collation may match a key with a different spelling, such as "a" for "A". Such key columns are updated
        # too.
        settled = table.traits.comparable | table.generated
        changes = [pair for column, pair in pairs.items() if column not in keys or column not in settled]
        assigned = ", ".join(changes or pairs.values())
        return self._run(f"UPDATE {self.quote(table.name)} SET {assigned} WHERE {same}", table)

    def delete(self, table: SqlTable, keys: Sequence[str], rows: Rows) -> None:
        if len(keys) == 1 and not (table.traits.row_by_row or table.traits.is_ordered):
            start = f"DELETE FROM {self.quote(table.name)} WHERE {self.quote(keys[0])} IN ("
            self._run_many(table, start, (literal(key) for (key,) in rows), ",", ")")
        else:  # Avoid (a, b) IN (...), for which some server versions scan the whole table.
            self._delete_where(table, (" AND ".join(self._pairs(keys, row)) for row in rows))

    def delete_one(self, table: SqlTable, columns: Sequence[str], row: Sequence[Any]) -> bool:
        """Delete one row that has exactly these values. Return whether there was such a row."""
        same = []
        for column, name, given in zip(columns, map(self.quote, columns), row, strict=True):
            type_ = table.columns[column]
            value = literal(given)
            if isinstance(given, ExactJson):  # an earlier release has stored the rounded numbers
                same.append(f"({name} <=> {value} OR {name} <=> CAST({literal(str(given))} AS JSON))")
            elif isinstance(type_, sa.JSON):
                same.append(f"{name} <=> CAST({value} AS JSON)")
            elif isinstance(type_, sa.REAL):
                same.append(f"{name} <=> CAST({value} AS FLOAT)")
            else:
                same.append(f"{name} <=> {value}")
            # Also compare the bytes, because the column's collation may ignore case.
            if _TEXT.match(self._described[table.name].declared[column]):
                same.append(f"CAST(CONVERT({name} USING utf8mb4) AS BINARY) <=> {value}")
        return bool(self._run(f"DELETE FROM {self.quote(table.name)} WHERE {' AND '.join(same)} LIMIT 1", table))

    def is_json(self, table: SqlTable, column: str) -> bool:
        # MariaDB's JSON is LONGTEXT with this check.
        definition = self._described[table.name].definition or ""
        quoted = column.replace("`", "``")
        return super().is_json(table, column) or f"CHECK (json_valid(`{quoted}`))" in definition

    def loose_columns(self, table: SqlTable) -> Collection[str]:
        return self._described[table.name].charsets

    def lookup_all(self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], rows: Rows) -> Rows:
        """Return these columns of the stored rows, in any order, for the keys in `rows`."""
        stored: list[Sequence[Any]] = []
        for start in range(0, len(rows), _KEYS_PER_QUERY):
            part = rows[start : start + _KEYS_PER_QUERY]
            if len(keys) == 1:
                condition = f"{self.quote(keys[0])} IN ({','.join(literal(key) for (key,) in part)})"
            else:
                condition = " OR ".join(" AND ".join(self._pairs(keys, row)) for row in part)
            try:
                stored += self.query(f"SELECT {self._names(columns)} FROM {self.quote(table.name)} WHERE {condition}")
            except pymysql.DatabaseError as error:
                if error.args[0] in _BAD_RECORD:
                    raise ValueError(error.args[1]) from error
                raise
        return stored

    def delete_exactly(self, table: SqlTable, keys: Sequence[str], rows: Rows) -> None:
        """Delete the rows whose keys have exactly this spelling, even if the collation ignores case."""
        charsets = self._described[table.name].charsets
        if charsets.keys().isdisjoint(keys):
            self.delete(table, keys, rows)
            return

        def condition(row: Sequence[Any]) -> str:
            # Each key is compared twice: normally, to use the index, and with a _bin collation, to check the spelling.
            # That collation ignores trailing spaces, which is needed because CHAR columns strip them.
            spelled = (
                f"{self.quote(key)} = CONVERT({literal(value)} USING {charsets[key]}) COLLATE {charsets[key]}_bin"
                for key, value in zip(keys, row, strict=True)
                if key in charsets
            )
            return " AND ".join([*self._pairs(keys, row), *spelled])

        self._delete_where(table, map(condition, rows))

    def _delete_where(self, table: SqlTable, conditions: Iterable[str]) -> None:
        start = f"DELETE FROM {self.quote(table.name)} WHERE "
        if table.traits.row_by_row or table.traits.is_ordered:
            for condition in conditions:
                self._run(start + condition, table)
        else:
            self._run_many(table, start, conditions, " OR ")

    def fill(self, table: SqlTable, column: str, value: Any) -> None:
        self._run(f"UPDATE {self.quote(table.name)} SET {self.quote(column)} = {literal(value)}", table)

    def lookup(
        self, table: SqlTable, columns: Sequence[str], keys: Sequence[str], key: Sequence[Any]
    ) -> Sequence[Any] | None:
        same = " AND ".join(self._pairs(keys, key))
        select = f"SELECT {self._names(columns)} FROM {self.quote(table.name)} WHERE {same} LIMIT 1 FOR UPDATE"
        return next(iter(self.query(select)), None)

    def _names(self, columns: Sequence[str]) -> str:
        return ", ".join(map(self.quote, columns))

    def _pairs(self, columns: Sequence[str], row: Sequence[Any]) -> list[str]:
        """Return the SQL text `column = value` for each column of a row."""
        return [f"{self.quote(column)} = {literal(value)}" for column, value in zip(columns, row, strict=True)]

    def _into(self, table: SqlTable, columns: Sequence[str]) -> str:
        return f"INSERT INTO {self.quote(table.name)} ({self._names(columns)}) VALUES "

    def _run_many(self, table: SqlTable, start: str, items: Iterable[str], separator: str, end: str = "") -> None:
        """Join the items between `start` and `end`, and run them in as few statements as the limits allow."""
        room = min(self._packet_bytes, _STATEMENT_BYTES) - len((start + end).encode())
        part: list[str] = []
        size = 0
        for item in items:
            length = len(separator) + (len(item) if item.isascii() else len(item.encode()))
            if part and (size + length > room or len(part) >= self.statement_rows):
                self._run(start + separator.join(part) + end, table)
                part = []
                size = 0
            part.append(item)
            size += length
        if part:
            self._run(start + separator.join(part) + end, table)

    def _run(self, statement: str, table: SqlTable | None = None) -> int:
        """Run a statement and return the number of matched rows.

        Raise ValueError if the server rejected a record or altered one of its values. Raise TableChanged if `table` was
        altered.
        """
        # Reject an oversized statement before sending it, because the server would close the connection.
        if (size := len(statement.encode())) > self._packet_bytes:
            raise ValueError(f"the SQL statement has {size} bytes: raise the server's max_allowed_packet")
        if table is not None and table.name not in self._written:
            self._written[table.name] = self._described[table.name].definition
            # Check before the first write, because the table may have been switched to an engine without rollback.
            if self._is_altered(table.name, self._written[table.name]):
                raise TableChanged(f"the table {table.name} was altered meanwhile")
        with self.driver.cursor() as cursor:
            try:
                count: int = cursor.execute(statement)
            except pymysql.DatabaseError as error:
                if error.args[0] in _BAD_RECORD:
                    raise ValueError(error.args[1]) from error
                raise
            has_warnings = cursor.warning_count
        for _, code, message in self.query("SHOW WARNINGS") if has_warnings else ():
            if code in _CHANGED_VALUE:
                raise ValueError(message)
        return count


def _tuple(row: Sequence[Any]) -> str:
    return f"({','.join(map(literal, row))})"
