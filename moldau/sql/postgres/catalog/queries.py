"""Runs and describes the queries of PostgreSQL's clients in a database."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from functools import cached_property, lru_cache
from typing import Any, NamedTuple

import duckdb

from moldau import __version__
from moldau.sql.database import Database
from moldau.sql.errors import QueryCancelled, QueryError
from moldau.sql.postgres.catalog.contents import CatalogContents
from moldau.sql.postgres.catalog.rewriting import rewrite, uses_catalog
from moldau.sql.postgres.catalog.sampling import table_selections
from moldau.sql.postgres.catalog.spellings import (
    array_elements,
    array_operands,
    parameter_numbers,
    replace_parameters,
    respell,
)
from moldau.sql.postgres.catalog.syntax import parse, string_literal, unparse, walk
from moldau.sql.result import Result

_TRANSLATIONS_MAX = 256
# Clients read these settings from the catalog, although no session can change them.
_FIXED_SETTINGS = {"max_index_keys": "32", "default_table_access_method": "heap"}
_SESSION_MACROS = """
SET allowed_configs = ['TimeZone'];
SET VARIABLE settings = MAP()::MAP(TEXT, TEXT);
CREATE MACRO current_setting(name, missing_ok := false) AS coalesce(
    getvariable('settings')[lower(name)],
    if(missing_ok, NULL, error('unrecognized configuration parameter "' || name || '"; SHOW ALL lists them')));
