"""Checks that an output topic exists before the first write, if its name was computed from a record.

A write to a missing topic would only show up as a transaction timeout.
"""

from __future__ import annotations

import time

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.diagnostics.permission_check import TOPIC, RequiredAcl, require_permissions

_MISSING_S = 1.0  # how long to cache that a topic is missing
_REMEMBERED_MAX = 10_000


class RouteTargets:
    """Caches which topics exist. Each `WorkerSession` starts with an empty cache, so it notices deleted topics."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._cluster = Admin(connection)
        self._missing_since: dict[str, float | None] = {}  # None if the topic exists

    def exists(self, topic: str) -> bool:
        """Return whether a topic exists. Raise an error if writing to it is denied or the cluster is down."""
        since = self._missing_since.get(topic, -_MISSING_S)
        if since is not None and time.monotonic() - since >= _MISSING_S:
            if len(self._missing_since) >= _REMEMBERED_MAX:
                self._missing_since.clear()
            require_permissions(self._connection, [RequiredAcl("write", TOPIC, topic)])
            since = self._missing_since[topic] = None if self._cluster.has_topic(topic) else time.monotonic()
        return since is None
