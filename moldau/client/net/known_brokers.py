"""Remembers the brokers that a cluster has named, so that a program does not depend on its bootstrap servers."""

from __future__ import annotations

import time
from collections.abc import Iterable

KNOWN_MAX = 5  # they share the time of one connection attempt
_FRESH_S = 300.0


class KnownBrokers:
    """By bootstrap servers, since the copies of a Connection share it and may name another cluster. Thread-safe."""

    def __init__(self) -> None:
        self._servers: dict[str, tuple[float, list[str]]] = {}  # each with the time of its last update

    def of(self, bootstrap: str) -> list[str]:
        """The brokers as HOST:PORT, those of the latest response first."""
        return self._servers.get(bootstrap, (0.0, []))[1]

    def is_fresh(self, bootstrap: str) -> bool:
        return bootstrap in self._servers and time.monotonic() - self._servers[bootstrap][0] < _FRESH_S

    def learn(self, bootstrap: str, addresses: Iterable[tuple[str, int]]) -> None:
        """Add the brokers of a Metadata response. It omits those that are down, so earlier ones are kept."""
        named = [f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in addresses]
        earlier = self.of(bootstrap)
        # A single broker is the bootstrap server itself, perhaps under a name that cannot be reached from here.
        servers = list(dict.fromkeys(named + earlier))[:KNOWN_MAX] if earlier or len(named) > 1 else []
        self._servers[bootstrap] = time.monotonic(), servers
