"""Holds the state that a mirror's connections share, because their peer is less trusted than a node."""

from __future__ import annotations

from collections.abc import Mapping
from weakref import WeakSet

from moldau.core.net.node_client import NodeAddress
from moldau.core.net.node_connection import NodeConnection
from moldau.core.protocol.messages.fetch import FetchRequest
from moldau.core.protocol.schema import schema_of

FETCH_VERSION_MIN = 12  # the first version that reports diverging logs
RESPONSES_MAX = 16  # all incomplete responses together may use as much memory as this many of the largest size


class ForeignCluster:
    """Limits the memory for another cluster's responses, and remembers why connections to its brokers have failed."""

    def __init__(self, response_max: int) -> None:
        self._response_max = response_max
        self.connections: WeakSet[NodeConnection] = WeakSet()
        self.failures: dict[NodeAddress, str] = {}  # an empty text means that the cause is unknown

    def size_problem(self, size: int) -> str:
        """Return why a response of `size` bytes may not be received now, or an empty string."""
        total = size + sum(connection.reserved_bytes for connection in self.connections)
        if size > self._response_max or total > RESPONSES_MAX * self._response_max:
            return f"no room for a response of {size} bytes; raise the mirror's max.response.bytes"
        return ""


def version_problem(versions: Mapping[int, tuple[int, int]]) -> str:
    """Return why a broker with these API versions cannot be mirrored, or an empty string."""
    if versions.get(schema_of(FetchRequest).key, (0, 0))[1] >= FETCH_VERSION_MIN:
        return ""
    return f"it lacks Fetch version {FETCH_VERSION_MIN}; upgrade it to Apache Kafka 3.0 or newer, or use MirrorMaker"
