"""Warns of two setups in which the connector's sessions can harm the application.

- A pooler in transaction mode passes the connector's session settings, such as disabled timeouts, to other clients.
- `*` in `synchronous_standby_names` also matches the connector, so commits would wait for it.
"""

from __future__ import annotations

import logging
from contextlib import closing

from moldau.connect.cdc.postgresql.connections import Connection, Connections
from moldau.connect.cdc.postgresql.settings import PostgresSettings

logger = logging.getLogger("moldau.connect")


def check_for_pooler(connections: Connections, settings: PostgresSettings, *, streams: bool) -> None:
    """Warn if the connection goes through a pooler. Call this before any session is configured.

    Raise ConfigError if the connector `streams` and the pooler does not support replication.
    """
    with closing(connections.connect()) as connection:
        # Detect a pooler by the process id. A pooler gives the client an id that differs from pg_backend_pid().
        if connection.execute("SELECT pg_backend_pid()").fetchall() == [(connection.info.backend_pid,)]:
            return
    if streams:
        connections.connect(replication=True).close()
    logger.warning(
        "%s connects through a pooler. If the pooler is not in session mode, the connector's session settings "
        "leak to other clients; connect to PostgreSQL's own port instead",
        settings.name,
    )


def synchronous_standby_warning(connection: Connection) -> str | None:
    """Return a warning if the server would treat the connector as a synchronous standby, and else None."""
    if not connection.execute("SELECT WHERE current_setting('synchronous_standby_names') ~ '[*]'").rowcount:
        return None
    return (
        "synchronous_standby_names has *, so this connector counts as a standby. Commits may wait for the connector "
        "instead of a real standby, even while the connector is paused. Replace * with the names of the standbys"
    )
