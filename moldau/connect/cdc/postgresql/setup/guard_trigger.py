"""Manages an event trigger that takes a table out of a connector's publication before the table rejects writes.

A published table rejects UPDATE and DELETE as soon as a migration removes its replica identity. Polling would be too
late, because the migration's next statement may be an UPDATE, and the connector may be stopped. The trigger alters no
table. The connector publishes the table again, and reads it again, when the table has an identity.
"""

from __future__ import annotations

import logging
from contextlib import suppress

import psycopg

from moldau.connect.cdc.postgresql.catalog import GENERATED_SINCE
from moldau.connect.cdc.postgresql.connections import Connection
from moldau.connect.cdc.postgresql.settings import PostgresSettings
from moldau.connect.cdc.postgresql.setup.identity_trigger import RESTORE
from moldau.connect.cdc.postgresql.setup.repairs import GUARDED
from moldau.connect.cdc.postgresql.setup.setup_runner import SetupRunner

logger = logging.getLogger("moldau.connect")

_IS_ENABLED = "SELECT evtenabled <> 'D' FROM pg_event_trigger WHERE evtname = 'moldau_guard'"
_DROP = "DROP FUNCTION moldau_guard.unpublish() CASCADE; DROP SCHEMA moldau_guard;"
# The function runs with its creator's rights, because a table's owner may not alter the publication. It therefore has a
# fixed search_path, lives in a new schema that nobody else owns, and runs no code of other users.
_CREATE = f"""CREATE SCHEMA moldau_guard;
CREATE FUNCTION moldau_guard.unpublish() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE publication name; member regclass;
BEGIN
    IF TG_TAG = 'CREATE TABLE' AND NOT EXISTS (
        SELECT FROM pg_event_trigger_ddl_commands() JOIN pg_class c ON c.oid = objid WHERE relispartition) THEN
        RETURN;
    END IF;
    FOR publication, member IN
        SELECT DISTINCT pubname, prrelid FROM pg_class c
        CROSS JOIN LATERAL (VALUES (c.oid), (pg_partition_root(c.oid)::oid)) listed(oid)
        JOIN pg_publication_rel ON prrelid = listed.oid JOIN pg_publication p ON p.oid = prpubid
        LEFT JOIN pg_index ON indrelid = c.oid AND indisvalid AND indimmediate
            AND CASE relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END
        WHERE relkind = 'r' AND relpersistence = 'p' AND (pubupdate OR pubdelete)
        AND obj_description(p.oid, 'pg_publication') = '{GUARDED}'
        AND (relreplident <> 'f' AND indkey IS NULL
             OR current_setting('server_version_num')::int >= {GENERATED_SINCE} AND EXISTS (
                SELECT FROM pg_attribute WHERE attrelid = c.oid AND attgenerated <> '' AND NOT attisdropped
                AND (relreplident = 'f' OR attnum = ANY ((indkey::int2[])[:indnkeyatts - 1]))
                AND attgenerated::text <> to_jsonb(p) ->> 'pubgencols'))
    LOOP
        BEGIN
            EXECUTE format('ALTER PUBLICATION %I DROP TABLE ONLY %s', publication, member);
            RAISE WARNING 'Moldau does not capture % until it has a primary key or a usable replica identity', member;
        EXCEPTION WHEN OTHERS THEN
            RAISE WARNING 'Moldau could not take % out of publication %: %', member, publication, SQLERRM;
        END;
    END LOOP;
END $$;
REVOKE ALL ON FUNCTION moldau_guard.unpublish() FROM PUBLIC;
CREATE EVENT TRIGGER moldau_guard ON ddl_command_end
WHEN TAG IN ('CREATE TABLE', 'CREATE SCHEMA', 'ALTER TABLE', 'DROP INDEX', 'DROP TYPE', 'DROP DOMAIN', 'DROP FUNCTION',
             'DROP COLLATION', 'DROP EXTENSION', 'DROP SCHEMA')
EXECUTE FUNCTION moldau_guard.unpublish();"""


def guard_publications(connection: Connection, settings: PostgresSettings) -> None:
    """Create or drop the trigger, as `moldau.event.trigger.enabled` says. Warn if it is wanted, but does not run."""
    existed = bool(connection.execute(_IS_ENABLED).rowcount)
    is_wanted = settings.creates_trigger is not False
    if existed != is_wanted:
        # Ignore errors, because the result is checked below. Another connector may be running the same statements.
        with suppress(psycopg.ProgrammingError, psycopg.IntegrityError, psycopg.InternalError):
            SetupRunner(connection, settings).run(_CREATE if is_wanted else _DROP)
    if not is_wanted:
        return
    if connection.execute(_IS_ENABLED).fetchall() != [(True,)]:
        logger.warning(
            "%s runs without the event trigger moldau_guard, which only a superuser can create. If a captured table "
            "loses its key, it rejects UPDATE and DELETE until the connector notices. To avoid this, start the "
            "connector once as a superuser, or set REPLICA IDENTITY FULL before you drop a key. "
            "moldau.event.trigger.enabled=false ends this warning",
            settings.name,
        )
    elif not existed:
        logger.warning(
            "%s has created the event trigger moldau_guard to keep tables writable that lose their key. To remove it, "
            "set moldau.event.trigger.enabled=false. Only a superuser can restore the trigger from a dump. To restore "
            "as another user, leave out the trigger and all publications: %s",
            settings.name,
            RESTORE,
        )
