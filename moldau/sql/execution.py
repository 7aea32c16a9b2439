"""Runs one statement.

Its tables are opened when DuckDB misses them. Their columns are inferred from samples, so the statement starts again
if they prove incomplete. That is why no row is handed out before the statement has ended.
"""

from __future__ import annotations

import re
from contextlib import ExitStack
from typing import Any

import duckdb

from moldau.sql.arrow_source import registered
from moldau.sql.catalog import Catalog
from moldau.sql.errors import ColumnsChanged, QueryError
from moldau.sql.result import Result, no_rows, result_of
from moldau.sql.run import QueryRun
from moldau.sql.statements import Statement
from moldau.sql.tables import Inference, ScannedTable, quoted

_MISSING_TABLE = re.compile(r"Catalog Error: Table with name \"?(.+?)\"? does not exist!")
_DOTTED_NAME = re.compile(r'"([\w-]*\.[\w.-]*)"')
_UNQUOTED_NAME = re.compile(r"(?i)\b(?:FROM|JOIN|DESCRIBE|SUMMARIZE)\s+(\w+[.-][\w.-]+)")
_DESCRIBES = re.compile(r"(?i)(^|\()(\s|--.*\n)*(DESCRIBE|DESC|SHOW)\s+[\w\"(]")
_CONDITION = re.compile(r"(?i)\b(WHERE|HAVING)\b")
# Further fields or wider types may resolve these errors.
_OF_COLUMNS = re.compile(r"(Binder|Conversion) Error: (?!.*(GROUP BY clause|Ambiguous|cannot contain))")


class Execution:
    def __init__(self, run: QueryRun, catalog: Catalog, statement: Statement, parameters: Any) -> None:
        self._run = run
        self._catalog = catalog
        self._text = statement.text
        self._is_repeatable = statement.kind in ("SELECT", "COPY")
        self._parameters = parameters
        self._tables: dict[str, ScannedTable] = {}

    def result(self) -> Result:
        # DuckDB would not miss a table such as "events.json", but look for the file.
        if dotted := set(_DOTTED_NAME.findall(self._text)):
            for name in sorted(dotted.intersection(self._catalog.topics()) - set(own_tables(self._run.engine))):
                self._open(name)
        while True:
            self._run.check()
            try:
                result = self._attempt()
                if not self._was_misled():
                    return result
            except ColumnsChanged:
                continue
            except duckdb.Error as error:
                self._run.check()
                if not self._resolve(str(error)):
                    raise

    def _attempt(self) -> Result:
        with ExitStack() as stack:
            for name, table in self._tables.items():
                stack.enter_context(registered(self._run.engine, name, table))
            stack.enter_context(self._run.stopped_by_interrupt())
            relation: duckdb.DuckDBPyRelation | None = self._run.engine.sql(self._text, params=self._parameters)
            return no_rows() if relation is None else result_of(relation, self._run.limits.rows_max)

    def _was_misled(self) -> bool:
        """DuckDB omits a scan if no value of a column's type meets its condition, but the type may be too narrow."""
        if not self._is_repeatable or not _CONDITION.search(self._text) or _DESCRIBES.search(self._text):
            return False
        return any(not inference.is_scanned and inference.search() for inference in self._inferences())

    def _inferences(self) -> list[Inference]:
        return [table.inference for table in self._tables.values() if table.inference]

    def _resolve(self, message: str) -> bool:
        """Return whether another attempt may succeed."""
        if (missing := _MISSING_TABLE.match(message)) and missing[1] not in self._tables:
            self._open(missing[1])
            return True
        return bool(_OF_COLUMNS.match(message)) and any(inference.search() for inference in self._inferences())

    def _open(self, name: str) -> None:
        table = self._tables[name] = self._catalog.open(self._run, name)
        if table.inference and _DESCRIBES.search(self._text):
            table.inference.complete()


def own_tables(engine: duckdb.DuckDBPyConnection) -> list[str]:
    """Return the tables and views that statements have created."""
    return [name for (name,) in engine.execute("SHOW TABLES").fetchall()]


def query_error(error: Exception, text: str) -> QueryError:
    """Return DuckDB's error, with advice if a topic's name seems to lack its quotes."""
    name = _UNQUOTED_NAME.search(text)
    if name and (isinstance(error, duckdb.ParserException) or name[1] in str(error).partition("\n")[0]):
        return QueryError(f"{error}\nIf {name[1]} is a topic, write it in double quotes: {quoted(name[1])}")
    return QueryError(str(error))
