"""Runs one SQL statement, and restarts it until its tables and their columns are known.

A table is opened when DuckDB reports it as missing. Its columns are inferred from a sample of its records. If other
records need more columns or wider types, the statement starts again. For that reason, no row is returned before the
statement has ended.

A type that is too narrow is normally detected while the table is scanned. But DuckDB skips the scan if the condition is
impossible for the inferred type. For example, `n * 2 = 3` cannot hold for an integer, although a record outside the
sample may have 1.5. So if DuckDB has optimized away part of the plan, the types are checked against the records before
the statement runs.

A materialized view has declared types. If the statement fails because of a type, it starts again with inferred types,
so that a query that works over a topic also works over a view with the same records.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable
from contextlib import ExitStack
from typing import Any, NamedTuple

import duckdb

from moldau.sql.arrow_source import registered, registered_schema
from moldau.sql.catalog import Catalog
from moldau.sql.errors import ColumnsChanged, QueryError
from moldau.sql.result import Result, no_rows, result_of
from moldau.sql.run import QueryRun
from moldau.sql.side_effects import has_lasting_effects, reject_piped_input
from moldau.sql.statements import Statement
from moldau.sql.tables import Inference, Origin, Origins, ScannedTable, quoted

# A scan that DuckDB has optimized away is detected by an EMPTY_RESULT in the plan. These optimizers can remove a scan
# without leaving that sign, so they are disabled.
DISABLED_OPTIMIZERS = "empty_result_pullup,statistics_propagation"
# DuckDB calls these functions even without parentheses. If the sampled records lack a field such as `user`, a query for
# that field would silently call the function. Macros therefore hide these functions.
SESSION_FUNCTIONS = ("user", "current_user", "session_user", "current_role")

_MISSING_TABLE = re.compile(r"Catalog Error: Table with name \"?(.+?)\"? does not exist!")
_MISSING_SCHEMA = re.compile(r'Catalog Error: Table with name "(.+)\.(.+)" does not exist because schema "\1" does')
_DOTTED_NAME = re.compile(r'"([\w-]*\.[\w.-]*)"')
_UNQUOTED_NAME = re.compile(r"(?i)\b(?:FROM|JOIN|DESCRIBE|SUMMARIZE)\s+(\w+[.-][\w.-]+)")
_DESCRIBES = re.compile(r"(?i)(^|\()(\s|--.*\n)*(DESCRIBE|DESC|SHOW)\s+[\w\"(]")
_CIRCULAR_CTE = re.compile(r'Binder Error: Circular reference to CTE "(.+?)"')
_CONDITION = re.compile(r"(?i)\b(WHERE|HAVING|QUALIFY|JOIN)\b")
_NO_ROWS = re.compile(r"(?i)\bLIMIT\s+0\s*$")
_UNORDERED = re.compile(r"(?i)\b(first|last)\s*\((?![^)]*\bORDER\s+BY\b)[^()]*\)(?!\s*OVER\b)")
_DUCKDB_CATALOG = re.compile(r"(?i)\b(information_schema\.|duckdb_(tables|columns)\b)")
_BEFORE_TARGET = r'(?i)\b(INTO|DELETE\s+FROM|UPDATE|TRUNCATE(\s+TABLE)?)\s+"?'
_NUMBER_AS_TIME = re.compile(r"(?=.*\b(BIGINT|DOUBLE)\b)(?=.*\b(TIMESTAMP|DATE|INTERVAL)\b)")
_HIDDEN_FUNCTION = re.compile(rf'(?i)Binder Error: Macro "?({"|".join(SESSION_FUNCTIONS)})"?\(\) does not support')
_MISSING_COLUMN = re.compile(r"Binder Error: (Referenced column|.* a column named)")
# Matches the errors that may go away once more fields or wider types have been inferred.
_OF_COLUMNS = re.compile(r"(Binder|Conversion) Error: (?!.*(GROUP BY clause|Ambiguous|cannot contain))")
_OF_TRANSLATED_TYPES = re.compile(r"Conversion Error: |Not implemented Error: .*\bjsonb\b")
_OF_TYPES = re.compile(
    r"(Binder|Conversion|Out of Range) Error: (?!Referenced |.*(GROUP BY clause|Ambiguous|cannot contain|column named))"
)
_DOT_AFTER_JSON = (
    "Not implemented Error: a dot after a jsonb column is not supported if the query also names that column without a "
    "dot; write COLUMN ->> 'FIELD'"
)


class Translated(NamedTuple):
    """A query in DuckDB's dialect, and whether it reads members of a view's JSON that must be compared by value."""

    text: str
    reads_json_members: bool


# Translates a query while its tables are registered. The first argument changes whenever their columns do.
Translator = Callable[[Hashable, Origins], Translated]


class Execution:
    """Runs one statement, and retries it after opening a missing table or widening its columns."""

    def __init__(
        self,
        run: QueryRun,
        catalog: Catalog,
        statement: Statement,
        parameters: Any,
        translate: Translator | None = None,
    ) -> None:
        self._run = run
        self._catalog = catalog
        self._text = statement.text
        self._kind = statement.kind
        self._parameters = parameters
        self._translate = translate
        self._tables: dict[str, ScannedTable] = {}
        self._schemas: dict[str, dict[str, ScannedTable]] = {}  # the captured tables, by prefix and name
        self._declared_types_error = ""  # the error that made the statement switch to inferred types

    def result(self) -> Result:
        """Run the statement, retrying as needed, and return its rows. Add hints to errors about columns."""
        # Open topics like "events.json" now, because DuckDB would look for a file instead of reporting a missing table.
        if dotted := set(_DOTTED_NAME.findall(self._text)):
            for name in sorted(dotted.intersection(self._catalog.topics()) - set(own_tables(self._run.engine))):
                self._open(name)
        while True:
            self._run.check()
            try:
                return self._attempt()
            except ColumnsChanged:
                continue
            except duckdb.Error as error:
                self._run.check()
                if self._resolve(str(error)):
                    continue
                advice = [line for inference in self._inferences() for line in inference.advice()]
                if self._tables and _MISSING_COLUMN.match(str(error)):
                    advice += self._catalog.change_topic_advice(self._run, self._tables)
                if self._declared_types_error not in str(error):
                    advice.append(f"with the view's declared types, the error is: {self._declared_types_error}")
                if self._tables and _NUMBER_AS_TIME.match(str(error)):
                    advice.append("for a number since 1970, write to_timestamp(SECONDS) or to_timestamp(MS / 1000)")
                if function := _HIDDEN_FUNCTION.match(str(error)):
                    raise QueryError(f"Binder Error: Referenced column {quoted(function[1])} was not found") from None
                if _OF_COLUMNS.match(str(error)) and (notes := dict.fromkeys([*advice, *self._run.warnings()])):
                    raise QueryError("\n".join([str(error), *notes])) from None
                raise

    def _attempt(self) -> Result:
        """Run the statement once, with the tables and columns that are known so far."""
        with ExitStack() as stack:
            for name, table in self._tables.items():
                stack.enter_context(registered(self._run.engine, name, table))
            for schema, tables in self._schemas.items():
                stack.enter_context(registered_schema(self._run.engine, schema, tables))
            stack.enter_context(self._run.stopped_by_interrupt())
            text = self._translation(self._translate) if self._translate else self._text_for_views(self._text)
            if self._omits_scans(text) and self._search():
                raise ColumnsChanged
            self._warn()
            relation: duckdb.DuckDBPyRelation | None = self._run.engine.sql(text, params=self._parameters)
            return no_rows() if relation is None else result_of(relation, self._run.limits.rows_max)

    def _translation(self, translate: Translator) -> str:
        """Return the statement in DuckDB's dialect, for the current columns of the open tables."""
        columns = tuple(
            (
                schema,
                name,
                table.select,
                table.origin,
                tuple(table.inference.bind() if table.inference else table.schema),
            )
            for schema, tables in {"": self._tables, **self._schemas}.items()
            for name, table in tables.items()
        )
        origins: dict[tuple[str, ...], Origin] = {
            (schema.lower(), name): table.origin
            for schema, tables in self._schemas.items()
            for name, table in tables.items()
            if table.origin
        }
        origins |= {(name.lower(),): table.origin for name, table in self._tables.items() if table.origin}
        try:
            text, reads_json_members = translate(columns, origins)
        except QueryError as error:
            if _OF_TRANSLATED_TYPES.match(str(error)) and self._search():
                raise ColumnsChanged from None
            raise
        if reads_json_members and self._inferences() and not any(table.uses_json for table in self._tables.values()):
            raise QueryError(_DOT_AFTER_JSON)
        return self._text_for_views(text) if reads_json_members else text

    def _text_for_views(self, text: str) -> str:
        """Return the statement, rewritten to compare the JSON and the times in views by their values."""
        uses_json = any(table.uses_json for table in self._tables.values())
        if not uses_json and not any(table.compares_text_times for table in self._tables.values()):
            return text
        from moldau.sql.views.json_queries import warn_of_json_text, with_json_values  # only these queries need it

        if uses_json:
            warn_of_json_text(self._run, self._text)
        return with_json_values(self._run, text, self._parameters)

    def _omits_scans(self, text: str) -> bool:
        """Return whether DuckDB has optimized away part of the plan.

        This matters because inferred column types are verified only while a table is scanned.
        """
        reads_nothing = (
            self._kind in ("EXPLAIN", "PREPARE") or _DESCRIBES.match(self._text) or _NO_ROWS.search(self._text)
        )
        if reads_nothing or not self._inferences() or not _CONDITION.search(self._run.text):
            return False
        try:
            plans = self._run.engine.execute(f"EXPLAIN (FORMAT JSON) {text}", self._parameters).fetchall()
        # Ignore the error of EXPLAIN. The statement will fail in the same way when it runs, with a clearer message.
        except duckdb.Error:
            return False
        return any('"EMPTY_RESULT"' in plan for _, plan in plans)

    def _warn(self) -> None:
        """Warn if the statement uses `first` or `last` without an order, or reads DuckDB's own catalog."""
        if self._tables and (call := _UNORDERED.search(self._text)):
            self._run.warn(f"{call[0]} reads the rows in no defined order; write {call[1]}(... ORDER BY TIME)")
        if _DUCKDB_CATALOG.search(self._text):
            self._run.warn("DuckDB's catalog has no topics; use SHOW TABLES and DESCRIBE")

    def _search(self) -> bool:
        """Read the tables to find new or wider columns that the query may use. Return whether any were found."""
        return any(inference.search() for inference in self._inferences())

    def _inferences(self) -> list[Inference]:
        return [table.inference for table in self._tables.values() if table.inference]

    def _resolve(self, message: str) -> bool:
        """Try to fix a DuckDB error by opening a table or finding more columns. Return whether to retry."""
        if (missing := _MISSING_TABLE.match(message)) and missing[1] not in self._tables:
            self._open(missing[1])
            return True
        if (missing := _MISSING_SCHEMA.match(message)) and missing[1] not in self._schemas:
            self._schemas[missing[1]] = self._catalog.open_schema(self._run, missing[1], missing[2])
            return bool(self._schemas[missing[1]])
        if (cte := _CIRCULAR_CTE.match(message)) and cte[1] not in self._tables and self._catalog.has(cte[1]):
            self._open(cte[1])
            return True
        return (bool(_OF_COLUMNS.match(message)) and self._search()) or self._infer_view_types(message)

    def _infer_view_types(self, message: str) -> bool:
        """Switch the open views to inferred types, if a type may have caused this error. Return whether to retry."""
        views = {name: table.with_inferred_types for name, table in self._tables.items() if table.with_inferred_types}
        if not views or not _OF_TYPES.match(message):
            return False
        may_have_written = not message.startswith("Binder") and not self._run.limits.is_locked
        if may_have_written and has_lasting_effects(self._text, self._kind):
            return False
        self._declared_types_error = message.partition("\n")[0]
        for name, with_inferred_types in views.items():
            self._add(name, with_inferred_types())
        return True

    def _open(self, name: str) -> None:
        """Open a table for the statement. Raise QueryError if the statement would change a topic."""
        is_written = re.search(rf'{_BEFORE_TARGET}{re.escape(name)}("|\s|\(|$)', self._text)
        if (self._kind in ("DROP", "ALTER") or (is_written and self._kind != "SELECT")) and self._catalog.has(name):
            raise QueryError(f"SQL cannot change {name}, because its rows come from a topic; see moldau topic --help")
        self._add(name, self._catalog.open(self._run, name))

    def _add(self, name: str, table: ScannedTable) -> None:
        """Add or replace a table, and infer all its columns now if the statement needs that."""
        self._tables[name] = table
        if table.inference and _DESCRIBES.search(self._text):
            table.inference.complete()
        # These checks look at files. Skip them if queries are restricted (`is_locked`), so that a query cannot learn
        # which files exist.
        if not self._run.limits.is_locked:
            reject_piped_input(self._text)
            if table.inference and has_lasting_effects(self._text, self._kind):
                table.inference.settle()


def own_tables(engine: duckdb.DuckDBPyConnection) -> list[str]:
    """Return the tables and views that statements have created."""
    return [name for (name,) in engine.execute("SHOW TABLES").fetchall()]


def query_error(error: Exception, text: str, catalog: Catalog) -> QueryError:
    """Return DuckDB's error, with advice if the name of a topic or a captured table seems to be written wrongly."""
    name = _UNQUOTED_NAME.search(text)
    if not name:
        return QueryError(str(error))
    is_named = name[1] in str(error).partition("\n")[0]
    if is_named and (table := catalog.captured_names().get(name[1])):
        return QueryError(f"{error}\nDid you mean {table}?")
    if is_named or isinstance(error, duckdb.ParserException):
        return QueryError(f"{error}\nIf {name[1]} is a topic, write it in double quotes: {quoted(name[1])}")
    return QueryError(str(error))
