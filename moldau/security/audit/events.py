"""Creates audit events as CloudEvents 1.0 in JSON (https://github.com/cloudevents/spec).

`chain.py` later adds the extension fields `sequence` and `chain`.

An event must never contain a password, token, key or secret setting. An unknown user name is left out too, because it
may be a password that was typed into the wrong field.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from enum import Enum
from typing import Any

import msgspec

# The content type of a record that holds a whole event, according to the CloudEvents binding for Kafka.
CONTENT_TYPE = "application/cloudevents+json; charset=UTF-8"
TYPE_PREFIX = "moldau.audit."
as_json = msgspec.json.Encoder().encode


class AuditEventType(Enum):
    """The subject of an event. The value is the last part of the CloudEvents type."""

    AUTHENTICATION = "authentication"
    AUTHORIZATION = "authorization"
    ACCESS = "access"  # a permitted read or write of a topic
    INTERVAL = "interval"  # an interval begins, in which each access is logged once
    ORIGINS = "origins"  # a topic's id, and its declaration of the topics from which it is derived
    TENANT = "tenant"  # a tenant's id
    ADMINISTRATION = "administration"
    LIMIT = "limit"  # a request was rejected because its tenant had reached a limit
    MOVE = "move"  # the balancer moved a replica; logged by the active controller
    OPENED = "opened"  # a file begins
    CLOSED = "closed"  # the broker shut down cleanly
    LOST = "lost"  # events were dropped
    SUPPRESSED = "suppressed"  # counts the denials and failed logins from one address that were left out of the log


class AuditEventFactory:
    """Creates a broker's audit events. `run` is a random value that keeps event ids unique across restarts."""

    def __init__(self, cluster_id: str, node_id: int, run: str) -> None:
        self._source = f"/clusters/{cluster_id}/brokers/{node_id}"
        self._run = run
        self._made = 0

    def event(self, kind: AuditEventType, now_ms: int, data: Mapping[str, Any]) -> bytes:
        """Return one event as JSON. `now_ms` is wall-clock time."""
        self._made += 1
        return as_json(
            {
                "specversion": "1.0",
                "id": f"{self._run}-{self._made}",
                "source": self._source,
                "type": TYPE_PREFIX + kind.value,
                "time": time_text(now_ms),
                "datacontenttype": "application/json",
                "data": data,
            }
        )


def time_text(wall_ms: int) -> str:
    """Format a time as events contain it."""
    return datetime.fromtimestamp(wall_ms / 1000, UTC).isoformat(timespec="milliseconds")
