"""Builds the statements that remove tables without a key from a publication.

PostgreSQL rejects updates and deletes in a published table without a replica identity. No table can leave a publication
FOR ALL TABLES, so such a publication is replaced by one that lists its tables. The replacement loses no changes.
"""

from __future__ import annotations

from collections.abc import Sequence

from moldau.connect.cdc.postgresql.connections import Connection
from moldau.connect.cdc.postgresql.settings import PostgresSettings
from moldau.connect.cdc.postgresql.setup.table_checks import Table, listed

MANAGED = "Moldau adds the captured tables to this publication"
GUARDED = f"{MANAGED}, while they stay writable"
REPLACES_ALL = "It replaces one FOR ALL TABLES"

_DEFINITION = """
SELECT xmin::text, pubviaroot, to_jsonb(p) ->> 'pubgencols' = 's', concat_ws(', ',
    CASE WHEN pubinsert THEN 'insert' END, CASE WHEN pubupdate THEN 'update' END,
    CASE WHEN pubdelete THEN 'delete' END, CASE WHEN pubtruncate THEN 'truncate' END)
FROM pg_publication p WHERE pubname = %s
"""
_MEMBERS = "SELECT prrelid FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid WHERE pubname = %s"
_OTHER_SLOTS = "SELECT FROM pg_replication_slots WHERE database = current_database() AND slot_name <> %s"


def may_be_shared(connection: Connection, settings: PostgresSettings) -> bool:
    """Return whether the database has other slots, whose readers may use the same publication.

    The server does not record which publications a slot reads.
    """
    return bool(connection.execute(_OTHER_SLOTS, [settings.slot]).rowcount)


def listed_members(connection: Connection, settings: PostgresSettings, tables: Sequence[Table]) -> list[Table]:
    """Return the tables that the publication lists directly, rather than through their schema or parent."""
    oids = {oid for (oid,) in connection.execute(_MEMBERS, [settings.publication])}
    return [table for table in tables if table.oid in oids]


def replacement(
    connection: Connection, settings: PostgresSettings, quoted_name: str, members: Sequence[Table]
) -> list[str]:
    """Return the statements that change a publication from FOR ALL TABLES to a list of tables.

    `members` has the tables. The publication is replaced by a new one with the same options.

    The statements must run in one transaction, so that a publication of this name exists at every point in the log. The
    new publication's comment contains the version of the old publication. From that comment, the connector later knows
    that its tables were published without a gap.
    """
    [(version, via_root, has_generated, operations)] = connection.execute(_DEFINITION, [settings.publication])
    options = [f"publish = '{operations}'"]
    options += ["publish_via_partition_root = true"] * via_root
    options += ["publish_generated_columns = stored"] * bool(has_generated)
    tables = f" FOR TABLE {listed(members)}" if members else ""
    return [
        f"DROP PUBLICATION {quoted_name};",
        f"CREATE PUBLICATION {quoted_name}{tables} WITH ({', '.join(options)});",
        f"COMMENT ON PUBLICATION {quoted_name} IS '{MANAGED}. {REPLACES_ALL}, version {version}';",
    ]


def writers_lock(members: Sequence[Table]) -> str:
    """Return a LOCK statement that keeps writers out of `members` while a publication is replaced.

    Without the lock, a transaction could write before the replacement and commit after it. The server would skip those
    writes, because the new publication had no tables when they were made.
    """
    return f"LOCK {listed(members)} IN SHARE MODE;" if members else ""
