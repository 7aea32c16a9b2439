"""Builds a new version of a view in a separate PostgreSQL schema, and then switches to it.

The staged tables have their normal names, in the schema `moldau_HASH_vN`, which comes first in the build's
`search_path`. A handler that uses a live table during the build is rolled back.

The switch moves the tables to the live schema with their indexes, constraints, sequences and types, and copies no rows.
It keeps SQL views, table grants and unchanged enums. Any other object that depends on the old tables makes the switch
fail.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

from sqlalchemy import Connection, Table, event, text
from sqlalchemy.dialects.postgresql import CreateEnumType
from sqlalchemy.schema import CreateSequence

from moldau.eventstore.errors import StoreError
from moldau.eventstore.projections.database import quoted, run_sql
from moldau.eventstore.projections.staging import by_metadata

# How long the switch to the new tables waits for a lock. The timeout is short, because new readers are blocked during
# the wait. It is also below `deadlock_timeout`, so that a deadlock aborts the switch and not a reader.
_LOCK_TIMEOUT = "300ms"

_IN_SCHEMA = "(SELECT oid FROM pg_namespace WHERE nspname = :schema)"
_NAMED = f"c.relnamespace = {_IN_SCHEMA} AND c.relname = ANY(:names)"
_OBJECTS = f"""
    SELECT CASE relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END, relname FROM pg_class c
    WHERE relnamespace = {_IN_SCHEMA} AND (relkind IN ('r', 'p') OR relkind = 'S' AND NOT EXISTS (
        SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype IN ('a', 'i')))
    UNION ALL SELECT 'TYPE', typname FROM pg_type WHERE typnamespace = {_IN_SCHEMA} AND typtype IN ('e', 'd')"""
_UNUSED_TYPES = f"""
    SELECT typname FROM pg_type t WHERE typnamespace = {_IN_SCHEMA} AND typtype IN ('e', 'd')
    AND NOT EXISTS (SELECT FROM pg_depend WHERE refobjid IN (t.oid, t.typarray) AND deptype = 'n')"""
_LABELS = "SELECT enumlabel FROM pg_enum WHERE enumtypid = to_regtype(:name) ORDER BY enumsortorder"
_TOUCHED = (
    f"SELECT relname FROM pg_locks l JOIN pg_class c ON c.oid = l.relation WHERE pid = pg_backend_pid() AND {_NAMED}"
)
_ROW_SECURITY = f"SELECT relname FROM pg_class c WHERE {_NAMED} AND relrowsecurity"
_GRANTS = f"""
    SELECT relname, privilege_type, CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END, is_grantable
    FROM pg_class c, aclexplode(coalesce(relacl, acldefault('r', relowner))) WHERE {_NAMED}"""
_VIEWS = f"""
    SELECT DISTINCT v.oid::regclass::text, array_to_string(v.reloptions, ','), pg_get_viewdef(v.oid)
    FROM pg_class c JOIN pg_depend d ON d.refobjid = c.oid AND d.classid = 'pg_rewrite'::regclass
    JOIN pg_rewrite r ON r.oid = d.objid JOIN pg_class v ON v.oid = r.ev_class AND v.relkind = 'v' WHERE {_NAMED}"""


class PostgreSQLStaging:
    """Stages the tables of a view's new version in a separate PostgreSQL schema."""

    def __init__(self, connection: Connection, name: str, tables: Sequence[Table]) -> None:
        """Prepare to build the tables of a view's new version in the separate PostgreSQL schema `name`."""
        self._connection = connection
        self._schema = name
        self._tables = tables
        self._run = partial(run_sql, connection)
        self._path, default = self._query("SELECT current_setting('search_path'), current_schema()")[0]
        schemas = {connection.schema_for_object(table) or default for table in tables} or {default}
        if len(schemas) > 1:
            raise StoreError(f"a new version needs all its tables in one schema, not in {', '.join(sorted(schemas))}")
        self._live_schema: str = schemas.pop()
        # Translate only schema-qualified tables. Unqualified names use the search path, so they can still refer to
        # tables outside the view.
        self._translated = {table.schema: name for table in tables if connection.schema_for_object(table)}

    def create(self, live: Sequence[str]) -> None:
        """Create the staging schema and the new version's empty tables."""

        def skip_shared(_connection: Connection, statement: Any, *parameters: Any) -> tuple[Any, ...]:
            return text("SELECT 1") if self._is_shared(statement) else statement, *parameters[:2]

        self._run(f"CREATE SCHEMA {quoted(self._schema)}")
        with self._search_path():
            event.listen(self._connection, "before_execute", skip_shared, retval=True)
            for metadata, tables in by_metadata(self._tables):
                metadata.create_all(self._connection, tables, checkfirst=False)
        # Drop the types that `create_all` has created for other tables of the same MetaData.
        for (name,) in self._query(_UNUSED_TYPES, schema=self._schema):
            self._run(f"DROP TYPE {quoted(self._schema, name)}")
        self._require_row_security(live)

    @contextmanager
    def redirected(self, live: Sequence[str]) -> Iterator[None]:
        """Make SQL in the `with` block use the new version's tables. Raise StoreError if it has used a live table."""
        with self._search_path():
            yield
        for (name,) in self._query(_TOUCHED, schema=self._live_schema, names=list(live)):
            raise StoreError(
                f"a handler used the live table {self._live_schema}.{name} while building a new version, so its "
                "changes were rolled back. In raw SQL, name the view's tables directly and without their schema"
            )

    def replace(self, live: Sequence[str]) -> None:
        """Replace the live tables with the staged ones, keeping their grants and SQL views."""
        home = self._live_schema
        staged = self._schema
        old = f"{self._schema}_old"
        self._require_row_security(live)
        new = [tuple(row) for row in self._query(_OBJECTS, schema=staged)]
        wanted = {*new, *(("TABLE", name) for name in live)}
        replaced = [(kind, name) for kind, name in self._query(_OBJECTS, schema=home) if (kind, name) in wanted]
        for table, privilege, role, may_grant in self._query(_GRANTS, schema=home, names=list(live)):
            if ("TABLE", table) in new:
                option = " WITH GRANT OPTION" if may_grant else ""
                self._run(f"GRANT {privilege} ON {quoted(staged, table)} TO {role}{option}")
        for table in self._tables:
            self._run(f"ANALYZE {quoted(staged, table.name)}")
        self._run(f"SET LOCAL lock_timeout = '{_LOCK_TIMEOUT}'")
        views = self._query(_VIEWS, schema=home, names=list(live))
        self._run(f"CREATE SCHEMA {quoted(old)}")
        for kind, name in replaced:
            self._run(f"ALTER {kind} {quoted(home, name)} SET SCHEMA {quoted(old)}")
        for kind, name in new:
            self._run(f"ALTER {kind} {quoted(staged, name)} SET SCHEMA {quoted(home)}")
        for name, options, query in views:  # Redefine the SQL views, because they still refer to the old tables.
            self._run(f"CREATE OR REPLACE VIEW {name} {f'WITH ({options})' if options else ''} AS {query}")
        # Without CASCADE, any other dependent object makes the switch fail instead of being dropped silently.
        for dropped in ("TABLE", "SEQUENCE", "TYPE"):
            if names := [quoted(old, name) for kind, name in replaced if kind == dropped]:
                self._run(f"DROP {dropped} {', '.join(names)}")
        self._run(f"DROP SCHEMA {quoted(old)}, {quoted(staged)}")

    def drop(self) -> None:
        self._run(f"DROP SCHEMA IF EXISTS {quoted(self._schema)} CASCADE")

    def _is_shared(self, statement: Any) -> bool:
        """Return whether a statement creates a shared object.

        Shared objects are the sequences of other tables, and enums that already exist with the same labels. They do not
        belong in the temporary schema of the view's new version.
        """
        if isinstance(statement, CreateSequence):
            return not any(column.default is statement.element for table in self._tables for column in table.columns)
        if isinstance(statement, CreateEnumType) and (enum := statement.element).schema not in self._translated:
            name = quoted(enum.schema, enum.name) if enum.schema else quoted(enum.name)
            return [label for (label,) in self._query(_LABELS, name=name)] == list(enum.enums)
        return False

    def _require_row_security(self, live: Sequence[str]) -> None:
        """Raise StoreError if a live table has row-level security and its staged version does not.

        The switch would otherwise show readers the rows that a policy hides from them.
        """
        kept = [table.name for table in self._tables if table.name in live]
        before = {name for (name,) in self._query(_ROW_SECURITY, schema=self._live_schema, names=kept)}
        after = {name for (name,) in self._query(_ROW_SECURITY, schema=self._schema, names=kept)}
        if lost := before - after:
            raise StoreError(
                f"the table {min(lost)} has row-level security and its new version has none: enable it, with its "
                "policies, in an `after_create` DDL event of the Table"
            )

    @contextmanager
    def _search_path(self) -> Iterator[None]:
        """Make table names resolve to the staging schema while the block runs."""
        connection = self._connection
        set_path = "SELECT set_config('search_path', :path, true)"
        original = connection.get_execution_options().get("schema_translate_map")
        self._query(set_path, path=f"{quoted(self._schema)}, {self._path}")
        if self._translated:
            connection.execution_options(schema_translate_map={**(original or {}), **self._translated})
        yield
        connection.execution_options(schema_translate_map=original)
        self._query(set_path, path=self._path)

    def _query(self, query: str, **values: Any) -> Sequence[Any]:
        return self._connection.execute(text(query), values).all()
