"""What PostgreSQL's catalog says about tables and types."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.postgresql.connections import Connection
from moldau.connect.cdc.postgresql.pgoutput import Relation, RelationColumn

_COLUMNS = """
SELECT attname, atttypid, atttypmod, attnotnull, pg_get_expr(adbin, adrelid), attgenerated <> '',
       format_type(atttypid, atttypmod),
       (SELECT format('%%s.%%I', collnamespace::regnamespace, collname) FROM pg_collation WHERE oid = attcollation)
FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
WHERE attrelid = %s AND attnum > 0 AND NOT attisdropped ORDER BY attnum
"""
_UNIQUE_INDEXES = """
SELECT indisprimary, indisreplident, ARRAY(
    SELECT attname::text FROM unnest(indkey::int2[]) WITH ORDINALITY k(number, place)
    JOIN pg_attribute ON (attrelid, attnum) = (indrelid, number) WHERE place <= indnkeyatts ORDER BY place)
FROM pg_index JOIN pg_class c ON c.oid = indexrelid
WHERE indrelid = %s AND indisunique AND indisvalid AND indpred IS NULL AND indexprs IS NULL
ORDER BY indisprimary DESC, indisreplident DESC, relname
"""
_TYPE = """
SELECT typname, typtype, typbasetype, typtypmod, CASE WHEN typcategory = 'A' THEN typelem ELSE 0 END,
       ARRAY(SELECT enumlabel::text FROM pg_enum WHERE enumtypid = t.oid ORDER BY enumsortorder)
FROM pg_type t WHERE oid = %s
"""
_TABLE = """
SELECT c.oid, relreplident, relkind = 'p' FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE nspname = %s AND relname = %s AND relkind IN ('r', 'p')
"""
_PUBLISHED_PART = """
SELECT to_jsonb(p) -> 'attnames', to_jsonb(p) ->> 'rowfilter' FROM pg_publication_tables p
WHERE pubname = %s AND schemaname = %s AND tablename = %s
"""


class Type(NamedTuple):
    """A domain has the facts of its base type."""

    name: str
    modifier: int
    element: Type | None = None  # of an array
    labels: Sequence[str] | None = None  # of an enum
    declared_name: str = ""


class ColumnFacts(NamedTuple):
    type_oid: int
    modifier: int
    is_required: bool
    default: str | None  # an SQL expression
    is_generated: bool
    sql_type: str
    collation: str | None


class TableFacts(NamedTuple):
    """As the table is now. Empty if it was dropped."""

    columns: Mapping[str, ColumnFacts]
    key: Sequence[str]  # the primary key, or else a unique index, as in Debezium
    row_key: Sequence[str]  # unique, never NULL, and part of each logged change; empty if there is none


class StoredTable(NamedTuple):
    """A table to read, with the columns and rows that the publication has of it."""

    relation: Relation
    facts: TableFacts
    is_partitioned: bool
    row_filter: str | None


def read_type(connection: Connection, oid: int, modifier: int) -> Type | None:
    """None if the type was dropped."""
    row = connection.execute(_TYPE, [oid]).fetchone()
    if row is None:
        return None
    name, kind, base, base_modifier, element, labels = row
    if kind == "d":
        found = read_type(connection, base, base_modifier if modifier < 0 else modifier)
        return found and found._replace(declared_name=name)
    inner = read_type(connection, element, modifier) if element else None
    return Type(name, modifier, inner, labels if kind == "e" else None, name)


def read_facts(connection: Connection, oid: int) -> TableFacts:
    columns = {name: ColumnFacts(*facts) for name, *facts in connection.execute(_COLUMNS, [oid])}
    indexes = connection.execute(_UNIQUE_INDEXES, [oid]).fetchall()
    identity = next((names for _, is_identity, names in indexes if is_identity), None)
    primary: list[str] = next((names for is_primary, _, names in indexes if is_primary), [])
    return TableFacts(columns, indexes[0][2] if indexes else [], identity or primary)


def read_table(
    connection: Connection, table: TableId, publication: str, *, with_generated: bool = False
) -> StoredTable | None:
    """None if it does not exist. Without generated columns, a row is as pgoutput sends it."""
    row = connection.execute(_TABLE, table).fetchone()
    if row is None:
        return None
    oid, identity, is_partitioned = row
    facts = read_facts(connection, oid)
    published, row_filter = connection.execute(_PUBLISHED_PART, [publication, *table]).fetchone() or (None, None)
    logged = {name for name, each in facts.columns.items() if not each.is_generated}
    shown = logged if published is None else logged & {*published}
    if with_generated and shown == logged:
        shown = set(facts.columns)
    columns = tuple(
        RelationColumn(name, each.type_oid, each.modifier, identity == "f" or name in facts.row_key)
        for name, each in facts.columns.items()
        if name in shown
    )
    return StoredTable(Relation(oid, table, identity, columns), facts, is_partitioned, row_filter)


def may_be_renamed(connection: Connection, table: TableId) -> bool:
    """Whether it got another name, schema or owner after it was created.

    These update the catalog's row for the table's row type, while nothing updates the one for its column `ctid`.
    """
    query = """
    SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_type t ON t.oid = reltype
    JOIN pg_attribute a ON attrelid = c.oid AND attname = 'ctid'
    WHERE nspname = %s AND relname = %s AND NOT (t.xmin = a.xmin AND t.cmin = a.cmin)
    """
    return bool(connection.execute(query, table).rowcount)
