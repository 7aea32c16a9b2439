"""Each line of the audit log is a CloudEvent in JSON. `moldau.audit.dir` and `moldau.audit.topic` get the same lines.

| Type | Content |
|---|---|
| `moldau.audit.authentication` | a successful or failed login, with the user's groups |
| `moldau.audit.authorization` | a denied request: user, address, operation and resource |
| `moldau.audit.administration` | an administrative request, its content and its errors |
| `moldau.audit.limit` | a rejection by a tenant's limit, and the number of rejections so far |
| `moldau.audit.move` | a move of the balancer that is `started`, `done` or `cancelled`: partition, replicas, reason |
| `moldau.audit.opened`, `moldau.audit.closed` | the beginning of a file, and an orderly shutdown |
| `moldau.audit.lost` | the number of events that were dropped because the queue was full |
| `moldau.audit.suppressed` | the number of an address's denials and failed logins that were not logged |

Broker settings with the same names select how much of the first three types is logged. The others are always logged.

Events contain no passwords, tokens, keys, or settings that may hold secrets. An unknown user name is left out too,
because it may be a password in the wrong field.

Implementation:
Events as CloudEvents 1.0 in JSON (https://github.com/cloudevents/spec), one object each.

`sequence` and `chain` are extensions that are added when an event is sealed (`chain.py`).
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from enum import Enum
from typing import Any

import msgspec

CONTENT_TYPE = "application/cloudevents+json; charset=UTF-8"  # of a whole event, as the Kafka binding names it
as_json = msgspec.json.Encoder().encode


class AuditEventType(Enum):
    """What an event is about; its value is the type's last part."""

    AUTHENTICATION = "authentication"
    AUTHORIZATION = "authorization"
    ADMINISTRATION = "administration"
    LIMIT = "limit"  # a tenant's request was rejected by one of its limits
    MOVE = "move"  # logged by the active controller
    OPENED = "opened"  # a file begins
    CLOSED = "closed"  # the broker shut down cleanly
    LOST = "lost"  # events were dropped
    SUPPRESSED = "suppressed"  # denials and failed logins of one address over the rate limit


class AuditEventFactory:
    """Creates the events of one run of a broker. `run` is random, so that ids are unique."""

    def __init__(self, cluster_id: str, node_id: int, run: str) -> None:
        self._source = f"/clusters/{cluster_id}/brokers/{node_id}"
        self._run = run
        self._made = 0

    def event(self, kind: AuditEventType, now_ms: int, data: Mapping[str, Any]) -> bytes:
        """One event; `now_ms` by the wall clock."""
        self._made += 1
        return as_json(
            {
                "specversion": "1.0",
                "id": f"{self._run}-{self._made}",
                "source": self._source,
                "type": f"moldau.audit.{kind.value}",
                "time": datetime.fromtimestamp(now_ms / 1000, UTC).isoformat(timespec="milliseconds"),
                "datacontenttype": "application/json",
                "data": data,
            }
        )
