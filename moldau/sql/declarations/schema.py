"""Tracks the tables, views and functions that a SQL script declares."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Any

from moldau.serialization.schema_cache import SchemaCache
from moldau.serialization.settings import SerializerSettings
from moldau.sql.declarations.host import Host
from moldau.sql.declarations.rewriting import ORDERED_AGGREGATES, TABLE_FUNCTION, Rewriter
from moldau.sql.declarations.tables import Form, StoredTable
from moldau.sql.declarations.tokens import DROP, WINDOW_CALL, words_of
from moldau.sql.errors import QueryError
from moldau.sql.execution import own_tables
from moldau.sql.run import QueryRun
from moldau.sql.tables import ScannedTable, quoted
from moldau.streams.sql.program import imported_function
from moldau.streams.sql.syntax.errors import SqlError, located
from moldau.streams.sql.syntax.script import parse_script
from moldau.streams.sql.syntax.statements import CreateFunction, CreateTable, CreateView, Statement
from moldau.streams.sql.topics.options import VIEW_OPTIONS, parsed_options
from moldau.streams.sql.values.python_functions import register_function
from moldau.streams.sql.values.scalars import Scalars

_OF_DECLARED_TABLES = re.compile(
    rf"\b(asof|system_time|_key|_timestamp|_partition|_offset|_headers)\b|\b({'|'.join(ORDERED_AGGREGATES)}) \("
)
_KEEPS_EXISTING = re.compile(r"create (materialized )?\w+ if not exists ")


class DeclaredSchema:
    """Holds a database's declared tables, views and functions, and translates statements for DuckDB.

    A later declaration replaces an earlier one of the same name, so that a shell can reload an edited file.
    """

    def __init__(self, database: Host) -> None:
        """Create an empty catalog for the tables, views and functions that SQL statements declare."""
        self._database = database
        self._tables: dict[str, StoredTable] = {}
        self._views: dict[str, CreateView] = {}
        self._functions: dict[str, Callable[..., Any]] = {}
        self._rewriter = Rewriter(database.duckdb, self._tables, self._views)
        self._schemas = None if database.registry is None else SchemaCache(SerializerSettings(), [database.registry])
        self.materialized_views: dict[str, str] = {}  # maps each lower-case name to the name as declared
        database.add_table_function(TABLE_FUNCTION, self._open)

    def statements(self, text: str) -> Iterator[str]:
        """Apply or translate one statement, and yield the SQL that DuckDB must run. May raise QueryError."""
        if (drop := DROP.fullmatch(words_of(text))) and not self._database.limits.is_locked:
            yield from self._drop(*drop.groups(""))
            return
        start = len(text) - len(text.lstrip())
        try:
            for statement in parse_script(text):
                for sql in self._translated(statement):
                    yield text if sql == statement.text else "\n" * text.count("\n", 0, statement.start) + sql
        except SqlError as error:
            raise QueryError(str(located(error, text, default_index=start))) from None

    def may_need_rewriting(self, words: str) -> bool:
        """Return whether a statement's words suggest a feature that DuckDB lacks, without parsing it."""
        names_table = any(name.replace('"', '""') in words for name in (*self._tables, *self._views))
        return bool(WINDOW_CALL.search(words) or (self._tables and names_table and _OF_DECLARED_TABLES.search(words)))

    def _translated(self, statement: Statement) -> Iterator[str]:
        """Apply a declaration or rewrite a query, and yield any SQL that DuckDB must run for it."""
        if not isinstance(statement, CreateTable | CreateView | CreateFunction):
            yield self._query(statement)
        # Reject declarations if only read-only queries are allowed (`is_locked`). A declared table would bypass
        # masking, and a function could run any code.
        elif self._database.limits.is_locked:
            raise QueryError("only a single query is allowed here, such as SELECT, DESCRIBE or SHOW TABLES")
        elif isinstance(statement, CreateFunction):
            self._create_function(statement)
        elif _KEEPS_EXISTING.match(words_of(statement.text)) and self._exists(statement.name.lower()):
            return
        elif isinstance(statement, CreateTable):
            self._create_table(statement)
        else:
            yield from self._create_view(statement)

    def _drop(self, kind: str, condition: str, identifier: str) -> Iterator[str]:
        """Handle a DROP statement. A declared table is removed here. For any other object, yield the SQL for DuckDB."""
        name = identifier[1:-1].replace('""', '"') if identifier.startswith('"') else identifier
        if kind == "table" and self._tables.pop(name, None) is not None:
            self._database.add_table(name, None)
            return
        yield f"DROP {kind.removeprefix('materialized ')} {condition}{identifier}"
        self._views.pop(name, None)
        self.materialized_views.pop(name, None)

    def _query(self, query: Statement) -> str:
        """Return a query's text, with any streaming features rewritten for DuckDB."""
        return self._rewriter.rewritten(query) if self.may_need_rewriting(words_of(query.text)) else query.text

    def _exists(self, name: str) -> bool:
        return name in self._tables or name in map(str.lower, own_tables(self._database.duckdb))

    def _create_table(self, statement: CreateTable) -> None:
        name = statement.name.lower()
        if name not in self._tables and self._exists(name):
            raise SqlError(f"there is already a view or a local table {statement.name}: drop it, or use another name")
        scalars = Scalars()
        [(zone,)] = self._database.duckdb.execute("SELECT current_setting('TimeZone')").fetchall()
        scalars.set_time_zone(zone)
        for function in self._functions.items():
            scalars.add_function(*function)
        table = self._tables[name] = StoredTable(statement, scalars, self._schemas, self._database.connection)
        # Keep the DuckDB connection of `scalars` open only if it is needed to evaluate computed columns.
        if not table.declared.computed.fields:
            scalars.connection.close()
        self._database.add_table(statement.name, table.open)

    def _create_view(self, view: CreateView) -> Iterator[str]:
        """Yield the statement that creates a view in DuckDB, and record the view after it has run."""
        name = view.name.lower()
        if name in self._tables:
            raise SqlError(f"there is already a table {view.name}: give the view another name")
        if view.options:
            parsed_options(view, VIEW_OPTIONS)
        columns = f"({', '.join(map(quoted, view.columns))})" if view.columns else ""
        lines = "\n" * view.text.count("\n", 0, view.query.start - view.start)
        yield f"CREATE OR REPLACE VIEW {quoted(view.name)}{columns} AS{lines or ' '}{self._query(view.query)}"
        self._views[name] = view
        self.materialized_views.pop(name, None)
        if view.is_materialized:
            self.materialized_views[name] = view.name

    def _create_function(self, statement: CreateFunction) -> None:
        name = statement.name.lower()
        function = imported_function(statement)
        if self._functions.get(name, function) != function:
            raise SqlError(f"there is already a function {statement.name}: give this one another name")
        if name not in self._functions:
            register_function(self._database.duckdb, name, function)
            self._functions[name] = function

    def _open(self, run: QueryRun, name: str, form: str) -> ScannedTable:
        """Implement the internal table function through which rewritten queries read declared tables."""
        if name.lower() not in self._tables or form not in list(Form):
            raise QueryError(f"{TABLE_FUNCTION} is internal; write the table's own name in FROM")
        return self._tables[name.lower()].open(run, Form(form))
