"""Adds the table's name and a suggested fix to the errors that occur when a batch is written."""

from __future__ import annotations

import re
from collections.abc import Mapping

import sqlalchemy as sa

from moldau.connect.records import Schema
from moldau.connect.sql.database import Database, TableName
from moldau.connect.sql.sink import advice
from moldau.connect.sql.sink.advice import Violation
from moldau.connect.sql.sink.migrations.alterations import script
from moldau.connect.sql.sink.migrations.retyped_columns import RetypedColumns
from moldau.connect.sql.sink.migrations.sqlite_rebuild import TableDefinition
from moldau.connect.sql.sink.options import SinkOptions
from moldau.connect.sql.sink.replica_mode import ReplicaMode
from moldau.connect.sql.sink.tables import TargetTables
from moldau.connect.sql.values import ColumnKind

_LIKE_SOURCE = "give the column a type that can hold all values of the source column, or leave the field out"


class TableFailed(RuntimeError):
    """A statement for a table failed, and no record is at fault. The worker restarts the task."""


class Explanations:
    """Tracks which table is being written, and explains the database's errors for that table."""

    def __init__(self, database: Database, options: SinkOptions, tables: TargetTables, replica: ReplicaMode) -> None:
        self.table: TableName | None = None
        self.schemas: Mapping[str, Schema] = {}  # the field schemas of the last record for `table`
        self._db = database
        self._options = options
        self._tables = tables
        self._replica = replica
        self._retyped = RetypedColumns(database, options)

    def enter(self, name: TableName) -> None:
        """Wait for the previous table's pending statements, and attribute later errors to this table.

        Call this before writing to a table.
        """
        if name != self.table:
            # Finish pending statements first, so that their errors are attributed to the previous table.
            self._db.finish()
            self.table = name
            self.schemas = {}

    def reason(self, error: BaseException) -> str:
        """Return why a record was rejected, with advice. Call this after the rollback to a savepoint."""
        line = advice.first_line(error)
        name = self.table
        if name is None:
            return line
        if self._replica.is_captured and (step := self._step_for_type(name, error)):
            return f"{line} (table {name}): {step}"
        if advice.violation(error) is None:
            is_named = re.search(rf"(?<![\w']){re.escape(str(name))}(?![\w'])", line)
            line = line if is_named else f"{line} (table {name})"
            is_value = self._replica.is_captured and line.startswith(tuple(f"{field}: " for field in self.schemas))
            return f"{line}: {_LIKE_SOURCE}" if is_value and "run: " not in line else line
        step = self._step_for_captured(name, error) if self._replica.is_captured else None
        return f"{line} (table {name}): {step or advice.general_advice(error)}"

    def failure(self, error: Exception) -> Exception:
        """Return the error with which the task fails.

        If the server rejected a statement, the result adds the table and advice. Other errors are returned unchanged.
        """
        cause = error.orig if isinstance(error, sa.exc.DBAPIError) else error
        if self.table is None or not isinstance(cause, self._db.driver_error) or not advice.is_about_statement(cause):
            return error
        line = type(cause).__name__ if self._options.hides_values else advice.first_line(cause)
        return TableFailed(f"{line} (table {self.table}): {advice.general_advice(cause)}")

    def _step_for_type(self, name: TableName, error: BaseException) -> str | None:
        """Return advice if a value in a CDC record was rejected because of its column's type, and otherwise None."""
        line = advice.first_line(error)
        # The sink's own conversion errors begin with the field's name.
        fields = [field for field in self.schemas if line.startswith(f"{field}: ")]
        if not (fields or advice.violation(error) is Violation.TYPE) or (table := self._db.find(name)) is None:
            return None
        if not fields and (column := advice.named_column(error, table.columns)):
            fields = [field for field in self.schemas if table.column(field) == column]
        elif not fields:  # The error names no column. Suspect the fields that are sent as text for the server to parse.
            fields = [field for field in self.schemas if table.kinds.get(table.column(field) or "") is ColumnKind.OTHER]
        return self._retyped.step_for_rejected(table, {field: self.schemas[field] for field in fields})

    def _step_for_captured(self, name: TableName, error: BaseException) -> str | None:
        """Return advice for a constraint that rejected a CDC record, or None if there is no specific advice."""
        kind = advice.violation(error)
        if kind is Violation.NOT_NULL and (table := self._db.find(name)) is not None:
            column = advice.named_column(error, table.traits.not_null - set(self._db.primary_key(name)))
            if column is not None:
                statements = self._tables.alterations.allow_null(table, column)
                return f"if the source has dropped the column or its NOT NULL, run: {script(statements)}"
        if kind is Violation.TYPE and "Incorrect string value" in str(error):
            conversion = f"ALTER TABLE {self._db.quote(name)} CONVERT TO CHARACTER SET utf8mb4 COLLATE utf8mb4_bin"
            return f"give the column the character set of its source, or run: {conversion};"
        if kind is Violation.CHECK and (table := self._db.find(name)) is not None:
            column = advice.named_column(error, table.columns)
            if column is not None and (statements := self._tables.alterations.allow_text(table, column)):
                return f"if the source's column is no longer JSON, run: {script(statements)}"
        if kind not in (Violation.FOREIGN_KEY, Violation.UNIQUE):
            return None
        statement = advice.drop_statement(self._db, name, error)
        if kind is Violation.FOREIGN_KEY:
            step = f"tables arrive in any order, so drop the foreign key: {statement};"
            if self._replica.missing_grant:
                return f"{step} or {self._replica.missing_grant}"
            if self._options.replica_mode == "auto" and self._db.family == "postgresql":
                return f"set moldau.replica.mode=always to turn off both triggers and foreign keys. Otherwise: {step}"
            return step
        statements = [statement] if statement else self._without_sqlite_constraints(name, error)
        if not statements:
            return None
        # Do not advise deleting one of the conflicting rows, because it is unknown which of them is outdated.
        cause = "changes can arrive in a different order than they happened in the source"
        return f"{cause}, so drop the constraint: {script(statements)}"

    def _without_sqlite_constraints(self, name: TableName, error: BaseException) -> list[str]:
        """Return the statements that rebuild a SQLite table without its UNIQUE constraints.

        The list is empty if that would not fix the error.
        """
        if self._db.family != "sqlite" or (table := self._db.find(name)) is None or table.traits.is_view:
            return []
        key = ", ".join(f"{name.table}.{column}" for column in self._db.primary_key(name))
        definition = TableDefinition(self._db, table)
        return definition.rebuild() if not str(error).endswith(f": {key}") and definition.drop_unique() else []
