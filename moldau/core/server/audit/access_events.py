"""Logs permitted reads and writes, once per user, address, topic and interval.

The ACL checks report each access that they permit. Fetch sessions and the fast paths of Produce skip these checks for
as long as the broker has the same authorizer object. Each interval therefore begins with a copy of the authorizer, and
the fast paths need no code for the audit log.
"""

from __future__ import annotations

from copy import copy

from moldau.core.base.java_regex import compile_java
from moldau.core.server.audit.catalog_events import CatalogEvents
from moldau.core.server.dispatch.logins.login_events import peer_fields
from moldau.core.server.dispatch.services import BrokerServices, ClientIdentity
from moldau.security.audit.config import DAY_MS, AuditConfig
from moldau.security.audit.event_queue import AuditEventQueue
from moldau.security.audit.events import time_text
from moldau.security.tenants.tenant import owner_of

REMEMBERED_MAX = 100_000  # with more distinct accesses in an interval, some are logged again


class AccessEvents:
    """Turns the first access of each kind in an interval into an audit event."""

    def __init__(self, config: AuditConfig, trail: AuditEventQueue, services: BrokerServices) -> None:
        self._config = config
        self._trail = trail
        self._services = services
        self._topics = compile_java(config.access_topics)
        self._seen: set[tuple[str, str, str, str, bytes]] = set()
        self._catalog = CatalogEvents(trail, logs_origins=config.logs_origins)
        self._started_ms = services.clock.wall_ms()
        self._interval = interval_at(self._started_ms, config.access_interval_ms)
        self._is_announced = False
        self._has_announced_copies = False

    def permitted(self, client: ClientIdentity, operation: str, topic: str) -> None:
        """Log that the client may "read" or "write" a topic, unless this interval already has that event."""
        image = client.image
        if (stored := image.topics_by_name.get(topic)) is None:
            return
        # The key has ids, because a new tenant or topic may take the name of a deleted one within an interval.
        tenant = client.tenant
        key = (client.principal, tenant.id if tenant else "", client.client_host, operation, stored.id)
        if key in self._seen:
            return
        if len(self._seen) >= REMEMBERED_MAX:
            self._seen.clear()
        self._seen.add(key)
        self._catalog.accessed(image, topic)
        if self._topics.fullmatch(topic):
            fields = {**peer_fields(client), "operation": operation, "topic": topic}
            owner = owner_of(image.tenants, topic)
            if owner is not None and owner.name != fields.get("tenant"):
                fields |= {"tenants": [owner.name], "owner_id": owner.id}
            self._trail.accessed(fields)

    def tick(self) -> None:
        """Begin a new interval when it is due. Its event tells readers of the log that accesses were being logged."""
        now_ms = self._services.clock.wall_ms()
        if now_ms not in self._interval:
            self._interval = interval_at(now_ms, self._config.access_interval_ms)
            self._seen.clear()
            self._services.authorizer = copy(self._services.authorizer)
            self._is_announced = False
        self._catalog.tick(self._services.controller.image, now_ms)
        if not self._is_announced or (self._catalog.derived_topics and not self._has_announced_copies):
            self._announce()

    def _announce(self) -> None:
        """Log the interval. Its number of derived topics tells a report whether the log has the origins of them all."""
        derived = self._catalog.derived_topics
        self._is_announced = True
        self._has_announced_copies = derived > 0
        since = time_text(max(self._interval.start, self._started_ms))
        fields = {"topics": self._config.access_topics, "since": since, "until": time_text(self._interval.stop)}
        self._trail.interval_began({**fields, "derived_topics": derived} if derived else fields)


def interval_at(now_ms: int, length_ms: int) -> range:
    """Return the interval that contains a time. No interval spans midnight in UTC, so each day has its own events."""
    midnight_ms = now_ms - now_ms % DAY_MS
    start_ms = now_ms - (now_ms - midnight_ms) % length_ms
    return range(start_ms, min(start_ms + length_ms, midnight_ms + DAY_MS))
