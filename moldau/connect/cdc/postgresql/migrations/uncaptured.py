"""Finds the included tables whose changes cannot be captured, for example because they are unlogged or renamed."""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping

from psycopg import sql

from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.postgresql.connections import Connection
from moldau.connect.cdc.postgresql.settings import PostgresSettings

logger = logging.getLogger("moldau.connect")

# Each relation with rows, and the partitioned table to which it belongs. Any other relation is its own root.
_RELATIONS = """
SELECT c.oid, nspname, relname, relkind, relpersistence = 'u', coalesce(pg_partition_root(c.oid)::oid, c.oid)
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind IN ('r', 'p', 'v', 'm', 'f') AND relpersistence <> 't' AND nspname !~ '^(pg_|information_schema$)'
"""
_WITHOUT_LOG = {"v": "a view", "m": "a materialized view", "f": "a foreign table"}
_TABLE = """
SELECT nspname, relname, relpersistence = 'u', relkind = 'p'
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE c.oid = %s OR (nspname = %s AND relname = %s AND relkind IN ('r', 'p'))
ORDER BY nspname = %s AND relname = %s DESC
"""


def uncaptured_tables(
    connection: Connection, settings: PostgresSettings, captured: Collection[TableId], former: Mapping[int, TableId]
) -> dict[TableId, str]:
    """Return why each included table is not captured, and set the gauge `unlogged_tables`.

    `former` has the name under which each table was last captured, by oid. A view counts as included only if
    `table.include.list` names it without a pattern.
    """
    captured = set(captured)
    rows = connection.execute(_RELATIONS).fetchall()
    names = {oid: TableId(schema, name) for oid, schema, name, *_ in rows}
    named = {str(table).lower() for table in settings.named_tables(without=captured)}
    covered = {root for oid, *_, root in rows if names[oid] in captured}
    partitioned = set() if settings.via_root else {root for oid, *_, root in rows if root != oid}
    absent = "there is no such table. Create it, or correct table.include.list"
    reasons = dict.fromkeys(settings.named_tables(without=names.values()), absent)
    unlogged = 0
    for oid, _, _, kind, is_unlogged, root in rows:
        table = names[oid]
        is_named = str(table).lower() in named
        if kind == "r" and is_unlogged and (settings.captures(table) or names[root] in captured):
            unlogged += 1
            reasons[table] = (
                f"{table} is unlogged, so PostgreSQL sends none of its changes. To capture the table, run: "
                f"ALTER TABLE {sql.Identifier(*table).as_string(connection)} SET LOGGED;"
            )
        elif kind in _WITHOUT_LOG and (is_named or names[root] in captured):
            reasons[table] = (
                f"it is {_WITHOUT_LOG[kind]}, whose changes are not in the log. Capture its sources instead"
            )
        elif root in covered:
            continue
        elif settings.via_root and settings.captures(table) and not settings.captures(names[root]):
            if settings.table_include:  # an exclude list that names the root also means its partitions
                reasons[table] = f"it is a partition. Add {names[root]} to table.include.list"
        elif is_named and oid in partitioned:
            reasons[table] = "its changes are published under the names of its partitions. Include them"
        elif oid in former and former[oid] not in captured and _is_renamed_out(settings, former[oid], table):
            reasons[former[oid]] = f"it was renamed to {table}. Include the new name, or exclude the old one"
    settings.gauges["unlogged_tables"] = unlogged
    return reasons


def _is_renamed_out(settings: PostgresSettings, old: TableId, new: TableId) -> bool:
    return settings.captures(old) and not settings.captures(new)


def report_gone(connection: Connection, settings: PostgresSettings, table: TableId, oid: int) -> None:
    """Warn that a table is no longer captured, and say why. `oid` is its last known oid."""
    row = connection.execute(_TABLE, [oid, *table, *table]).fetchone()
    if not settings.captures(table) or (row is not None and row[:3] == (*table, True)):
        return  # No warning is needed: the user has excluded the table, or it is reported as unlogged.
    if row is None:
        event = "was dropped"
    elif (name := TableId(*row[:2])) != table:
        event = f"was renamed to {name}"
    elif row[3] and not settings.via_root:
        event = (
            "is partitioned now, so changes are published under the partitions' names. To keep the old name, set "
            "publish.via.partition.root=true, and run ALTER PUBLICATION "
            f"{sql.Identifier(settings.publication).as_string(connection)} "
            "SET (publish_via_partition_root = true)"
        )
    else:
        event = f"is no longer in publication {settings.publication} under this name"
    settings.counts["lost_tables"] += 1
    settings.history.has_other_tables = True
    logger.warning(
        "%s: the captured table %s %s. The old rows stay in its topic and in sinks; delete them if they are not "
        "needed. If a table with this name is captured later, the connector reads all its rows",
        settings.name,
        table,
        event,
    )
