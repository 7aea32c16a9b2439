"""Ends a snapshot's session when its table lock blocks a migration.

The snapshot keeps its locks until it has read all tables. A migration such as ALTER TABLE would wait for that long, and
the application's statements would in turn wait for the migration.
"""

from __future__ import annotations

import time

from moldau.connect.cdc.postgresql.connections import Connection

_WAITING = "SELECT pid FROM pg_locks WHERE NOT granted AND locktype = 'relation' AND %s = ANY(pg_blocking_pids(pid))"


class LockWatch:
    """Terminates a snapshot's session, `reader`, if it blocks another session for too long.

    It checks at intervals of half of `timeout_ms`, through `connection`. A `timeout_ms` of 0 turns this off.
    """

    def __init__(self, connection: Connection, reader: Connection, timeout_ms: int) -> None:
        self._connection = connection
        [(self._reader,)] = reader.execute("SELECT pg_backend_pid()").fetchall()
        self._interval_s = timeout_ms / 2000
        self._due_s = time.monotonic() + self._interval_s
        self._waiting: set[int] = set()

    def gives_way(self) -> bool:
        """Terminate the snapshot's session if another session has waited for its locks since the previous check.

        Return whether the session was terminated.
        """
        if not self._interval_s or time.monotonic() < self._due_s:
            return False
        before = self._waiting
        self._waiting = {pid for (pid,) in self._connection.execute(_WAITING, [self._reader])}
        self._due_s = time.monotonic() + self._interval_s
        if before.isdisjoint(self._waiting):
            return False
        # Closing the connection is not enough, because the server would not notice that during a long sort.
        self._connection.execute("SELECT pg_terminate_backend(%s)", [self._reader])
        return True
