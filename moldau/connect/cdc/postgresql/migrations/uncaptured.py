"""Warns of selected tables whose changes cannot be captured, because they are unlogged, dropped or renamed."""

from __future__ import annotations

import logging
from collections.abc import Iterable

from psycopg import sql

from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.postgresql.connections import Connection
from moldau.connect.cdc.postgresql.migrations.table_state import Observation
from moldau.connect.cdc.postgresql.settings import PostgresSettings

logger = logging.getLogger("moldau.connect")

_UNLOGGED = """
SELECT nspname, relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind = 'r' AND relpersistence = 'u'
"""
_TABLE = """
SELECT nspname, relname, relpersistence = 'u', relkind = 'p'
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE c.oid = %s OR (nspname = %s AND relname = %s AND relkind IN ('r', 'p'))
ORDER BY nspname = %s AND relname = %s DESC
"""


class UncapturedTables:
    """Warns once about each table that cannot be captured, and again if the problem returns later."""

    def __init__(self, connection: Connection, settings: PostgresSettings) -> None:
        self._connection = connection
        self._settings = settings
        self._unlogged: set[TableId] = set()  # the UNLOGGED tables that the user was already warned about

    def report_unlogged(self, captured: Iterable[Observation]) -> None:
        """Warn about selected tables and partitions that are UNLOGGED, because PostgreSQL sends no changes for them."""
        settings = self._settings
        unlogged = set(filter(settings.captures, map(TableId._make, self._connection.execute(_UNLOGGED))))
        unlogged |= {leaf.table for table in captured for leaf in table.leaves.values() if not leaf.is_logged}
        for table in sorted(unlogged - self._unlogged):
            logger.warning(
                "%s: %s is unlogged, so PostgreSQL sends none of its changes, and its rows in sinks become outdated. "
                "To capture the table, run: ALTER TABLE %s SET LOGGED;",
                settings.name,
                table,
                sql.Identifier(*table).as_string(self._connection),
            )
        self._unlogged = unlogged
        settings.gauges["unlogged_tables"] = len(unlogged)

    def report_gone(self, table: TableId, oid: int) -> None:
        """Warn that a table is no longer captured, and say why. `oid` is its last known oid."""
        settings = self._settings
        row = self._connection.execute(_TABLE, [oid, *table, *table]).fetchone()
        if not settings.captures(table) or (row is not None and row[:3] == (*table, True)):
            return  # No warning is needed: the user has excluded the table, or `report_unlogged` warns about it.
        if row is None:
            event = "was dropped"
        elif (name := TableId(*row[:2])) != table:
            event = f"was renamed to {name}"
        elif row[3] and not settings.via_root:
            event = (
                "is partitioned now, so changes are published under the partitions' names. To keep the old name, set "
                "publish.via.partition.root=true, and run ALTER PUBLICATION "
                f"{sql.Identifier(settings.publication).as_string(self._connection)} "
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
