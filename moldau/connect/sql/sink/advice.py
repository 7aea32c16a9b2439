"""Classifies the errors of database drivers, and tells the user how to fix each kind."""

from __future__ import annotations

import re
from collections.abc import Collection
from enum import Enum, auto

from moldau.connect.sql.database import Database, TableName


class Violation(Enum):
    FOREIGN_KEY = auto()
    UNIQUE = auto()
    NOT_NULL = auto()
    CHECK = auto()
    TYPE = auto()
    GENERATED = auto()
    NO_UNIQUE_INDEX = auto()
    PRIVILEGE = auto()


# The error codes of each kind: SQLSTATEs for PostgreSQL, numbers for MySQL, and names for SQLite.
_CODES: dict[Violation, tuple[object, ...]] = {
    Violation.FOREIGN_KEY: ("23503", "23001", 1216, 1217, 1451, 1452, "SQLITE_CONSTRAINT_FOREIGNKEY"),
    Violation.UNIQUE: ("23505", "23P01", 1062, 1586, "SQLITE_CONSTRAINT_UNIQUE", "SQLITE_CONSTRAINT_PRIMARYKEY"),
    Violation.NOT_NULL: ("23502", 1048, 1364, "SQLITE_CONSTRAINT_NOTNULL"),
    Violation.CHECK: ("23514", 1526, 3819, 4025, "SQLITE_CONSTRAINT_CHECK"),
    Violation.TYPE: ("22001", "22003", "22007", "22008", "22P02", "42804", 1264, 1265, 1292, 1366, 1406),
    Violation.GENERATED: ("428C9", 1906, 3105),
    Violation.NO_UNIQUE_INDEX: ("42P10",),
    Violation.PRIVILEGE: ("42501", 1044, 1142, 1143, "SQLITE_READONLY"),
}
_ADVICE = {
    Violation.FOREIGN_KEY: "write the referenced rows first, or drop the foreign key",
    Violation.UNIQUE: "use insert.mode=upsert if the key repeats, or drop the constraint",
    Violation.NOT_NULL: "give the column a default, or drop its NOT NULL",
    Violation.CHECK: "change the constraint, or add a table partition for this row",
    Violation.TYPE: "give the column a type that can hold this value",
    Violation.GENERATED: "leave the field out, or make the generated column writable",
    Violation.NO_UNIQUE_INDEX: "add a primary key or a unique index of the key's columns",
    Violation.PRIVILEGE: "grant the sink's user the privilege, or alter the table as its owner",
    None: "remove the cause in the database, and restart the task",
}
_MYSQL_CONSTRAINT = re.compile(r"`([^`]+)`, CONSTRAINT `([^`]+)` FOREIGN KEY|for key '(?:.*\.)?([^']+)'$")
_LOCK_TIMEOUTS = ("55P03", 1205)
_SERVER_LIMITS = ("54000", "54011", "22003", "22P05", 1117, 1118, 1166, 1264, 1300, 1366, 3140, 3157)
_MYSQL_DISCONNECTS = (1053, 1317, 1927, *range(2000, 2100), 4031)


def _driver_error(error: BaseException) -> BaseException:
    """Return the driver's original error if a dialect has wrapped it in a ValueError."""
    return error.__cause__ if isinstance(error, ValueError) and error.__cause__ else error


def _code(error: BaseException) -> object:
    """Return MySQL's error number, PostgreSQL's SQLSTATE or SQLite's error name, or else None."""
    error = _driver_error(error)
    if error.args and type(error.args[0]) is int:
        return error.args[0]
    return getattr(error, "sqlstate", None) or getattr(error, "sqlite_errorname", None)


def violation(error: BaseException) -> Violation | None:
    code = _code(error)
    return next((kind for kind, codes in _CODES.items() if code in codes), None)


def is_about_statement(error: BaseException) -> bool:
    """Return whether the server has rejected a statement, as opposed to a lost connection or an interrupt."""
    code = _code(error)
    return bool(code) and code not in _MYSQL_DISCONNECTS and not str(code).startswith(("08", "57", "SQLITE_INTERRUPT"))


def is_lock_timeout(error: BaseException) -> bool:
    return _code(error) in _LOCK_TIMEOUTS


def exceeds_server(error: BaseException) -> bool:
    """Return whether a row was rejected for a limit of the server, such as row size or nesting depth."""
    return _code(error) in _SERVER_LIMITS


def first_line(error: BaseException) -> str:
    return str(error).partition("\n")[0]


def general_advice(error: BaseException) -> str:
    return _ADVICE[violation(error)]


def named_column(error: BaseException, columns: Collection[str]) -> str | None:
    """Return the column that appears first in the error's message, or None."""
    line = first_line(error)
    matches = ((re.search(rf"""["'.]{re.escape(column)}(["'`]|$)""", line), column) for column in columns)
    return min(((match.start(), column) for match, column in matches if match), default=(0, None))[1]


def _without_uniqueness(database: Database, name: TableName, index: str) -> str:
    """Return the MySQL statement that replaces a unique index with a plain index.

    The index is not just dropped, because a foreign key may need it.
    """
    table = database.quote(name)
    quoted = database.quote(index)
    [(_, created, *_)] = database.query(f"SHOW CREATE TABLE {table}")
    definition = re.search(rf"UNIQUE KEY {re.escape(quoted)} (\(.*\))", created)
    return f"ALTER TABLE {table} DROP INDEX {quoted}" + (f", ADD INDEX {definition[1]}" if definition else "")


def drop_statement(database: Database, name: TableName, error: BaseException) -> str | None:
    """Return the statement that drops the violated foreign key or unique index.

    Return None if the error is about the primary key, or if the constraint cannot be found.
    """
    error = _driver_error(error)
    quote = database.quote
    diagnostics = getattr(error, "diag", None)
    if diagnostics is not None and diagnostics.constraint_name:
        schema = diagnostics.schema_name
        constraint = diagnostics.constraint_name
        table = quote(TableName(schema, diagnostics.table_name))
        kinds = "SELECT contype::text FROM pg_constraint WHERE conrelid = to_regclass(%s) AND conname = %s"
        kind = database.driver.execute(kinds, (table, constraint)).fetchone()
        if kind is None:
            return f"DROP INDEX {quote(TableName(schema, constraint))} CASCADE"
        # A unique constraint needs CASCADE, because foreign keys may depend on it.
        cascade = " CASCADE" * (kind[0] == "u")
        return None if kind[0] == "p" else f"ALTER TABLE {table} DROP CONSTRAINT {quote(constraint)}{cascade}"
    if database.family == "mysql" and (names := _MYSQL_CONSTRAINT.search(str(error.args[-1]))):
        if names[1]:
            return f"ALTER TABLE {quote(TableName(name.schema, names[1]))} DROP FOREIGN KEY {quote(names[2])}"
        return None if names[3] == "PRIMARY" else _without_uniqueness(database, name, names[3])
    # SQLite's error usually names only the columns, so search for the index. Only indexes from CREATE INDEX can be
    # dropped.
    if database.family == "sqlite":
        indexes = """SELECT name FROM pragma_index_list(?) WHERE "unique" AND origin = 'c'"""
        for (index,) in database.driver.execute(indexes, (name.table,)).fetchall():
            columns = database.driver.execute("SELECT name FROM pragma_index_info(?)", (index,))
            if str(error).endswith((": " + ", ".join(f"{name.table}.{column}" for (column,) in columns), f"'{index}'")):
                return f"DROP INDEX {quote(index)}"
    return None
