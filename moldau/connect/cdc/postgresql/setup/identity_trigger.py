"""Manages an event trigger that keeps keyless tables writable when all tables are published.

The trigger gives such tables REPLICA IDENTITY FULL. Polling would be too late, because a migration may create and
update a table in one transaction, or while the connector is stopped. A publication with a list of tables needs no
trigger, but it misses the first changes of each new table.
"""

from __future__ import annotations

import logging
from contextlib import suppress

import psycopg

from moldau.connect.cdc.postgresql.catalog import GENERATED_SINCE
from moldau.connect.cdc.postgresql.connections import Connection
from moldau.connect.cdc.postgresql.settings import PostgresSettings
from moldau.connect.cdc.postgresql.setup.repairs import MANAGED
from moldau.connect.cdc.postgresql.setup.setup_runner import SetupRunner
from moldau.connect.records import Position

logger = logging.getLogger("moldau.connect")

_IS_DEFAULT = "moldau_trigger"
# pg_restore has no option that skips an event trigger, so the dump's table of contents is filtered.
RESTORE = (
    "pg_restore -l DUMP | grep -vE ' moldau_(capture|guard|replica_identity) |[0-9-] PUBLICATION ' > restore.list "
    "&& pg_restore -L restore.list -d DATABASE DUMP"
)
_IS_ENABLED = "SELECT evtenabled <> 'D' FROM pg_event_trigger WHERE evtname = 'moldau_replica_identity'"
_DROP = "DROP FUNCTION moldau_capture.set_identities() CASCADE; DROP SCHEMA moldau_capture;"
# The SQL that creates the event trigger and its function. For security, the function runs with the rights of the user
# who issued the DDL. It also lives in a new schema that nobody else owns. The function skips tables that have generated
# columns or are listed in another publication. REPLICA IDENTITY FULL could make such tables reject writes.
_CREATE = f"""CREATE SCHEMA moldau_capture;
CREATE FUNCTION moldau_capture.set_identities() RETURNS event_trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE keyless regclass;
BEGIN
    FOR keyless IN
        SELECT DISTINCT c.oid FROM pg_event_trigger_ddl_commands() LEFT JOIN pg_partition_tree(objid) ON true
        JOIN pg_class c ON c.oid = coalesce(relid::oid, objid) AND classid = 'pg_class'::regclass
        WHERE relkind = 'r' AND relpersistence = 'p' AND relreplident = 'd'
        AND current_setting('moldau.is_connector', true) IS DISTINCT FROM 'on'
        AND EXISTS (SELECT FROM pg_publication p
                    WHERE puballtables AND obj_description(p.oid, 'pg_publication') = '{MANAGED}')
        AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary AND indimmediate)
        AND NOT EXISTS (SELECT FROM pg_publication_rel WHERE prrelid IN (c.oid, pg_partition_root(c.oid)))
        AND NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attgenerated <> ''
                        AND current_setting('server_version_num')::int >= {GENERATED_SINCE})
    LOOP
        BEGIN
            EXECUTE format('ALTER TABLE %s REPLICA IDENTITY FULL', keyless);
            RAISE NOTICE 'Moldau has given % REPLICA IDENTITY FULL, because it is published without a key', keyless;
        EXCEPTION WHEN OTHERS THEN
            RAISE WARNING 'Moldau could not give % REPLICA IDENTITY FULL: %', keyless, SQLERRM;
        END;
    END LOOP;
END $$;
CREATE EVENT TRIGGER moldau_replica_identity ON ddl_command_end
WHEN TAG IN ('CREATE TABLE', 'CREATE TABLE AS', 'SELECT INTO', 'CREATE SCHEMA', 'ALTER TABLE')
EXECUTE FUNCTION moldau_capture.set_identities();"""


class IdentityTrigger:
    """Creates or drops the event trigger for one connector.

    The trigger makes a restore by the database's owner fail, so an upgrade must not add it. By default, only two kinds
    of connectors create it: a new connector, and a connector that has had the trigger. Their offsets record that.
    """

    def __init__(self, connection: Connection, settings: PostgresSettings, position: Position | None) -> None:
        self._connection = connection
        self._settings = settings
        self._is_default = position is None or _IS_DEFAULT in position

    @property
    def position(self) -> Position:
        """The fields to store in the source offset."""
        return {_IS_DEFAULT: True} if self._is_default else {}

    def keep_tables_writable(self) -> None:
        """Create or drop the trigger. Warn if it was just created, or if it is missing or disabled afterwards."""
        connection = self._connection
        settings = self._settings
        existed = bool(connection.execute(_IS_ENABLED).rowcount)
        self._is_default |= existed
        is_chosen = self._is_default if settings.creates_trigger is None else settings.creates_trigger
        is_wanted = is_chosen and settings.sets_full_identity
        if existed != is_wanted:
            # Ignore errors, because the result is checked below. Another connector may be running the same statements,
            # or the schema may be left over after an administrator dropped the trigger.
            with suppress(psycopg.ProgrammingError, psycopg.IntegrityError, psycopg.InternalError):
                SetupRunner(connection, settings).run(_CREATE if is_wanted else _DROP)
        if connection.execute(_IS_ENABLED).fetchall() != [(True,)]:
            can_choose = settings.sets_full_identity and not is_chosen
            logger.warning(
                "%s publishes all tables without the event trigger moldau_replica_identity. A new table without a key "
                "rejects UPDATE and DELETE until the connector notices the table. To avoid this, drop the publication, "
                "and set publication.autocreate.mode=filtered and snapshot.mode=when_needed%s",
                settings.name,
                ". Or set moldau.event.trigger.enabled=true" if can_choose else "",
            )
        elif not existed:
            logger.warning(
                "%s has created the event trigger moldau_replica_identity to keep new keyless tables writable. To "
                "remove it, set moldau.event.trigger.enabled=false. Only a superuser can restore the trigger and the "
                "publication from a dump. To restore as another user, leave out the trigger and all publications: "
                "%s",
                settings.name,
                RESTORE,
            )
