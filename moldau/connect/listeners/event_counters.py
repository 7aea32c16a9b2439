"""A listener counts its problems in `moldau_connect_events`, and logs each kind at most once a minute.

| Event | What is counted |
|---|---|
| `udp_dropped_queue_full`, `udp_dropped_by_kernel` | Lost datagrams. Only Linux reports the kernel's. |
| `truncated_messages`, `messages_without_header` | Syslog messages |
| `oversized_records` | Values that were split |
| `irregular_events` | Events that were repaired or kept as text |
| `rejected_events` | Events that were not stored |
| `incomplete_lines` | Pieces of Docker's lines that could not be joined |
| `deferred_requests` | Requests that got 429 or 503 |
| `rejected_requests` | Requests that were invalid, too large or not authenticated |
| `rejected_connections`, `closed_idle_connections` | Connections at `max.connections` |
| `timed_out_connections`, `tls_failures`, `failed_connections` | Connections that ended with an error |
| `records_lost_at_stop` | Queued records that a stop could not commit, and that their senders will not resend |
| `connections_cut_at_stop` | Senders that were still sending two seconds after a stop |

`moldau_connect_task_gauge` has `queue_bytes` and `connections`.
"""

from __future__ import annotations

import logging
from collections import Counter

from moldau.core.base.log_limiter import LogLimiter

logger = logging.getLogger("moldau.connect")


class EventCounters:
    """The counters of the connector `name`."""

    def __init__(self, name: str, counts: Counter[str]) -> None:
        self._name = name
        self._counts = counts
        self._warnings = LogLimiter(logger, interval_ms=60_000)

    def report(self, event: str, what: str, number: int = 1) -> None:
        """Count an event. It is logged at most once a minute, so that senders cannot flood the log."""
        self._counts[event] += number
        self._warnings.warn("%s: %s (%s: %d so far)", self._name, what, event, self._counts[event], key=event)
