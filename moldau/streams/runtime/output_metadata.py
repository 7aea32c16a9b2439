"""Looks up an output topic before the first write, if its name or a record's partition is computed by the program.

A write to a missing topic would only show up as a transaction timeout.
"""

from __future__ import annotations

import time

from moldau.client.admin.admin_client import Admin
from moldau.client.admin.propagation import retry_while
from moldau.client.config import Connection
from moldau.client.diagnostics.permission_check import TOPIC, RequiredAcl, require_permissions
from moldau.client.errors import NotFound
from moldau.streams.errors import WriteFailed

_MISSING_S = 1.0  # how long to cache that a topic is missing
_CREATION_S = 2.0  # how long to wait for a topic that the broker creates; the next session tries again
_REMEMBERED_MAX = 10_000


class OutputMetadata:
    """Caches which topics exist, and their partition counts. Each `WorkerSession` starts with an empty cache."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._cluster = Admin(connection)
        self._missing_since: dict[str, float | None] = {}  # None if the topic exists
        self._counts: dict[str, int] = {}

    def exists(self, topic: str) -> bool:
        """Return whether a topic exists. Raise an error if writing to it is denied or the cluster is down."""
        since = self._missing_since.get(topic, -_MISSING_S)
        if since is not None and time.monotonic() - since >= _MISSING_S:
            if len(self._missing_since) >= _REMEMBERED_MAX:
                self._missing_since.clear()
            require_permissions(self._connection, [RequiredAcl("write", TOPIC, topic)])
            since = self._missing_since[topic] = None if self._cluster.has_topic(topic) else time.monotonic()
        return since is None

    def partition_count(self, topic: str) -> int:
        """Return a topic's number of partitions. Raise WriteFailed if it is missing and not auto-created."""
        if topic not in self._counts:
            if len(self._counts) >= _REMEMBERED_MAX:
                self._counts.clear()
            if not self.exists(topic):  # A producer's request for metadata lets the broker create the topic.
                self._connection.producer({}).list_topics(topic, self._connection.timeout_s)
            try:
                (found,) = retry_while(NotFound, lambda: self._cluster.topics([topic]), _CREATION_S)
            except NotFound:
                raise WriteFailed(
                    f"topic {topic} does not exist, and the cluster does not auto-create it: create it, or pass "
                    "create=True to to()"
                ) from None
            self._counts[topic] = len(found.partitions)
        return self._counts[topic]
