"""A secured broker with tenants that logs reads and writes, and whose intervals a test can end."""

import json
import time
from contextlib import contextmanager

from tests.support.coordinators.share_queue import SETTINGS
from tests.support.tenants import tenant_broker
from tests.support.waiting import wait_until

HOUR_MS = 3_600_000


class HourClock:
    """Runs from the beginning of an hour two days ago, so that no interval ends by itself."""

    def __init__(self):
        self.shift_ms = -(time.time_ns() // 10**6 % HOUR_MS) - 48 * HOUR_MS

    def wall_ms(self):
        return time.time_ns() // 10**6 + self.shift_ms

    def monotonic_ms(self):
        return time.monotonic_ns() // 10**6


class AuditedSite:
    def __init__(self, site, directory, clock):
        self.site = site
        self.directory = directory
        self._clock = clock
        self._auditor = site.server.broker.handling.auditor

    def next_interval(self):
        self._clock.shift_ms += HOUR_MS
        self.site.server.on_loop(self._auditor.accesses.tick)

    def all_events(self):
        wait_until(lambda: not self._auditor.trail.waiting_bytes)
        lines = [line for path in sorted(self.directory.iterdir()) for line in path.read_bytes().split(b"\n")[:-1]]
        return list(map(json.loads, lines))

    def events(self, topic):
        """Return the data of all access events about a topic."""
        accesses = (event["data"] for event in self.all_events() if event["type"] == "moldau.audit.access")
        return [data for data in accesses if data["topic"] == topic]

    def users(self, operation, topic):
        return [
            data["principal"].removeprefix("User:") for data in self.events(topic) if data["operation"] == operation
        ]


@contextmanager
def audited_site(directory):
    settings = SETTINGS | {
        "moldau.audit.dir": str(directory / "audit"),
        "moldau.audit.topic": "audit",
        "log.message.timestamp.after.max.ms": str(72 * HOUR_MS),
        "moldau.audit.authorization": "all",
        "moldau.audit.authorization.topics": r"(\w+\.)?topic-\w+",
        "moldau.audit.authorization.origins": "true",
    }
    clock = HourClock()
    with tenant_broker(directory / "data", settings, ["red"], clock=clock, plain=True) as site:
        yield AuditedSite(site, directory / "audit", clock)
        assert site.server.errors == []
