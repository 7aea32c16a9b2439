"""Names, describes, creates and alters the target tables of a SQL sink."""

from __future__ import annotations

import logging
import re
import sys
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from contextlib import nullcontext
from itertools import islice
from typing import Any

import sqlalchemy as sa
from sqlalchemy.types import TypeEngine

from moldau.client.views.captured_tables import TableDeclaration
from moldau.connect.records import SinkRecord
from moldau.connect.runtime.tasks import ConnectorTaskFailed
from moldau.connect.sql.database import Database, SqlTable, TableName
from moldau.connect.sql.sink.advice import Violation, first_line, is_about_statement, is_lock_timeout, violation
from moldau.connect.sql.sink.migrations.alterations import alterations_for, script
from moldau.connect.sql.sink.options import SinkOptions
from moldau.serialization.changes.snapshot_command import snapshot_command

logger = logging.getLogger("moldau.connect")

_PLACEHOLDER = re.compile(r"\$\{(?:topic|source\.(\w+))\}")
_SEPARATOR = re.compile(r"\.(?![^{]*\})")  # a dot outside of placeholders
_QUOTED = re.compile(r'"(.+)"|`(.+)`')
_UNADDABLE_MAX = 10_000
_SYSTEM_COLUMNS = {"postgresql": ("tableoid", "xmin", "cmin", "xmax", "cmax", "ctid")}
_COLUMNS_MAX = {"postgresql": 1600, "sqlite": 2000, "mysql": 1017}

READ_AGAIN = f"have the source read the table again ({snapshot_command()})"

Types = Mapping[str, TypeEngine[Any]]


class UnusableTable(ConnectorTaskFailed):
    """No record can be written to a table. It is not the records' fault, so errors.tolerance does not apply."""


class NeedsDdl(Exception):
    """Requests that a DDL statement be run outside the batch's transaction.

    Some databases commit the open transaction when they run DDL, which would commit the offsets before their rows. The
    caller therefore rolls back, calls `TargetTables.run`, and tries the batch again.
    """

    def __init__(self, what: Hashable, ddl: Callable[[], None]) -> None:
        """Create an exception that asks the caller to run `ddl` outside the batch's transaction."""
        super().__init__(what)
        self.what = what
        self.ddl = ddl


class NeedsMigration(NeedsDdl):
    """Requests a migration that manages its own transactions. The batch is rolled back and tried again."""

    def __init__(self, migrate: Callable[[], None]) -> None:
        super().__init__("a migration", migrate)


def format_problem(table_format: str) -> str | None:
    """Return what is wrong with a format for table names, or None."""
    if "${" in _PLACEHOLDER.sub("", table_format):
        return "the supported placeholders are ${topic} and ${source.FIELD}, such as ${source.table}"
    return None if table_format.strip() else "it must not be empty"


def read_value(database: Database, select: sa.Select[Any], *, if_denied: object) -> object:
    """Return the query's first value, or `if_denied` if the user lacks the privilege to read the table."""
    # Getting the connection waits for pending statements. Do it outside the `try`, so that their errors propagate.
    connection = database.connection
    try:
        with connection.begin_nested() if database.family == "postgresql" else nullcontext():
            return connection.scalar(select)
    except sa.exc.DBAPIError as error:
        if violation(error.orig or error) is not Violation.PRIVILEGE:
            raise
        return if_denied