CREATE MACRO version() AS 'PostgreSQL ' || split_part(current_setting('server_version'), ' ', 1) || ' (Moldau {version})';
CREATE MACRO current_database() AS 'moldau';
CREATE MACRO current_catalog() AS 'moldau';
CREATE MACRO current_schema() AS 'public';
CREATE MACRO current_schemas(with_implicit) AS if(with_implicit, ['pg_catalog', 'public'], ['public']);
CREATE OR REPLACE MACRO current_user() AS {user};
CREATE OR REPLACE MACRO current_role() AS {user};
CREATE OR REPLACE MACRO session_user() AS {user};
"""


class Description(NamedTuple):
    """The result columns of a query, and DuckDB's types of those columns and of the query's parameters."""

    columns: list[str]
    types: list[str]
    parameter_types: list[str]


class _Translation(NamedTuple):
    """A client's query in DuckDB's dialect, and what must be prepared before it runs."""

    text: str
    is_select: bool
    parameters: set[int]
    array_parameters: set[str]
    uses_catalog: bool
    table_selections: list[str]


class PostgresQueries:
    """Runs the queries of one user's PostgreSQL sessions, one at a time.

    Create it before the database's first query, because that query locks the database's settings.
    """

    def __init__(self, database: Database, user: str) -> None:
        self._database = database
        self._settings: dict[str, str] = {}
        self._translation = lru_cache(_TRANSLATIONS_MAX)(self._translate)
        database.duckdb.execute(_SESSION_MACROS.format(user=string_literal(user), version=__version__))

    def query(self, text: str, parameters: Sequence[Any], settings: Mapping[str, str]) -> Result:
        """Run one query with the values of `$1`, `$2` and so on. Raise QueryError if it fails."""
        query = self._prepare(text, settings)
        values = {str(number): value for number, value in enumerate(parameters, 1)}
        for name in query.array_parameters:
            if isinstance(value := values.get(name), str) and value.startswith("{"):
                values[name] = array_elements(value)
        warnings = []
        if query.table_selections:
            topics = [name for selection in query.table_selections for name in self._selected(selection, values)]
            warnings = self._catalog.load_columns(topics)
        result = self._database.query(query.text, _used(values, query.parameters))
        result.warnings += warnings
        return result

    def describe(self, text: str, parameter_types: Sequence[str | None], settings: Mapping[str, str]) -> Description:
        """Return a query's columns and parameter types. A type that is None or missing is inferred, or else VARCHAR."""
        query = self._prepare(text, settings)
        types = {number: kind for number, kind in enumerate(parameter_types, 1) if kind}
        if query.is_select:
            types |= self._inferred_types(query, types)
            columns, column_types, *_ = self._columns_of(f"DESCRIBE {_with_nulls(query.text, types)}")
        else:  # DuckDB cannot describe EXPLAIN, SHOW or PIVOT without running it.
            with self._database.query(_with_nulls(query.text, types)) as result:
                columns, column_types = result.columns, result.types
        count = max([len(parameter_types), *query.parameters])
        return Description(columns, column_types, [types.get(number, "VARCHAR") for number in range(1, count + 1)])

    @cached_property
    def _catalog(self) -> CatalogContents:
        """The catalog tables. They are created on first use, because most sessions of a dashboard never read them."""
        return CatalogContents(self._database)

    def _prepare(self, text: str, settings: Mapping[str, str]) -> _Translation:
        """Apply a session's settings, translate its query, and refresh the catalog if the query reads it."""
        settings = {**_FIXED_SETTINGS, **settings}
        try:
            if settings != self._settings:
                engine = self._database.duckdb
                engine.execute("SET TimeZone = ?", [settings.get("timezone", "UTC")])
                engine.execute("SET VARIABLE settings = MAP(?, ?)", [list(settings), list(settings.values())])
                self._settings = settings
            query = self._translation(text)
            if query.uses_catalog:
                self._catalog.refresh(settings)
        except duckdb.Error as error:
            raise QueryError(str(error)) from None
        return query

    def _translate(self, text: str) -> _Translation:
        engine = self._database.duckdb
        text = respell(engine, text)
        tree = parse(engine, text)
        is_select = bool(tree) and tree.get("from_table", {}).get("type") != "SHOW_REF"
        arrays = {node["identifier"] for node in array_operands(tree) if node["class"] == "PARAMETER"}
        selections = []
        if is_about_catalog := uses_catalog(tree):
            rewrite(tree)
            text, selections = unparse(engine, tree), list(table_selections(engine, tree))
        return _Translation(text, is_select, parameter_numbers(text), arrays, is_about_catalog, selections)

    def _selected(self, selection: str, values: Mapping[str, Any]) -> list[str]:
        """Run a query for table names. Return all names if its conditions are invalid outside their original query."""
        try:
            return self._columns_of(selection, _used(values, parameter_numbers(selection)))[0]
        except QueryCancelled:
            raise
        except QueryError:
            return self._database.table_names()

    def _inferred_types(self, query: _Translation, types: Mapping[int, str]) -> dict[int, str]:
        """Read the types of a query's untyped parameters from DuckDB's plans.

        Each parameter gets its own plan, because DuckDB returns no plan if the type of any parameter is unclear.
        """
        unknown = sorted(query.parameters - set(types))
        if not unknown:
            return {}
        variants = [_with_nulls(query.text, types, kept=number) for number in unknown]
        plans = ", ".join(f"json_serialize_plan({string_literal(variant)})" for variant in variants)
        # A topic is a table only during a statement that reads it. The subquery is there to open the topics.
        subquery = f"FROM query({string_literal(_with_nulls(query.text, types))}) LIMIT 0"
        [serialized] = self._columns_of(f"SELECT unnest([{plans}]) FROM (SELECT count(*) FROM ({subquery}))")
        inferred = {}
        for number, plan in zip(unknown, serialized, strict=True):
            for node in walk(json.loads(plan)):
                if node.get("expression_class") == "BOUND_PARAMETER":
                    inferred[number] = node["return_type"]["id"]
        return inferred

    def _columns_of(self, text: str, values: Mapping[str, Any] | None = None) -> list[list[Any]]:
        """Run a query, and return the values of each result column as a list."""
        with self._database.query(text, values) as result:
            return [column.to_pylist() for column in result.to_arrow().columns]


def _used(values: Mapping[str, Any], numbers: set[int]) -> dict[str, Any]:
    """Return the values of the parameters with these numbers. DuckDB rejects values that a query does not use."""
    return {name: value for name, value in values.items() if int(name) in numbers}


def _with_nulls(text: str, types: Mapping[int, str], kept: int | None = None) -> str:
    """Replace each parameter of a query, except the number `kept`, with a NULL of the parameter's type."""
    nulls = {number: f"CAST(NULL AS {kind})" for number, kind in types.items()}
    return replace_parameters(text, lambda number: "$1" if number == kept else nulls.get(number, "NULL"))
