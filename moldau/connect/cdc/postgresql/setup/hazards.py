"""The connector warns of two set-ups in which its sessions can harm the application.

- Do not connect through a pooler in transaction mode. The sessions turn off timeouts and change other settings.
- Name the standbys in `synchronous_standby_names`. `*` also matches the connector, so commits would wait for it.
"""

from __future__ import annotations

import logging
from contextlib import closing

from moldau.connect.cdc.postgresql.connections import Connection, Connections
from moldau.connect.cdc.postgresql.settings import PostgresSettings

logger = logging.getLogger("moldau.connect")


def check_for_pooler(connections: Connections, settings: PostgresSettings, *, streams: bool) -> None:
    """Warn of a pooler, before any session is configured. Raises ConfigError if it cannot pass the stream on."""
    with closing(connections.connect()) as connection:
        # A pooler gives each client a process id of its own.
        if connection.execute("SELECT pg_backend_pid()").fetchall() == [(connection.info.backend_pid,)]:
            return
    if streams:
        connections.connect(replication=True).close()
    logger.warning(
        "%s connects through a pooler. Unless that is in session mode, the connector loses its session settings, "
        "and other clients get them; connect to PostgreSQL's own port instead",
        settings.name,
    )


def synchronous_standby_warning(connection: Connection) -> str | None:
    """Return the warning for a server that takes any replication session for a synchronous standby."""
    if not connection.execute("SELECT WHERE current_setting('synchronous_standby_names') ~ '[*]'").rowcount:
        return None
    return (
        "synchronous_standby_names has *, which also matches this connector. Commits may then wait for it, also "
        "while it is paused, and not for a real standby. List the names of the standbys in that setting instead"
    )
