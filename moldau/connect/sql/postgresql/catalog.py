"""Queries of PostgreSQL's catalog: a table's structure, and the transactions that write to it."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import psycopg
import sqlalchemy as sa
from sqlalchemy.dialects import postgresql
from sqlalchemy.types import TypeEngine

from moldau.connect.sql.database import TableTraits
from moldau.connect.sql.postgresql.precision import BaseType

# Selects a table together with its partitions and child tables. For a view, it also selects the underlying tables.
_FAMILY = """
WITH RECURSIVE family(oid) AS (
    SELECT to_regclass(%(table)s)::oid
    UNION
    SELECT member FROM family, LATERAL (
        SELECT inhrelid FROM pg_inherits WHERE inhparent = family.oid
        UNION ALL
        SELECT refobjid FROM pg_rewrite JOIN pg_depend ON classid = 'pg_rewrite'::regclass AND objid = pg_rewrite.oid
        WHERE ev_class = family.oid AND refclassid = 'pg_class'::regclass
    ) AS found(member)
)"""
# Uses locks to find the transactions that write to a table. Until a transaction ends, it holds a lock on each table
# that it has written, and on each sequence that it has used with nextval(). The query looks for locks on the sequence
# of the given column. If that column has no sequence, it looks for locks on any sequence.
_WRITERS = f"""{_FAMILY}, own(oid) AS (
    SELECT sequence FROM pg_attribute, LATERAL (
        SELECT refobjid FROM pg_attrdef JOIN pg_depend ON classid = 'pg_attrdef'::regclass AND objid = pg_attrdef.oid
        WHERE adrelid = attrelid AND adnum = attnum AND refclassid = 'pg_class'::regclass
        UNION ALL
        SELECT objid FROM pg_depend WHERE refclassid = 'pg_class'::regclass AND refobjid = attrelid
        AND refobjsubid = attnum AND classid = 'pg_class'::regclass
    ) AS found(sequence)
    WHERE attrelid = to_regclass(%(table)s) AND attname = %(column)s::name
    AND EXISTS (SELECT FROM pg_sequence WHERE seqrelid = sequence)
)
SELECT DISTINCT virtualtransaction FROM pg_locks
WHERE database = (SELECT oid FROM pg_database WHERE datname = current_database()) AND mode = 'RowExclusiveLock'
AND pid IS DISTINCT FROM pg_backend_pid() AND (
    relation IN (SELECT oid FROM family UNION ALL SELECT oid FROM own)
    OR %(column)s::name IS NOT NULL AND NOT EXISTS (SELECT FROM own) AND relation IN (SELECT seqrelid FROM pg_sequence)
)"""
# Each start time is selected in three forms, because a column without a zone may hold UTC or the connection's local
# time. The start time is NULL for sessions that the user is not allowed to see.
_STARTS = """
SELECT xact_start::timestamptz({precision}), (xact_start AT TIME ZONE 'UTC')::timestamp({precision}),
    xact_start::timestamp({precision})
FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid() AND usesysid IS NOT NULL
AND (xact_start IS NOT NULL OR backend_type IS NULL)
"""
_SHAPE = """
SELECT concat_ws(
    ';', oid, relrowsecurity, relhasrules, relchecks,
    (SELECT sum(indexrelid::bigint) FROM pg_index WHERE indrelid = pg_class.oid),
    (SELECT sum(oid::bigint) FROM pg_trigger WHERE tgrelid = pg_class.oid),
    (SELECT string_agg(concat_ws(' ', attnum, atttypid, atttypmod, attnotnull, attname), ',' ORDER BY attnum)
     FROM pg_attribute WHERE attrelid = pg_class.oid AND attnum > 0 AND NOT attisdropped)
) FROM pg_class WHERE oid = to_regclass(%s)
"""
_TABLE = f"""{_FAMILY}, rules AS (
    SELECT contype, condeferrable, conrelid IN (SELECT oid FROM family) AS is_own,
        confrelid IN (SELECT oid FROM family) AS is_referenced
    FROM pg_constraint WHERE conrelid IN (SELECT oid FROM family) OR confrelid IN (SELECT oid FROM family)
)
SELECT
    relkind IN ('v', 'f') OR relhasrules,
    row_security_active(oid) OR EXISTS (SELECT FROM rules WHERE is_own AND (is_referenced OR condeferrable))
        OR EXISTS (SELECT FROM pg_trigger WHERE tgrelid IN (SELECT oid FROM family) AND NOT tgisinternal),
    EXISTS (SELECT FROM rules WHERE is_referenced OR contype = 'x'),
    relkind = 'p' OR EXISTS (SELECT FROM rules WHERE is_own AND contype IN ('c', 'f')),
    has_database_privilege(current_database(), 'TEMPORARY'),
    EXISTS (SELECT FROM pg_constraint WHERE condeferred)
