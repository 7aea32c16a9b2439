"""Fills PostgreSQL's catalog with the topics, views and captured tables that one user may see.

The file `definitions.sql` defines the catalog as views over five small tables. This module writes those tables.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from importlib.resources import files
from typing import Any, NamedTuple

import pyarrow as pa

from moldau.client.views.captured_tables import SourceType
from moldau.sql.database import Database
from moldau.sql.errors import QueryCancelled, QueryError
from moldau.sql.execution import Translated
from moldau.sql.postgres.catalog.schemas import current_schemas
from moldau.sql.postgres.dialect.model import adopted
from moldau.sql.postgres.dialect.source_types import with_source_type
from moldau.sql.postgres.types import ALL_TYPES, POSTGRES_PREFIX, TYPES_BY_OID, PostgresType, postgres_type
from moldau.sql.syntax import string_literal

SCHEMA = "postgres_catalog"
_DEFINITIONS = files(__package__).joinpath("definitions.sql").read_text()
# These functions return a constant for any arguments, because Moldau lacks the objects that they describe.
_CONSTANT_FUNCTIONS = {
    "NULL::TEXT": "pg_get_expr pg_get_viewdef pg_get_serial_sequence pg_get_statisticsobjdef_columns pg_get_partkeydef "
    "pg_get_function_result pg_get_function_arguments pg_get_triggerdef pg_get_ruledef pg_tablespace_location",
    "NULL::BIGINT": "pg_table_size pg_relation_size pg_total_relation_size pg_indexes_size pg_database_size "
    "pg_partition_ancestors pg_stat_get_numscans",
    "false": "pg_relation_is_publishable pg_is_in_recovery",
    "'UTF8'": "pg_encoding_to_char pg_client_encoding",
    "current_user": "pg_get_userbyid",
}
TABLES = frozenset(re.findall(r"CREATE (?:VIEW|TABLE) (\w+)", _DEFINITIONS))
FUNCTIONS = frozenset(re.findall(r"MACRO main\.(\w+)", _DEFINITIONS) + " ".join(_CONSTANT_FUNCTIONS.values()).split())
_FIRST_USER_OID = 16_384
_JSONB = TYPES_BY_OID[3802]
_FIXED_SCHEMAS = {"pg_catalog": 11, "public": 2200, "information_schema": 13_000}


class _Table(NamedTuple):
    """A table in the catalog. `columns` maps names to DuckDB's types. It is empty if they come from a sample."""

    schema: str
    name: str
    description: str | None = None
    columns: Mapping[str, str] = {}
    key: Sequence[str] = ()
    source_types: Mapping[str, SourceType] = {}

    @property
    def path(self) -> str:
        """The name that the table's OID is computed from. The name of a topic cannot contain a slash."""
        return self.name if self.schema == "public" else f"{self.schema}/{self.name}"

    def is_not_null(self, column: str) -> bool:
        """Return whether a column is in the key of a captured table.

        A view's key can be NULL, because GROUP BY puts NULLs into a group. A captured table's other columns can be
        NULL in rows from before a migration, whatever their constraint is now.
        """
        return self.schema != "public" and column in self.key


