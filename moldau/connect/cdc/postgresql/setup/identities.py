"""Sets the replica identities that the user has configured, and FULL for tables without a key."""

from __future__ import annotations

import logging
from collections.abc import Collection, Sequence

import psycopg
from psycopg import sql

from moldau.connect.cdc.postgresql.connections import Connection
from moldau.connect.cdc.postgresql.settings import PostgresSettings
from moldau.connect.cdc.postgresql.setup.setup_runner import IN_USE, SetupRunner
from moldau.connect.cdc.postgresql.setup.table_checks import VIRTUAL, Table
from moldau.core.base.errors import ConfigError

logger = logging.getLogger("moldau.connect")

_FIRST_COLUMN = "SELECT quote_ident(attname) FROM pg_attribute WHERE attrelid = %s AND attnum > 0 AND NOT attisdropped"
_UNUSED_INDEX = """
SELECT FROM pg_index JOIN pg_class ON oid = indexrelid WHERE indrelid = %s AND relname = %s::name AND NOT indisreplident
"""
_CREATED_SINCE = "SELECT attrelid FROM pg_attribute WHERE attname = 'ctid' AND age(xmin) BETWEEN 0 AND age(%s::xid)"
_REJECTED = (psycopg.errors.InvalidColumnReference, psycopg.errors.ObjectNotInPrerequisiteState)


class Identities:
    """Changes the replica identities of tables.

    A change is rolled back if the table would reject writes afterwards. That is hard to predict, because it depends on
    all publications that include the table. So it is tested with EXPLAIN statements.
    """

    def __init__(self, connection: Connection, settings: PostgresSettings) -> None:
        self._connection = connection
        self._settings = settings
        self._runner = SetupRunner(connection, settings)
        # The oids of the tables for which setting REPLICA IDENTITY FULL has failed. They are not retried, because each
        # attempt locks the table.
        self._impossible: set[int] = set()
        self._seen: set[int] | None = None  # the tables at the last call of `spare_existing`
        self._new: set[int] = set()  # the tables that have had no identity since they were created

    def spare_existing(self, tables: Sequence[Table], earlier: Collection[int], horizon: int | None) -> None:
        """Allow REPLICA IDENTITY FULL only for tables that are created without a key after the connector's first start.

        Args:
            tables: All tables of the database.
            earlier: The oids of the tables that were captured so far.
            horizon: The oldest running transaction at the last catalog check, or None at the first start.
        """
        keyless = {table.oid for table in tables if not table.has_identity and table.identity == "d"}
        if self._seen is not None:
            self._new |= keyless - self._seen
        elif horizon is not None:
            self._new = {oid for (oid,) in self._connection.execute(_CREATED_SINCE, [str(horizon)])} - {*earlier}
        self._new &= keyless
        self._seen = {table.oid for table in tables}

    def differs(self, table: Table, kind: str, index: str | None) -> bool:
        """Return whether a table's replica identity differs from the wanted `kind` and `index`.

        One difference is ignored: the table already uses an index as its identity, and the wanted `index` does not
        exist.
        """
        if kind[0].lower() != table.identity:
            return True
        return index is not None and bool(self._connection.execute(_UNUSED_INDEX, [table.oid, index]).rowcount)

    def set_wanted(self, table: Table, kind: str, index: str | None) -> list[str]:
        """Set the replica identity that `replica.identity.autoset.values` names for a table.

        Return the statements that an administrator still has to run. Raise ConfigError if the table would reject writes
        with that identity.
        """
        identity = f"USING INDEX {sql.Identifier(index).as_string(self._connection)}" if index else kind
        statement = f"ALTER TABLE {table.quoted} REPLICA IDENTITY {identity};"
        # This flag keeps Moldau's event trigger from changing a replica identity of DEFAULT back to FULL.
        self._connection.execute("SET moldau.is_connector = on")
        try:
            steps = self._runner.run_exclusive(statement, trial=self._trial(table))
        except _REJECTED as error:
            raise ConfigError(
                f"replica.identity.autoset.values would make {table.id} reject UPDATE and DELETE "
                f"({error.diag.message_detail or error.diag.message_primary}); remove the table from that setting"
            ) from None
        return [f"{statement}  -- or wait: the table is in use, and {IN_USE}"] if steps is None else steps

    def may_set_full(self, table: Table) -> bool:
        """Return whether a table has no replica identity, and the connector may try to set it to FULL."""
        is_allowed = self._settings.sets_full_identity and self._settings.wanted_identity(table.id) is None
        is_allowed = is_allowed and (self._seen is None or table.oid in self._new)
        return is_allowed and not (table.has_identity or VIRTUAL in table.generated or table.oid in self._impossible)

    def set_full(self, table: Table) -> None:
        """Try to give a table REPLICA IDENTITY FULL.

        If the table is locked, a later call can try again. Two failures are final: the connector lacks the right to
        alter the table, or FULL would make the table reject writes. `may_set_full` then returns False for the table.
        """
        statement = f"ALTER TABLE {table.quoted} REPLICA IDENTITY FULL;"
        try:
            steps = self._runner.run_exclusive(statement, trial=self._trial(table))
        except psycopg.errors.UndefinedTable:  # the table was just dropped or renamed
            return
        except _REJECTED:
            steps = [statement]
        if steps:
            self._impossible.add(table.oid)
        elif steps is not None:
            self._settings.counts["identity_repairs"] += 1
            logger.warning(
                "%s has given %s REPLICA IDENTITY FULL, because a published table without a key rejects UPDATE and "
                "DELETE. Once the table has a primary key, you can set REPLICA IDENTITY DEFAULT again. To prevent "
                "such changes, set moldau.replica.identity.full.enabled=false",
                self._settings.name,
                table.id,
            )

    def _trial(self, table: Table) -> str:
        """Return EXPLAIN statements that fail if the table rejects UPDATE or DELETE."""
        if table.is_partitioned:
            return ""
        trial = f"EXPLAIN DELETE FROM ONLY {table.quoted};"
        if column := self._connection.execute(_FIRST_COLUMN, [table.oid]).fetchone():
            trial += f"EXPLAIN UPDATE ONLY {table.quoted} SET {column[0]} = DEFAULT;"
        return trial
