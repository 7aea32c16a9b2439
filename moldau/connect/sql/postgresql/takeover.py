"""Ends the transaction of a sink task that froze during a write. The next task would otherwise wait forever.

Server timeouts do not help, because the session may be in the middle of a COPY. Instead, a task takes a shared advisory
lock for each partition in the batch that it writes. These locks block nobody. They only let the next task find the
frozen transaction and end its session.
"""

from __future__ import annotations

import hashlib
import logging
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager

from moldau.connect.sql.postgresql.catalog import Connection

logger = logging.getLogger("moldau.connect")

GRACE_S = 3.0  # how long a slow task gets to finish its batch before its session is ended
_POLL_S = 0.1
_HOLD = "SELECT count(pg_try_advisory_xact_lock_shared(id)) FROM unnest(%s::bigint[]) AS id"
_HOLDERS = """
FROM pg_locks JOIN pg_stat_activity USING (pid)
WHERE locktype = 'advisory' AND objsubid = 1 AND (classid::bigint << 32 | objid::bigint) = ANY (%s::bigint[])
AND datname = current_database() AND usename = current_user AND pid <> pg_backend_pid()
"""


def _ids(schema: str, names: Sequence[str]) -> list[int]:
    """Return the id of an advisory lock for each name."""
    return [int.from_bytes(hashlib.sha256(f"{schema} {name}".encode()).digest()[:8]) >> 1 for name in names]


def hold(connection: Connection, schema: str, names: Sequence[str]) -> None:
    """Mark the transaction with shared advisory locks for these names, so that a later task can find it."""
    # The array is passed as text, because the driver is slow to adapt a list, and this runs for each batch.
    connection.execute(_HOLD, ("{" + ",".join(map(str, _ids(schema, names))) + "}",))


def end_holders(
    connection: Connection, transaction: Callable[[], AbstractContextManager[None]], schema: str, names: Sequence[str]
) -> None:
    """Wait for other transactions of this database user to release their advisory locks on `names`.

    If a transaction still holds a lock after `GRACE_S`, end its session.
    """
    ids = _ids(schema, names)
    deadline = time.monotonic() + GRACE_S
    while time.monotonic() < deadline:
        with transaction():
            if not connection.execute(f"SELECT pid {_HOLDERS}", (ids,)).fetchall():
                return
        time.sleep(_POLL_S)
    with transaction():
        ended = f"SELECT pid, pg_terminate_backend(pid) FROM (SELECT DISTINCT pid {_HOLDERS}) AS holders"
        for pid, _ in connection.execute(ended, (ids,)):
            logger.warning("ended the PostgreSQL session %d of a sink task that no longer owns its partitions", pid)