class TargetTables:
    def __init__(self, database: Database, options: SinkOptions) -> None:
        self.has_altered = False  # whether the transaction has created or widened a table
        self.new_tables: set[TableName] = set()  # tables that were created but not yet reported
        self.by_source = "${source." in options.table_format
        self.alterations = alterations_for(database)
        self.source_fields = list(filter(None, _PLACEHOLDER.findall(options.table_format)))
        self._db = database
        self._options = options
        self._known: dict[TableName, SqlTable] = {}
        # The result of each DDL request of this batch: its error, or None if it succeeded.
        self._outcomes: dict[Hashable, Exception | None] = {}
        self._unaddable: set[tuple[TableName, str]] = set()  # the optional columns that could not be added
        self._narrow: set[tuple[TableName, str]] = set()  # the columns that could not be widened
        *qualifiers, table = _SEPARATOR.split(options.table_format) if database.has_schemas else [options.table_format]
        self._formats = (".".join(qualifiers), table)

    def name(self, record: SinkRecord) -> TableName:
        """Return the record's target table. Raise ValueError if the record lacks a field that the name needs.

        A dot in the name of a topic or source table stays part of the table's name. It is not read as SCHEMA.TABLE.
        """
        return self.name_for(record.topic, record.value.get("source") if isinstance(record.value, dict) else None)

    def name_parts(self, record: SinkRecord) -> tuple[object, ...]:
        """Return the values that determine a record's target table.

        This is much cheaper than building the table name.
        """
        source = record.value.get("source") if isinstance(record.value, dict) else None
        return (record.topic, *map(source.get, self.source_fields)) if isinstance(source, dict) else ()

    def name_for(self, topic: str, source: object = None) -> TableName:
        """Return the table for a topic and a change event's `source`, by filling in the configured format."""

        def replace(match: re.Match[str]) -> str:
            if match[1] is None:
                return topic.replace(".", self._options.topic_dot)
            if not isinstance(source, dict) or source.get(match[1]) is None:
                raise ValueError(f"the record has no source.{match[1]}, but {self._options.names.table_format} uses it")
            return str(source[match[1]])

        schema, table = (self.identifier(_PLACEHOLDER.sub(replace, pattern)) for pattern in self._formats)
        return TableName(schema or None, table)

    def name_for_declared(self, topic: str, table: TableDeclaration | None) -> TableName | None:
        """Return the table for a topic that declares this captured table, or None if only a record can name it."""
        source = None if table is None else {"name": table.prefix, "schema": table.namespace, "table": table.table}
        try:
            return self.name_for(topic, source)
        except ValueError:
            return None

    def identifier(self, name: str) -> str:
        """Return a name as the database stores it. If quoting is off, apply the rules for unquoted names.

        The result must still be quoted in statements.
        """
        if self._options.quotes:
            return name
        quoted = _QUOTED.fullmatch(name)
        return quoted[1] or quoted[2] if quoted else self._db.folded(name)

    def comparable_name(self, field: str) -> str:
        """Return a normalized field name, which is equal for two fields if they would get the same column."""
        return field.casefold() if self._db.family in ("sqlite", "mysql") else self.identifier(field)

    def column_name_problem(self, field: str) -> str | None:
        """Return why the field's name is invalid for a column, or None."""
        try:
            self._db.quote(name := self.identifier(field))
        except ValueError as error:
            return str(error)
        is_reserved = not name or "\0" in name or name in _SYSTEM_COLUMNS.get(self._db.family, ())
        # MySQL would replace a character such as an emoji with "?".
        is_reserved |= self._db.family == "mysql" and max(name) > "\uffff"
        return f"no column can have the name {name!r}: rename the field" if is_reserved else None

    def room(self, table: SqlTable | None) -> int:
        """Return how many more columns the table can have. None stands for a new table."""
        return max(0, _COLUMNS_MAX.get(self._db.family, sys.maxsize) - (0 if table is None else len(table.columns)))

    def forget(self) -> None:
        """Clear the cached table descriptions. Call this after a rollback, which may have undone DDL."""
        self._known.clear()
        self.has_altered = False

    def refresh(self, name: TableName) -> None:
        """Drop a table's cached description, because another task may have altered the table."""
        self._known.pop(name, None)

    def begin_batch(self) -> None:
        self._outcomes.clear()
        self.has_altered = False

    def get(self, name: TableName) -> SqlTable | None:
        return self._known.get(name) or self._find(name)

    def current(self, table: SqlTable) -> SqlTable:
        """Return the table's description, reading it again if the table has been altered."""
        return table if self._db.shape(table.name) == table.shape else self._find(table.name) or table

    def _find(self, name: TableName) -> SqlTable | None:
        """Read and cache a table's description. Raise UnusableTable if the table cannot be written to."""
        try:
            self._db.quote(name)
        except ValueError as error:
            raise UnusableTable(f"{error}: set {self._options.names.table_format}") from None
        table = self._db.find(name)
        if table is not None:
            if table.traits.unwritable:
                raise UnusableTable(table.traits.unwritable)
            self._known[name] = table
        return table

    def fitted(
        self,
        name: TableName,
        fields: Iterable[str],
        keys: Sequence[str],
        types_of: Callable[[Sequence[str]], Types],
        fill: Callable[[SqlTable, Sequence[str]], None] | None = None,
    ) -> SqlTable:
        """Return the table, after creating it or adding columns for the fields that it lacks.

        `types_of` gives the types of new columns, and a field without a type gets no column. `fill` is called after
        columns were added. Raise UnusableTable or ValueError if the settings or the database do not allow the change.
        """
        table = self.get(name)
        options = self._options
        missing = [field for field in fields if table is None or table.column(field) is None]
        if table is not None and not missing:
            return table
        types = types_of(missing)
        # Read the table again, because another task may have added the columns.
        if table is not None and types and options.evolves:
            table = self._find(name) or table
            types = {field: type_ for field, type_ in types.items() if table.column(field) is None}
        if table is None:
            if not options.creates:
                raise UnusableTable(f"the table {name} does not exist: create it, or set {options.names.creates}")
            if not types:
                raise ValueError(f"the record has only nulls, so the column types of table {name} cannot be inferred")
        elif not types:
            return table
        elif not options.evolves and self.room(table):
            raise ValueError(
                f"the table {name} has no column {next(iter(types))}: add it, or set {options.names.evolves}"
            )
        if problem := next(filter(None, map(self.column_name_problem, types)), None):
            raise ValueError(problem)
        # Create only one column for names that the database treats as equal, such as `id` and `ID`. A record that has
        # both fields is rejected later.
        firsts = set({self.comparable_name(field): field for field in reversed(list(types))}.values())
        columns = {self.identifier(field): type_ for field, type_ in types.items() if field in firsts}
        if len(columns) > self.room(table):
            raise ValueError(
                f"the table {name} has no room for the column {list(columns)[self.room(table)]}, because the database "
                f"allows {self.room(None)} columns: drop fields with a transform, or put them into one object"
            )

        def widen() -> None:
            self._db.add_columns(name, columns)
            if fill is not None and (wider := self._db.find(name)) is not None:
                fill(wider, list(types))

        if table is None:
            self.new_tables.add(name)
            return self.created(name, columns, list(map(self.identifier, keys)))
        return self._altered(name, columns, widen)

    def add_if_possible(self, table: SqlTable, types: Types) -> None:
        """Add optional columns. Skip the columns that the database rejects or has no room for."""
        name = table.name
        database = self._db
        columns = {self.identifier(field): type_ for field, type_ in types.items() if not self.is_denied(name, field)}
        columns = dict(islice(columns.items(), self.room(table)))
        if not columns:
            return

        def add_each() -> None:
            if len(self._unaddable) > _UNADDABLE_MAX:
                self._unaddable.clear()
            for column, type_ in columns.items():
                # Getting the connection waits for pending statements. Do it outside the `try`, so that their errors
                # propagate.
                connection = database.connection
                try:
                    with connection.begin_nested() if database.has_transactional_ddl else nullcontext():
                        database.add_columns(name, {column: type_})
                except (ValueError, database.driver_error, sa.exc.DBAPIError) as error:
                    if database.is_transient(error) or is_lock_timeout(error):
                        raise
                    # Do not try this column again. That is also right if another task has just added it.
                    self._unaddable.add((name, column))

        self._altered(name, columns, add_each)

    def is_denied(self, name: TableName, field: str) -> bool:
        """Return whether `add_if_possible` has failed to add the field's column."""
        return (name, self.identifier(field)) in self._unaddable

    def retype_if_possible(self, table: SqlTable, column: str, type_: TypeEngine[Any]) -> SqlTable:
        """Try to widen a column, and return the table's description. It is unchanged if the database refuses."""

        def retype() -> None:
            cause = f"the column {column} of the table {table.name} is too narrow"
            try:
                self.execute(cause, self.alterations.retype(table, column, type_))
            except UnusableTable as denied:
                self._narrow.add((table.name, column))
                logger.warning("%s", denied)

        # Use an up-to-date description, because rebuilding a SQLite table copies only the known columns.
        table = self.current(table)
        return table if (table.name, column) in self._narrow else self._altered(table.name, [column, "wider"], retype)

    def created(self, name: TableName, columns: Types, keys: Sequence[str]) -> SqlTable:
        """Create a table and return its description."""
        return self._altered(name, columns, lambda: self._db.create(name, columns, keys))

    def evolved(self, table: SqlTable, cause: str, statements: Sequence[str]) -> SqlTable:
        """Alter the table with these statements, and return its new description.

        If the table has changed since it was described, the statements are skipped. Raise ValueError if the settings do
        not allow schema changes, and NeedsMigration if the database has no transactional DDL.
        """
        name = table.name
        if (current := self.current(table)) is not table:
            return current
        if not self._options.evolves:
            raise ValueError(f"{cause}: set {self._options.names.evolves}, or run: {script(statements)}")

        def alter() -> None:
            # Skip the statements if the table has changed. They could narrow a column that another task has just
            # widened.
            if self._db.shape(name) == table.shape:
                self.execute(cause, statements)

        def alter_alone() -> None:
            with self.alterations.locked(name):
                alter()

        if not self._db.has_transactional_ddl:
            raise NeedsMigration(alter_alone)
        self.alterations.lock(name)
        return self._altered(name, (), alter)

    def execute(self, cause: str, statements: Sequence[str]) -> None:
        """Run DDL. If it is rejected, raise UnusableTable with the statements, and keep the transaction usable."""
        # Getting the connection waits for pending statements. Do it outside the `try`, so that their errors propagate.
        connection = self._db.connection
        try:
            with connection.begin_nested() if self._db.has_transactional_ddl else nullcontext():
                for statement in statements:
                    self._db.execute(statement)
        except (self._db.driver_error, sa.exc.DBAPIError) as wrapped:
            error = getattr(wrapped, "orig", wrapped)
            if self._db.is_transient(error) or is_lock_timeout(error) or not is_about_statement(error):
                raise
            raise UnusableTable(
                f"{cause}, and the sink cannot alter it ({first_line(error)}): fix that error, or as the table's "
                f"owner run: {script(self.alterations.drop_obstacle(error) or statements)}"
            ) from None
        logger.info("%s, so the sink runs: %s", cause, script(statements))

    def _altered(self, name: TableName, columns: Iterable[str], ddl: Callable[[], None]) -> SqlTable:
        """Run `ddl` and return the table's new description.

        Some databases cannot run DDL inside a transaction. In that case, raise NeedsDdl, so that the caller runs `ddl`
        separately and retries the batch. If that separate run has failed, raise its error.
        """
        if not self._db.has_transactional_ddl:
            what = (name, *columns)
            if what not in self._outcomes:
                raise NeedsDdl(what, ddl)
            raise self._outcomes[what] or UnusableTable(f"the table {name} lacks columns that were just added")
        self.has_altered = True
        ddl()
        table = self._find(name)
        assert table is not None
        return table

    def run(self, needed: NeedsDdl) -> None:
        """Run requested DDL outside the batch's transaction.

        If the DDL fails with a data error, the error is saved and raised when the batch is retried.
        """
        self._known.clear()
        if isinstance(needed, NeedsMigration):
            needed.ddl()
            return
        self._outcomes[needed.what] = None
        try:
            with self._db.transaction():
                needed.ddl()
        except self._db.data_errors as error:
            self._outcomes[needed.what] = error
