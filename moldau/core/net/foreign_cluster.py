"""Holds the state that a mirror's connections share, because their peer is less trusted than a node."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from weakref import WeakSet

from moldau.core.net.node_client import NodeAddress
from moldau.core.net.node_connection import NodeConnection
from moldau.security.sasl.expected_tenant import announced_tenant, announcement

RESPONSES_MAX = 16  # all incomplete responses together may use as much memory as this many of the largest size


class ForeignCluster:
    """Limits the memory for another cluster's responses, and remembers its versions, failures and login."""

    def __init__(self, response_max: int) -> None:
        self._response_max = response_max
        self.connections: WeakSet[NodeConnection] = WeakSet()
        self.versions: dict[NodeAddress, Mapping[int, tuple[int, int]]] = {}  # the version ranges, by API key
        self.failures: dict[NodeAddress, str] = {}  # an empty text means that the cause is unknown
        self._token_tenant = ""  # the tenant of the first access token, if the cluster has named it

    def on_login(self, message: str | None) -> None:
        """Remember the tenant that the message of a successful login names, if it is the first one."""
        self._token_tenant = self._token_tenant or announced_tenant(message)

    def login_extensions(self, configured: Sequence[str]) -> Sequence[str]:
        """Return a login's SASL extensions. They keep a renewed token from logging in to another tenant."""
        if not self._token_tenant or any(map(announced_tenant, configured)):
            return configured
        return [*configured, announcement(self._token_tenant)]

    def size_problem(self, size: int) -> str:
        """Return why a response of `size` bytes may not be received now, or an empty string."""
        total = size + sum(connection.reserved_bytes for connection in self.connections)
        if size > self._response_max or total > RESPONSES_MAX * self._response_max:
            return f"no room for a response of {size} bytes; raise the mirror's max.response.bytes"
        return ""
