"""Fills PostgreSQL's catalog with the topics and views that one user may see.

The file `definitions.sql` defines the catalog as views over four small tables. This module writes those tables.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Collection, Iterable, Mapping
from importlib.resources import files
from typing import Any

import pyarrow as pa

from moldau.client.views.declaration import ViewDeclaration
from moldau.sql.database import Database
from moldau.sql.errors import QueryCancelled, QueryError
from moldau.sql.postgres.types import TYPES_BY_OID, postgres_type
from moldau.sql.syntax import string_literal

SCHEMA = "postgres_catalog"
_DEFINITIONS = files(__package__).joinpath("definitions.sql").read_text()
# These functions return a constant for any arguments, because Moldau lacks the objects that they describe.
_CONSTANT_FUNCTIONS = {
    "NULL::TEXT": "pg_get_expr pg_get_viewdef pg_get_serial_sequence pg_get_statisticsobjdef_columns pg_get_partkeydef "
    "pg_get_function_result pg_get_function_arguments pg_get_triggerdef pg_get_ruledef pg_tablespace_location",
    "NULL::BIGINT": "pg_table_size pg_relation_size pg_total_relation_size pg_indexes_size pg_database_size "
    "pg_partition_ancestors pg_stat_get_numscans",
    "0": "pg_backend_pid",
    "false": "pg_relation_is_publishable pg_is_in_recovery",
    "'UTF8'": "pg_encoding_to_char pg_client_encoding",
    "current_user": "pg_get_userbyid",
}
TABLES = frozenset(re.findall(r"CREATE (?:VIEW|TABLE) (\w+)", _DEFINITIONS))
FUNCTIONS = frozenset(re.findall(r"MACRO main\.(\w+)", _DEFINITIONS) + " ".join(_CONSTANT_FUNCTIONS.values()).split())
_FIRST_USER_OID = 16_384


class CatalogContents:
    """The catalog tables inside one database. Creating an instance creates the tables and their functions."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._stored: dict[str, list[tuple[Any, ...]]] = {}
        self._oids: dict[str, int] = {}
        self._views: Mapping[str, ViewDeclaration] = {}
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
            for kind in TYPES_BY_OID.values()
        ]
        self._store("known_types", types)

    def refresh(self, settings: Mapping[str, str]) -> None:
        """Store the session's settings, and the current list of topics and views. No topic is read."""
        self._oids = table_oids(self._database.table_names())
        self._views = self._database.views()
        tables: list[tuple[Any, ...]] = []
        for name, oid in self._oids.items():
            if view := self._views.get(name):
                # Ignore a key with unknown columns. Anyone who may write the view's topic can forge its declaration.
                key = view.key if set(view.key) <= set(view.columns) else ()
                numbers = [list(view.columns).index(column) + 1 for column in key]
                tables.append((oid, name, f"view of the program {view.program}", key, numbers))
            else:
                tables.append((oid, name, None, [], []))
        self._store("known_tables", tables)
        self._store("known_settings", list(settings.items()))

    def load_columns(self, topics: Collection[str]) -> list[str]:
        """Store the columns of all views and of the given topics. Return a warning for each unreadable topic."""
        columns = {name: list(view.columns.items()) for name, view in self._views.items() if name in self._oids}
        warnings = []
        for topic in sorted(set(topics) - set(columns)):
            try:
                with self._database.query(f"FROM topic({string_literal(topic)}) LIMIT 0") as sample:
                    columns[topic] = list(zip(sample.columns, sample.types, strict=True))
            except QueryCancelled:
                raise
            except QueryError as error:
                warnings.append(f"{topic} is shown without columns, because it cannot be read: {error}")
        rows = [
            (self._oids[table], number, name, (kind := postgres_type(duckdb_type)).oid, kind.modifier)
            for table in columns
            for number, (name, duckdb_type) in enumerate(columns[table], 1)
        ]
        self._store("known_columns", rows)
        return warnings

    def _store(self, table: str, rows: list[tuple[Any, ...]]) -> None:
        """Replace the rows of a table, if they have changed."""
        if self._stored.pop(table, None) != rows:
            engine, name = self._database.duckdb, f"{SCHEMA}.{table}"
            # DELETE would not free the memory of the old rows.
            engine.execute(f"CREATE OR REPLACE TABLE {name} AS FROM {name} LIMIT 0")
            if rows:
                columns = {f"c{index}": cells for index, cells in enumerate(zip(*rows, strict=True))}
                engine.from_arrow(pa.table(columns)).insert_into(name)
        self._stored[table] = rows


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
