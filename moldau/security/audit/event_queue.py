"""Queues audit events until they are written. The queue is bounded and never blocks.

Events that do not fit are dropped and counted. With `moldau.audit.when.full=refuse`, the broker instead starts to
reject logins and administrative requests before the queue overflows.

Denials and failed logins may use at most half of the queue, and are rate-limited for each address. A repeated denial is
logged once a minute. These limits keep a flood of failures from displacing other events or filling the disk.

Permitted reads and writes arrive in a burst when an interval begins. They wait in a second queue while the first is a
quarter full. So they never block logins, and a client cannot hide its reads behind a flood of other events.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Mapping
from typing import Any

from moldau.core.base.clock import Clock
from moldau.security.audit.config import ALL, OFF, REFUSE, AuditConfig
from moldau.security.audit.events import AuditEventFactory, AuditEventType, as_json

MINUTE_MS = 60_000
ADDRESSES_MAX = 10_000  # at most this many addresses get their own counter; all others share one counter
DENIALS_MAX = 2_000  # distinct denials remembered per minute
OTHERS = "others"


class AuditEventQueue:
    """Filters and buffers audit events. It calls `wake` when there is something to write."""

    def __init__(self, config: AuditConfig, maker: AuditEventFactory, clock: Clock, wake: Callable[[], None]) -> None:
        self._config = config
        self._maker = maker
        self._clock = clock
        self._wake = wake
        self._waiting: deque[bytes] = deque()
        self._accesses: deque[bytes] = deque()
        self._access_bytes = 0
        self._is_closed = False
        self._refusals: dict[str, int] = {}  # the number of denials and failed logins in this minute, by address
        self._suppressed: dict[str, int] = {}  # refusals that were not logged, by address
        self._denials: set[int] = set()  # hashes of this minute's denials
        self._minute_ends_ms = 0
        self._lost = 0  # the number of dropped events that no LOST event has reported yet
        self.failing = False  # the last attempt to write failed
        self.waiting_bytes = 0
        self.events = 0
        self.lost = 0

    @property
    def topic(self) -> str:
        return self._config.topic

    @property
    def watches_denials(self) -> bool:
        return self._config.authorization != OFF

    @property
    def full(self) -> bool:
        """Whether logins and administrative requests must be rejected, because they could not be logged."""
        if self._config.when_full != REFUSE:
            return False
        return self.failing or self.waiting_bytes >= self._config.queue_bytes_max // 2

    @property
    def has_spare_room(self) -> bool:
        """Whether an event that could wait may be added now, without delaying reads and writes or blocking logins."""
        return not self._is_closed and self.waiting_bytes < self._config.queue_bytes_max // 8

    def authenticated(self, host: str, data: Mapping[str, Any], *, failed: bool) -> None:
        """Log a successful or failed login."""
        wanted = self._config.authentication
        if failed and wanted != OFF:
            self._refused(AuditEventType.AUTHENTICATION, host, data)
        elif wanted == ALL:
            self._add(AuditEventType.AUTHENTICATION, data)

    def denied(self, host: str, data: Mapping[str, Any]) -> None:
        """Log a denied request. A repetition within the same minute is only counted."""
        fingerprint = hash(as_json(data))
        if fingerprint in self._denials:
            self._suppress(host)
            return
        if len(self._denials) < DENIALS_MAX:
            self._denials.add(fingerprint)
        self._refused(AuditEventType.AUTHORIZATION, host, data)

    def accessed(self, data: Mapping[str, Any]) -> None:
        """Log a permitted read or write. The caller must leave out repetitions."""
        if self._is_closed:  # the shutdown wakes waiting fetches, only to fail them
            return
        event = self._maker.event(AuditEventType.ACCESS, self._clock.wall_ms(), data)
        if self._access_bytes + len(event) > self._config.queue_bytes_max:
            self._count_lost()
            return
        self._accesses.append(event)
        self._access_bytes += len(event)
        self._admit_accesses(self._config.queue_bytes_max // 4)
        self._wake()

    def interval_began(self, data: Mapping[str, Any]) -> None:
        self._add(AuditEventType.INTERVAL, data)

    def described(self, kind: AuditEventType, data: Mapping[str, Any]) -> None:
        """Log the state of a tenant or a topic. The caller must wait for `has_spare_room`."""
        self._add(kind, data)

    def administered(self, data: Mapping[str, Any]) -> None:
        self._add(AuditEventType.ADMINISTRATION, data)

    def limit_reached(self, data: Mapping[str, Any]) -> None:
        """Log that a tenant has reached a limit.

        The caller must limit the rate of these events. They may use only half of the queue.
        """
        self._add(AuditEventType.LIMIT, data, self._config.queue_bytes_max // 2)

    def moved(self, data: Mapping[str, Any]) -> None:
        """Log a partition move by the balancer. Moves may use only half of the queue, because a plan can be large."""
        self._add(AuditEventType.MOVE, data, self._config.queue_bytes_max // 2)

    def closed(self) -> None:
        """Log the outstanding counts of suppressed and lost events, and then the clean shutdown."""
        self._log_suppressed()
        self._log_lost()
        self._admit_accesses(sys.maxsize)
        self._add(AuditEventType.CLOSED, {}, sys.maxsize)
        self._is_closed = True

    def tick(self, now_ms: int) -> None:
        """Once a minute, reset the rate limits and log the number of suppressed events. `now_ms` is monotonic."""
        if now_ms < self._minute_ends_ms:
            return
        self._minute_ends_ms = now_ms + MINUTE_MS
        self._refusals.clear()
        self._denials.clear()
        self._log_suppressed()

    def take(self, events_max: int) -> list[bytes]:
        """Remove and return the oldest events. They count against the size limit until `written` is called."""
        self._admit_accesses(self._config.queue_bytes_max // 4)
        self._log_lost()
        return [self._waiting.popleft() for _ in range(min(events_max, len(self._waiting)))]

    def written(self, events: list[bytes]) -> None:
        """Record that these events are durable, which frees their space in the queue."""
        self.waiting_bytes -= sum(map(len, events))
        self.events += len(events)

    def _refused(self, kind: AuditEventType, host: str, data: Mapping[str, Any]) -> None:
        """Log a denial or failed login, or only count it if the host is over its rate limit."""
        if host not in self._refusals and len(self._refusals) >= ADDRESSES_MAX:
            host = OTHERS
        count = self._refusals[host] = self._refusals.get(host, 0) + 1
        if count <= self._config.refusals_per_minute_max:
            self._add(kind, data, self._config.queue_bytes_max // 2)
        else:
            self._suppress(host)

    def _suppress(self, host: str) -> None:
        """Count a host's rejected request instead of writing a separate audit event for it."""
        if host not in self._suppressed and len(self._suppressed) >= ADDRESSES_MAX:
            host = OTHERS
        self._suppressed[host] = self._suppressed.get(host, 0) + 1

    def _log_suppressed(self) -> None:
        counts = self._suppressed
        self._suppressed = {}
        for host, count in counts.items():
            self._add(AuditEventType.SUPPRESSED, {"host": host, "refusals": count})

    def _add(self, kind: AuditEventType, data: Mapping[str, Any], room: int = 0) -> None:
        """Queue an event, or count it as lost if it does not fit.

        `room` is the limit on the queue's size in bytes. With 0, the configured limit applies.
        """
        event = self._maker.event(kind, self._clock.wall_ms(), data)
        if self.waiting_bytes + len(event) > (room or self._config.queue_bytes_max):
            self._count_lost()
            return
        self._waiting.append(event)
        self.waiting_bytes += len(event)
        self._wake()

    def _admit_accesses(self, room: int) -> None:
        """Move waiting reads and writes to the main queue, until it holds `room` bytes."""
        while self._accesses and self.waiting_bytes < room:
            event = self._accesses.popleft()
            self._access_bytes -= len(event)
            self._waiting.append(event)
            self.waiting_bytes += len(event)

    def _count_lost(self) -> None:
        self._lost += 1
        self.lost += 1

    def _log_lost(self) -> None:
        """Queue an event that reports how many events were dropped, if any were."""
        lost = self._lost
        self._lost = 0
        if lost:
            event = self._maker.event(AuditEventType.LOST, self._clock.wall_ms(), {"events": lost})
            self._waiting.append(event)  # this single small event may exceed the limit
            self.waiting_bytes += len(event)
