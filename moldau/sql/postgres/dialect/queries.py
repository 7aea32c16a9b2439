"""Runs and describes queries in the postgres dialect, and caches their translations."""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache, wraps
from typing import Any

import duckdb
from duckdb.func import SPECIAL
from sqlglot import exp

from moldau.sql.database import Database
from moldau.sql.errors import QueryError
from moldau.sql.execution import Translated
from moldau.sql.postgres.catalog.contents import FUNCTIONS
from moldau.sql.postgres.dialect.errors import invalid, unsupported
from moldau.sql.postgres.dialect.model import UNKNOWN, from_duckdb
from moldau.sql.postgres.dialect.parameters import Parameter, read_parameter
from moldau.sql.postgres.dialect.parsing import is_duckdb_statement, parse, tokenize
from moldau.sql.postgres.dialect.search_path import with_schemas
from moldau.sql.postgres.dialect.table import PYTHON_FUNCTIONS, RULES
from moldau.sql.postgres.dialect.translator import Translation, translate
from moldau.sql.result import Result
from moldau.sql.tables import Origins

_CACHED_QUERIES_MAX = 256
_CACHED_CHARACTERS_MAX = 10_000  # the syntax tree of a longer query would keep megabytes in the cache
_EXPLAIN = re.compile(r"(?i)\s*EXPLAIN\s+(ANALY[SZ]E\s+)?")
_CATALOG_WORDS = {r"pg_(?!catalog)\w+", "information_schema", "oid", "reg(class|type|namespace|role|proc)", *FUNCTIONS}
_CATALOG_NAME = re.compile(rf"(?i)\b({'|'.join(_CATALOG_WORDS - RULES.keys())})\b")
# DuckDB's message shows the translation, and recommends a setting that the port does not have.
_DIVISION_BY_ZERO = re.compile(r"(?is)Division by zero.*error_on_division_by_zero.*")
_PYTHON_ERROR = re.compile(r"Python exception occurred while executing the UDF: \w+: (.*)(?s:.*)")


@dataclass
class _Attempt:
    """What is known about a query with certain parameters and open tables.

    `failed_probe` is the query that found a table to be missing. Repeating it is cheaper than translating again.
    """

    translation: Translation | None = None
    failed_probe: str = ""