class CatalogContents:
    """The catalog tables inside one database. Creating an instance creates the tables and their functions."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._stored: dict[str, list[tuple[Any, ...]]] = {}
        self._tables: dict[int, _Table] = {}
        self._has_dialect = False
        macros = "".join(
            f"CREATE MACRO main.{name}(a := NULL, b := NULL, c := NULL) AS {value};"
            for value, names in _CONSTANT_FUNCTIONS.items()
            for name in names.split()
        )
        # `definitions.sql` does not qualify its names with a schema, so it must run after `USE`. Run it on a separate
        # connection, so that `USE` does not change how names are resolved in users' queries.
        with database.duckdb.cursor() as engine:
            engine.execute(f"BEGIN; CREATE SCHEMA {SCHEMA}; USE {SCHEMA}; {macros} {_DEFINITIONS} COMMIT")
        types = [
            (kind.oid, kind.name, kind.sql_name, kind.size, kind.array_oid, kind.element.oid if kind.element else 0)
            for kind in ALL_TYPES
        ]
        self._store("known_types", types)

    def refresh(self, settings: Mapping[str, str]) -> None:
        """Store the session's settings, and the current list of schemas and tables. No topic is read."""
        self._has_dialect = settings.get("moldau.dialect") == "postgres"
        tables = {table.path: table for table in self._list_tables()}
        self._tables = {oid: tables[path] for path, oid in table_oids(tables).items()}
        schemas = table_oids({table.schema for table in tables.values()}) | _FIXED_SCHEMAS
        owners: dict[str, str] = {}  # the first schema on the path that has each name
        for schema in reversed(current_schemas(settings, {table.schema for table in tables.values()})):
            owners |= {table.name: schema for table in tables.values() if table.schema == schema}
        rows = []
        for oid, table in self._tables.items():
            # Ignore a key with unknown columns. Anyone who may write the table's topic can forge its declaration.
            key = table.key if set(table.key) <= set(table.columns) else ()
            numbers = [list(table.columns).index(column) + 1 for column in key]
            is_visible = owners.get(table.name) == table.schema
            schema_oid = schemas[table.schema]
            rows.append((oid, schema_oid, table.schema, table.name, table.description, key, numbers, is_visible))
        self._store("known_schemas", sorted((oid, name) for name, oid in schemas.items()))
        self._store("known_tables", rows)
        self._store("known_settings", list(settings.items()))

    def load_columns(self, topics: Collection[str]) -> list[str]:
        """Store all declared columns, and those of the given topics. Return a warning for each unreadable topic."""
        wanted = set(topics)
        rows = []
        warnings = []
        for oid, table in self._tables.items():
            columns = table.columns
            if not columns and table.path in wanted:
                try:
                    columns = self._sampled_columns(table.name)
                except QueryCancelled:
                    raise
                except QueryError as error:
                    warnings.append(f"{table.name} is shown without columns, because it cannot be read: {error}")
            for number, (name, duckdb_type) in enumerate(columns.items(), 1):
                kind = postgres_type(duckdb_type)
                if self._has_dialect:
                    kind = _type_in_dialect(duckdb_type, table.source_types.get(name))
                rows.append((oid, number, name, kind.oid, kind.modifier, table.is_not_null(name)))
        self._store("known_columns", rows)
        return warnings

    def _list_tables(self) -> Iterable[_Table]:
        views = self._database.views()
        for name in self._database.table_names():
            if view := views.get(name):
                yield _Table("public", name, f"view of the program {view.program}", view.columns, view.key)
            else:
                yield _Table("public", name)
        for (schema, name), table in self._database.captured_tables().items():
            description = f"captured table in the topic {table.topic}"
            yield _Table(schema, name, description, table.columns, table.key, table.source_types)

    def _sampled_columns(self, topic: str) -> dict[str, str]:
        text = f"FROM topic({string_literal(topic)}) LIMIT 0"
        if self._has_dialect:
            sample = self._database.query_translated(text, (), lambda *_: Translated(text, reads_json_members=False))
        else:
            sample = self._database.query(text)
        with sample:
            return dict(zip(sample.columns, sample.types, strict=True))

    def _store(self, table: str, rows: list[tuple[Any, ...]]) -> None:
        """Replace the rows of a table, if they have changed."""
        if self._stored.pop(table, None) != rows:
            engine = self._database.duckdb
            name = f"{SCHEMA}.{table}"
            # DELETE would not free the memory of the old rows.
            engine.execute(f"CREATE OR REPLACE TABLE {name} AS FROM {name} LIMIT 0")
            if rows:
                columns = {f"c{index}": cells for index, cells in enumerate(zip(*rows, strict=True))}
                engine.from_arrow(pa.table(columns)).insert_into(name)
        self._stored[table] = rows


def _type_in_dialect(duckdb_type: str, source: SourceType | None) -> PostgresType:
    """Return the type that a column has in the results of the postgres dialect.

    A char(n) stays text, because its length is unknown. postgres_fdw would read `character` as char(1), and SQLAlchemy
    does not know `bpchar`.
    """
    column = adopted("", duckdb_type)
    name = with_source_type(column, source).type.name
    if name != column.type.name and not name.startswith("bpchar"):
        return postgres_type(POSTGRES_PREFIX + name)
    kind = postgres_type(duckdb_type)
    return _JSONB if kind.name == "json" else kind


def table_oids(names: Iterable[str]) -> dict[str, int]:
    """Give each table an OID that is computed from its name, so that all query processes agree on it.

    The OIDs are even, because the following number belongs to the table's primary key.
    """
    names_by_oid: dict[int, str] = {}
    for name in sorted(names):
        oid = _FIRST_USER_OID + zlib.crc32(name.encode()) % 10**9 * 2
        while oid in names_by_oid:
            oid += 2
        names_by_oid[oid] = name
    return {name: oid for oid, name in names_by_oid.items()}
