"""Terminates leftover database sessions of this connector's earlier tasks, for example from a frozen worker.

Such sessions hold the replication slot, and during a snapshot also table locks. They are recognized by their
application_name, which is derived from the connector's name and a random id in its offset. The id is needed because two
Connect clusters may have connectors of the same name.
"""

from __future__ import annotations

import hashlib
import logging
import uuid
from contextlib import suppress

import psycopg

from moldau.connect.cdc.postgresql.connections import Connection, Connections
from moldau.connect.cdc.postgresql.settings import PostgresSettings
from moldau.connect.records import Position

logger = logging.getLogger("moldau.connect")

_FIELD = "moldau_owner"
_NAME_CHARACTERS = 40  # the connector's name is shortened, because an application_name has at most 63 bytes
_END_OTHERS = """
SELECT pg_terminate_backend(pid) FROM pg_stat_activity
WHERE application_name = %s AND datname = current_database() AND pid <> pg_backend_pid()
"""


def take_over(
    connections: Connections, settings: PostgresSettings, position: Position | None
) -> tuple[Connection, Position]:
    """Open the task's first connection, and terminate the sessions of the connector's previous task.

    Return the connection, and an entry to store in the offset. The next task uses that entry to find this task's
    sessions.
    """
    if settings.previewing:  # a preview must not terminate the sessions of the running connector
        return connections.open(), {}
    owner = str((position or {}).get(_FIELD) or uuid.uuid4().hex[:16])
    # Include the connector's name, because offsets may be copied to another connector.
    digest = hashlib.sha256(f"{owner} {settings.name} {settings.slot}".encode()).hexdigest()[:12]
    printable = "".join(letter if " " <= letter <= "~" else "?" for letter in settings.name[:_NAME_CHARACTERS])
    connections.application_name = f"moldau {printable} {digest}"
    connection = connections.open()
    # A session of another user cannot be terminated. Ignore that here, because the later error about the busy slot
    # names the session.
    with suppress(psycopg.errors.InsufficientPrivilege):
        if ended := connection.execute(_END_OTHERS, [connections.application_name]).rowcount:
            logger.info("%s has ended %d database sessions of its previous task", settings.name, ended)
    return connection, {_FIELD: owner}