FROM pg_class WHERE oid = to_regclass(%(table)s)
"""
# The foreign key actions 'a' (NO ACTION) and 'r' (RESTRICT) do not cascade.
_REPLICATION = f"""{_FAMILY}, rules AS (
    SELECT *, contype = 'f' AND confrelid IN (SELECT oid FROM family) AS is_referenced FROM pg_constraint
    WHERE conrelid IN (SELECT oid FROM family) OR confrelid IN (SELECT oid FROM family)
)
SELECT
    EXISTS (SELECT FROM rules WHERE contype = 'f' OR (condeferrable AND contype IN ('u', 'x'))),
    EXISTS (SELECT FROM rules WHERE is_referenced AND confdeltype NOT IN ('a', 'r')),
    EXISTS (
        SELECT FROM rules JOIN pg_index ON indexrelid = conindid
        WHERE is_referenced AND confupdtype NOT IN ('a', 'r') AND NOT indisprimary
    ),
    EXISTS (
        SELECT FROM pg_trigger WHERE tgrelid IN (SELECT oid FROM family) AND NOT tgisinternal AND tgenabled <> 'D'
    )
"""
_ANCESTORS = """
WITH RECURSIVE pairs(child, ancestor) AS (
    SELECT inhrelid, inhparent FROM pg_inherits
    UNION
    SELECT child, inhparent FROM pairs JOIN pg_inherits ON inhrelid = ancestor
)
SELECT own_schema.nspname, own.relname, other_schema.nspname, other.relname FROM pairs
JOIN pg_class AS own ON own.oid = child AND own.relispartition AND own.relkind IN ('r', 'p', 'f')
JOIN pg_namespace AS own_schema ON own_schema.oid = own.relnamespace
JOIN pg_class AS other ON other.oid = ancestor
JOIN pg_namespace AS other_schema ON other_schema.oid = other.relnamespace
"""
_UNIQUE = f"""{_FAMILY}
SELECT indimmediate, CASE WHEN indexprs IS NULL AND indpred IS NULL THEN ARRAY(
    SELECT attname::text FROM pg_attribute
    WHERE attrelid = indrelid AND attnum = ANY ((indkey::int2[])[0:indnkeyatts - 1])
) END FROM pg_index WHERE indisunique AND indrelid IN (SELECT oid FROM family)
"""
# Tables with inheritance children are excluded, because a unique index does not cover the children's rows.
_IS_UNIQUE = """
SELECT FROM pg_index JOIN pg_class ON oid = indrelid JOIN pg_attribute ON attrelid = indrelid AND attnum = indkey[0]
WHERE indrelid = to_regclass(%s) AND attname = %s AND indisunique AND indisvalid AND indnkeyatts = 1
AND indpred IS NULL AND (relkind = 'p' OR NOT relhassubclass)
"""
_COLUMNS = """
WITH RECURSIVE types(number, type, modifier, is_array, in_domain, depth) AS (
    SELECT attnum, atttypid, atttypmod, false, false, 0 FROM pg_attribute
    WHERE attrelid = to_regclass(%(table)s) AND attnum > 0 AND NOT attisdropped
    UNION ALL
    SELECT number, CASE WHEN typtype = 'd' THEN typbasetype ELSE typelem END, greatest(modifier, typtypmod),
        is_array OR typtype <> 'd', in_domain OR typtype = 'd', depth + 1
    FROM types JOIN pg_type ON oid = type WHERE typtype = 'd' OR (typcategory = 'A' AND typlen = -1)
)
SELECT DISTINCT ON (number) attname::text, typname::text, modifier, is_array,
    format_type(type, modifier), format_type(type, -1), attnotnull, in_domain, attgenerated <> '',
    atthasdef OR attidentity <> '',
    attidentity <> '' OR coalesce(pg_get_expr(adbin, adrelid) LIKE '%%nextval(%%', false),
    coalesce((SELECT collisdeterministic FROM pg_collation WHERE oid = attcollation), true)
FROM types JOIN pg_type ON pg_type.oid = type
JOIN pg_attribute ON attrelid = to_regclass(%(table)s) AND attnum = number
LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum
ORDER BY number, depth DESC
"""
_BASE_TYPES: dict[str, TypeEngine[Any]] = {
    "bool": sa.Boolean(),
    "int2": sa.SmallInteger(),
    "int4": sa.Integer(),
    "int8": sa.BigInteger(),
    "float4": sa.REAL(),
    "float8": sa.Double(),
    "numeric": sa.Numeric(),
    "text": sa.Text(),
    "varchar": sa.Text(),
    "bytea": sa.LargeBinary(),
    "date": sa.Date(),
    "time": sa.Time(),
    "timetz": sa.Time(timezone=True),
    "timestamp": sa.DateTime(),
    "timestamptz": sa.DateTime(timezone=True),
    "interval": postgresql.INTERVAL(),
    "json": sa.JSON(),
    "jsonb": postgresql.JSONB(),
    "uuid": sa.Uuid(),
}
# For these types, PostgreSQL and Python always agree on whether two converted values are equal.
_COMPARABLE = frozenset(
    {"bool", "int2", "int4", "int8", "numeric", "text", "varchar", "bytea", "date", "timestamp", "timestamptz", "uuid"}
)

Connection = psycopg.Connection[Any]


def shape(connection: Connection, table: str) -> object:
    """Return a fingerprint of a table's columns, indexes, triggers and constraints. `table` is quoted."""
    row = connection.execute(_SHAPE, (table,)).fetchone()
    return None if row is None else row[0]


