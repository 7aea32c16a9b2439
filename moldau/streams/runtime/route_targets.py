"""Checks a topic that a route has chosen before the first write, which would fail only as a transaction timeout."""

from __future__ import annotations

import time

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.diagnostics.permission_check import TOPIC, RequiredAcl, require_permissions

_MISSING_S = 1.0  # how long a topic is known to be missing
_REMEMBERED_MAX = 10_000


class RouteTargets:
    """Lasts for one session, so that a topic that was deleted is checked again."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._cluster = Admin(connection)
        self._missing_since: dict[str, float | None] = {}  # None: it exists

    def exists(self, topic: str) -> bool:
        """Raises if the program may not write to it, or the cluster does not respond."""
        since = self._missing_since.get(topic, -_MISSING_S)
        if since is not None and time.monotonic() - since >= _MISSING_S:
            if len(self._missing_since) >= _REMEMBERED_MAX:
                self._missing_since.clear()
            require_permissions(self._connection, [RequiredAcl("write", TOPIC, topic)])
            since = self._missing_since[topic] = None if self._cluster.has_topic(topic) else time.monotonic()
        return since is None
