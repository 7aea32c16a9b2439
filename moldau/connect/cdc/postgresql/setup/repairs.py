"""A published table rejects UPDATE and DELETE if it is created without a key, or loses its key.

On PostgreSQL 18, so does a table with `REPLICA IDENTITY FULL` and a virtual generated column.

A connector that has created a publication `FOR ALL TABLES` prevents this with the event trigger
`moldau_replica_identity`, whose function is in the schema `moldau_capture`. When a statement creates or alters a table
and leaves it without a key, the trigger gives it `REPLICA IDENTITY FULL`, even if it is not captured. That identity
stays when the table gets a key. The trigger skips tables that another publication lists, and on PostgreSQL 18 tables
with generated columns. It does nothing once the publication is gone. `moldau.replica.identity.full.enabled=false`
removes it.

A running connector that has created the publication repairs the other cases within `table.poll.interval.ms`. Otherwise
it logs the statements.

- A captured table gets `REPLICA IDENTITY FULL`, which counts as `identity_repairs`. If that is impossible or turned
  off, the table leaves the publication, and the task stops with the statement to run.
- Any other table leaves the publication, which counts as `publication_repairs`.

To take a table out, the connector replaces `FOR ALL TABLES` by a list, as `filtered` has; no change is lost. The list
keeps the tables that are not captured if the database has other slots. PostgreSQL rejects `SET UNLOGGED`, and
`SET EXPRESSION` of a virtual column, on a listed table.

Implementation:
The statements that take tables out of a publication, once it makes them reject UPDATE and DELETE.
"""

from __future__ import annotations

from collections.abc import Sequence

from moldau.connect.cdc.postgresql.connections import Connection
from moldau.connect.cdc.postgresql.settings import PostgresSettings
from moldau.connect.cdc.postgresql.setup.table_checks import Table, listed

MANAGED = "Moldau adds the captured tables to this publication"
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
    """Return whether another program may read the publication. The server does not record who does."""
    return bool(connection.execute(_OTHER_SLOTS, [settings.slot]).rowcount)


def listed_members(connection: Connection, settings: PostgresSettings, tables: Sequence[Table]) -> list[Table]:
    """Return those of `tables` that the publication names itself, rather than their schema or parent."""
    oids = {oid for (oid,) in connection.execute(_MEMBERS, [settings.publication])}
    return [table for table in tables if table.oid in oids]


def replacement(
    connection: Connection, settings: PostgresSettings, quoted_name: str, members: Sequence[Table]
) -> list[str]:
    """Return the statements that replace a publication FOR ALL TABLES by one of `members`, with the same options.

    They must be one transaction, so that the stream finds a publication of this name at each change. The comment
    tells `table_state` that the members were published without a gap.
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
    """Return the statement that keeps a transaction that writes to `members` from spanning a replacement.

    The server would look for its earlier changes in the new publication, which had no tables then, and skip them.
    """
    return f"LOCK {listed(members)} IN SHARE MODE;" if members else ""
