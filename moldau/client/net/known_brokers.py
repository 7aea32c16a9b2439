"""Remembers a cluster's brokers, so that a client can still connect when its bootstrap servers are down.

A broker that has left the cluster is forgotten after a while. Its address could be reused by another cluster, and
librdkafka might then connect to the wrong cluster.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from itertools import islice
from typing import NamedTuple

KNOWN_MAX = 5  # only a few brokers are kept, because the attempts to reach them share one timeout
FRESH_S = 300.0
MISSING_MAX_S = 600.0  # how long a missing broker is remembered; enough for a restart


class _Cluster(NamedTuple):
    id: str | None
    updated_s: float
    # Maps each known broker to the time at which it disappeared from Metadata responses. The time is None while the
    # broker is still listed.
    servers: dict[str, float | None]


class KnownBrokers:
    """A thread-safe cache of the brokers seen in Metadata responses.

    The cache is keyed by bootstrap servers. Copies of a Connection share this cache, and each copy may point to a
    different cluster.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._clusters: dict[str, _Cluster] = {}

    def of(self, bootstrap: str) -> list[str]:
        """Return the known brokers as HOST:PORT. The brokers of the latest response come first."""
        cluster = self._clusters.get(bootstrap)
        return [] if cluster is None else list(cluster.servers)

    def is_fresh(self, bootstrap: str) -> bool:
        return bootstrap in self._clusters and self._clock() - self._clusters[bootstrap].updated_s < FRESH_S

    def learn(self, bootstrap: str, cluster_id: str | None, addresses: Iterable[tuple[str, int]]) -> None:
        """Store the brokers of a Metadata response. A missing broker is kept for a while, as it may be restarting."""
        now_s = self._clock()
        known = self._clusters.get(bootstrap)
        earlier = known.servers if known is not None and known.id == cluster_id else {}
        servers: dict[str, float | None] = {
            f"[{host}]:{port}" if ":" in host else f"{host}:{port}": None for host, port in addresses
        }
        # Store nothing for a cluster with one broker. That broker is the bootstrap server, and its advertised address
        # may be unreachable from this machine.
        if not earlier and len(servers) == 1:
            servers = {}
        for server, since_s in earlier.items():
            missing_since_s = now_s if since_s is None else since_s
            if now_s - missing_since_s < MISSING_MAX_S:
                servers.setdefault(server, missing_since_s)
        self._clusters[bootstrap] = _Cluster(cluster_id, now_s, dict(islice(servers.items(), KNOWN_MAX)))