class DialectQueries:
    """Runs the queries of one login. A cached translation is used only while its tables have the same columns."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._functions: set[str] = set()
        self._short_tree = lru_cache(_CACHED_QUERIES_MAX)(_parse)
        self._long_tree = lru_cache(1)(_parse)
        self._attempt = lru_cache(4 * _CACHED_QUERIES_MAX)(lambda *_key: _Attempt())

    def may_read_catalog(self, text: str) -> bool:
        """Return whether a query has a word that may mean a table, function or type of the catalog."""
        return bool(_CATALOG_NAME.search(text))

    def translates(self, text: str) -> bool:
        """Return whether a statement is translated. DuckDB's own statements, such as SUMMARIZE, are not."""
        return self._tree(text) is not None

    def query(self, text: str, values: Sequence[Any], zone: str) -> Result:
        """Run a query with the values of `$1`, `$2` and so on."""
        try:
            parameters = {
                number: read_parameter(self._database.duckdb, value) for number, value in enumerate(values, 1)
            }
        except duckdb.Error as error:
            raise QueryError(str(error)) from None
        prefix = _explain_prefix(text)
        result, translation = self._run(prefix, text, parameters, zone)
        if not prefix:
            result.columns = list(translation.columns)
            result.types = list(translation.types)
        return result

    def describe(self, text: str, types: Mapping[int, str | None], zone: str) -> Translation:
        """Describe a query. `types` has DuckDB's type of each parameter, or None if it must be inferred."""
        # A text parameter reaches `query` as a plain string, so it must count as untyped here too.
        parameters = {
            number: Parameter(from_duckdb(name) if name and name != "VARCHAR" else UNKNOWN, is_bound=False)
            for number, name in types.items()
        }
        prefix = _explain_prefix(text)
        result, translation = self._run("EXPLAIN " if prefix else "DESCRIBE ", text, parameters, zone)
        with result:
            return translation._replace(columns=result.columns, types=result.types) if prefix else translation

    def _tree(self, text: str) -> exp.Expr | None:
        return self._short_tree(text) if len(text) <= _CACHED_CHARACTERS_MAX else self._long_tree(text)

    def _with_schemas(self, text: str) -> str:
        """Apply the session's search path to a query."""
        [(path,)] = self._database.duckdb.execute("SELECT getvariable('settings')['search_path']").fetchall()
        tree = self._tree(text)
        assert tree is not None
        prefix = _explain_prefix(text)
        return prefix + with_schemas(text.removeprefix(prefix), tree, path or "", self._database)

    def _run(self, prefix: str, text: str, parameters: dict[int, Parameter], zone: str) -> tuple[Result, Translation]:
        """Run a query's translation after a prefix such as DESCRIBE. Also return the translation that succeeded."""
        text = self._with_schemas(text)
        translations = []
        is_cached = len(text) + len(str(parameters)) <= _CACHED_CHARACTERS_MAX

        def for_tables(columns: Hashable, origins: Origins) -> Translated:
            attempt = self._attempt(text, tuple(parameters.items()), zone, columns) if is_cached else _Attempt()
            attempt.translation = attempt.translation or self._translate(text, parameters, zone, origins, attempt)
            translations.append(attempt.translation)
            return Translated(prefix + attempt.translation.sql, attempt.translation.reads_json_members)

        strings = [parameter.content for parameter in parameters.values()]
        try:
            result = self._database.query_translated(prefix + text, strings, for_tables)
        except QueryError as error:
            # DuckDB's excerpt would show the translation, which the user has never seen.
            message = re.sub(r"\n+LINE \d+:.*\n *\^+", "", str(error))
            message = _DIVISION_BY_ZERO.sub("division by zero", message)
            error.args = (_PYTHON_ERROR.sub(r"\1", message),)
            raise
        return result, translations[-1]

    def _translate(
        self, text: str, parameters: dict[int, Parameter], zone: str, origins: Origins, attempt: _Attempt
    ) -> Translation:
        def describe(sql: str) -> list[tuple[str, str]]:
            self._prepare(sql)
            attempt.failed_probe = sql
            relation = self._database.duckdb.sql(sql)
            attempt.failed_probe = ""
            return list(zip(relation.columns, map(str, relation.types), strict=True))

        if attempt.failed_probe:
            describe(attempt.failed_probe)
        tree = self._tree(text)
        assert tree is not None
        try:
            translation = translate(tree, parameters, zone, describe, origins)
        except RecursionError:
            raise unsupported("such a deeply nested query") from None
        except (ValueError, ArithmeticError) as error:
            raise invalid(str(error)) from None
        self._prepare(translation.sql)
        return translation

    def _prepare(self, sql: str) -> None:
        """Check that generated SQL is one read-only query, and give DuckDB the Python functions that it calls."""
        engine = self._database.duckdb
        if [statement.type.name for statement in engine.extract_statements(sql)] != ["SELECT"]:
            raise QueryError("only a single query is allowed here, such as SELECT, DESCRIBE or SHOW TABLES")
        for name in PYTHON_FUNCTIONS.keys() & set(re.findall(r"\bpy_\w+", sql)) - self._functions:
            function, parameters, result = PYTHON_FUNCTIONS[name]
            types: list[Any] = list(map(engine.sqltype, parameters))
            engine.create_function(name, _strict(function), types, engine.sqltype(result), null_handling=SPECIAL)
            self._functions.add(name)


def _explain_prefix(text: str) -> str:
    match = _EXPLAIN.match(text)
    return match[0] if match else ""


def _parse(text: str) -> exp.Expr | None:
    """Return the tree of a query without its EXPLAIN, or None for a statement that is not translated."""
    text = text.removeprefix(_explain_prefix(text))
    tokens = tokenize(text)
    try:
        return None if is_duckdb_statement(tokens) else parse(text, tokens)
    except RecursionError:
        raise unsupported("such a deeply nested query") from None


def _strict(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function that gives NULL for a NULL argument. DuckDB's own option for that forbids NULL as a result."""

    @wraps(function)
    def call(*arguments: Any) -> Any:
        return None if None in arguments else function(*arguments)

    return call