def writers(connection: Connection, table: str, counting: str | None) -> frozenset[str]:
    """Return the running transactions that write to a table or use the sequence of its column `counting`.

    If that column has no sequence of its own, the use of any sequence counts.
    """
    return frozenset(row[0] for row in connection.execute(_WRITERS, {"table": table, "column": counting}))


def starts(connection: Connection, precision: int, has_zone: bool) -> set[datetime | None]:
    """Return the start times of the other running transactions, as a timestamp column would store them.

    The set contains None if the user may not see some sessions.
    """
    rows = connection.execute(_STARTS.format(precision=precision))
    return {start for row in rows for start in (row[:1] if has_zone else row[1:])}


def is_unique(connection: Connection, table: str, column: str) -> bool:
    """Return whether an index makes the column unique across all rows returned by a query of the table."""
    return bool(connection.execute(_IS_UNIQUE, (table, column)).fetchall())


def ancestors(connection: Connection) -> list[tuple[str, str, str, str]]:
    """Return (schema, name, ancestor's schema, ancestor's name) for every ancestor of each table partition."""
    return connection.execute(_ANCESTORS).fetchall()


def describe(connection: Connection, table: str) -> tuple[TableTraits, dict[str, BaseType]]:
    """Return the properties that decide how a table may be written, and the base types of its columns.

    The properties include the table's constraints, unique indexes and triggers. The table must exist.
    """
    args = {"table": table}
    [(is_view, row_by_row, is_ordered, has_checks, can_stage, any_deferred)] = connection.execute(_TABLE, args)
    indexes = connection.execute(_UNIQUE, args).fetchall()
    [(depends_on_order, on_delete, on_update, has_triggers)] = connection.execute(_REPLICATION, args)
    types: dict[str, BaseType] = {}
    not_null = set()
    required = set()
    numbered = set()
    comparable = set()
    loose = set()
    for name, base, modifier, is_array, declared, unlimited, *flags in connection.execute(_COLUMNS, args).fetchall():
        is_not_null, in_domain, is_generated, has_default, has_sequence, is_deterministic = flags
        brackets = "[]" if is_array else ""
        types[name] = BaseType(base, modifier, is_array, declared + brackets, unlimited + brackets)
        has_checks = has_checks or is_generated or in_domain
        if is_not_null:
            not_null.add(name)
        if is_not_null and not has_default:
            required.add(name)
        if has_sequence:
            numbered.add(name)
        if base in _COMPARABLE and is_deterministic and not is_array:
            comparable.add(name)
        if (base == "citext" or not is_deterministic) and not is_array:
            loose.add(name)
    traits = TableTraits(
        is_view=is_view,
        row_by_row=is_view or row_by_row,
        is_ordered=is_ordered,
        has_checks=has_checks,
        # Consider the deferred constraints of all tables, because triggers and cascades can write to any table.
        defers=any_deferred and (is_view or row_by_row or is_ordered),
        can_stage=can_stage,
        unique=frozenset(frozenset(columns or ()) for _, columns in indexes),
        deferrable=frozenset(frozenset(columns or ()) for is_immediate, columns in indexes if not is_immediate),
        depends_on_order=depends_on_order,
        cascades=frozenset(["delete"] * on_delete + ["update"] * on_update),
        has_triggers=has_triggers,
        not_null=frozenset(not_null),
        required=frozenset(required),
        numbered=frozenset(numbered),
        comparable=frozenset(comparable),
        loose=frozenset(loose),
    )
    return traits, types


def result_type(column: psycopg.Column) -> TypeEngine[Any]:
    """Return the SQLAlchemy type for a column of a query's result."""
    if (known := psycopg.postgres.types.get(column.type_code)) is None:
        return sa.types.NullType()
    base = _BASE_TYPES.get("text" if known.name == "bpchar" else known.name, sa.types.NullType())
    if known.name == "numeric":
        base = sa.Numeric(column.precision, column.scale)
    elif isinstance(base, sa.DateTime | sa.Time):
        kind = postgresql.TIMESTAMP if isinstance(base, sa.DateTime) else postgresql.TIME
        base = kind(timezone=base.timezone, precision=column.precision)
    return sa.ARRAY(base) if column.type_code == known.array_oid else base


def underlying(type_: BaseType) -> TypeEngine[Any] | None:
    """Return the SQLAlchemy type for a domain's base type, or None if values cannot be converted for it."""
    base = _BASE_TYPES.get(type_.name)
    return sa.ARRAY(base) if base is not None and type_.is_array else base
