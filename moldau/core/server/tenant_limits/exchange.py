"""Exchanges the tenants' usage between brokers, using DescribeConfigs with a private resource type.

The resource name carries a cursor. A request sends the cursor from the last response, or an empty name at first. The
response has the next cursor, and a config entry for each tenant whose usage has changed since the old cursor. The
entry's name is `TENANT/ID`, and its value is a `TenantUsage` as JSON.

Nothing is stored, and no controller is involved. If a broker does not respond, its usage counts as zero. During a
network split, a tenant can therefore use its whole limit on each side.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import msgspec

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.net.node_client import RequestFailure
from moldau.core.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResourceResult,
    DescribeConfigsResponse,
    DescribeConfigsResult,
)
from moldau.core.server.tenant_limits.usage import TenantUsage
from moldau.security.tenants.tenant import Tenant

log = logging.getLogger("moldau.tenants")

USAGE_RESOURCE = 126  # like `TENANT_RESOURCE`, a type that Apache Kafka does not use
TIMEOUT_MS = 2000
PURPOSE = "tenant-usage"

# Broker id, purpose, request, callback, timeout in ms.
Send = Callable[[int, str, Any, Callable[[Any], None], int], None]
# A callback for new usage on another broker. It takes the tenant's key and (bytes in, bytes out, request time).
Learned = Callable[[str, tuple[int, int, int]], None]

_decode = msgspec.json.Decoder(TenantUsage).decode
_NOTHING = TenantUsage()


def key_of(tenant: Tenant) -> str:
    """Return a tenant's key in usage reports. It includes the id, so a recreated tenant starts at zero."""
    return f"{tenant.name}/{tenant.id}"


@dataclass(slots=True)
class _Peer:
    usage: dict[str, TenantUsage] = field(default_factory=dict)
    cursor: str = ""
    incarnation: str = ""  # identifies the broker process that reported `usage`
    asking: bool = False
    warned: bool = False


class UsageExchange:
    """Publishes this broker's tenant usage and collects the usage of the other brokers.

    `incarnation` is a string that differs at each start of this broker.
    """

    def __init__(self, node_id: int, incarnation: str, send: Send, learned: Learned) -> None:
        self._node_id = node_id
        self._incarnation = incarnation
        self._send = send
        self._learned = learned
        self._peers: dict[int, _Peer] = {}
        # Maps each tenant's key to (serial number of the last change, usage). The oldest change comes first.
        self._published: dict[str, tuple[int, TenantUsage]] = {}
        self._serial = 0

    def others(self, key: str) -> list[TenantUsage]:
        """Return the usage that each other broker last reported for a tenant."""
        return [peer.usage[key] for peer in self._peers.values() if key in peer.usage]

    def retain(self, is_current: Callable[[str], bool]) -> None:
        """Drop the usage of the tenants that do not pass `is_current`.

        A dropped tenant may really be a new tenant that this broker does not know yet. Each broker that reported the
        tenant is therefore asked for a full report next time, which restores the usage.
        """
        self._published = {key: entry for key, entry in self._published.items() if is_current(key)}
        for peer in self._peers.values():
            kept = {key: usage for key, usage in peer.usage.items() if is_current(key)}
            if len(kept) < len(peer.usage):
                peer.usage = kept
                peer.cursor = ""

    # -- responding

    def publish(self, key: str, usage: TenantUsage) -> None:
        """Record a tenant's new local usage for the next reports to other brokers."""
        self._serial += 1
        self._published.pop(key, None)
        self._published[key] = self._serial, usage

    def report(self, cursor: str) -> DescribeConfigsResponse:
        """Build a response with the usage of each tenant that has changed since `cursor`."""
        incarnation, _, serial = cursor.partition(":")
        since = int(serial) if incarnation == self._incarnation and serial.isdecimal() and len(serial) < 20 else 0
        entries = []
        for key, (changed, usage) in reversed(self._published.items()):
            if changed <= since:
                break
            entries.append(DescribeConfigsResourceResult(key, msgspec.json.encode(usage).decode(), read_only=True))
        next_cursor = f"{self._incarnation}:{self._serial}"
        result = DescribeConfigsResult(ErrorCode.NONE, "", USAGE_RESOURCE, next_cursor, entries)
        return DescribeConfigsResponse(results=[result])

    # -- asking

    def ask(self, image: MetadataImage) -> None:
        """Request a usage report from every other unfenced broker that has no request outstanding."""
        wanted = {id for id, broker in image.brokers.items() if not broker.fenced and id != self._node_id}
        for id in self._peers.keys() - wanted:
            self._forget(self._peers.pop(id))
        for id in wanted:
            peer = self._peers.setdefault(id, _Peer())
            if not peer.asking:
                peer.asking = True
                request = DescribeConfigsRequest([DescribeConfigsResource(USAGE_RESOURCE, peer.cursor, None)])
                self._send(id, PURPOSE, request, partial(self._heard, id, peer, peer.cursor), TIMEOUT_MS)

    def _heard(self, id: int, peer: _Peer, cursor: str, outcome: DescribeConfigsResponse | RequestFailure) -> None:
        """Apply a broker's usage report. After a failure, forget that broker's usage and warn once."""
        peer.asking = False
        if self._peers.get(id) is not peer:
            return
        rewound = peer.cursor != cursor
        problem = outcome.value if isinstance(outcome, RequestFailure) else self._take(peer, outcome)
        if problem is not None:
            self._forget(peer)
            if not peer.warned:
                log.warning("usage on broker %d is unknown, so tenants' limits do not count it: %s", id, problem)
        peer.warned = problem is not None
        if rewound:
            peer.cursor = ""

    def _take(self, peer: _Peer, response: DescribeConfigsResponse) -> str | None:
        """Apply another broker's usage report. Return an error message if it is unusable."""
        if len(response.results) != 1:
            return "its response is malformed"
        result = response.results[0]
        if result.error_code:
            return f"error {result.error_code}: {result.error_message}"
        try:
            reported = {entry.name: _decode(entry.value or "") for entry in result.configs}
        except msgspec.DecodeError as error:
            return f"its response is malformed: {error}"
        incarnation = result.resource_name.partition(":")[0]
        # Reports contain running totals. The first report from a broker process is only a baseline, and does not count
        # as new usage.
        continues = incarnation == peer.incarnation
        if not continues:
            self._forget(peer)
        peer.cursor = result.resource_name
        peer.incarnation = incarnation
        for key, usage in reported.items():
            old = peer.usage.get(key, _NOTHING) if continues else usage
            peer.usage[key] = usage
            produced = usage.bytes_in - old.bytes_in
            fetched = usage.bytes_out - old.bytes_out
            self._learned(key, (produced, fetched, usage.request_time_ns - old.request_time_ns))
        return None

    def _forget(self, peer: _Peer) -> None:
        """Drop all usage that one broker has reported, and signal the change for each affected tenant."""
        keys = peer.usage
        peer.usage = {}
        peer.cursor = ""
        peer.incarnation = ""
        for key in keys:
            self._learned(key, (0, 0, 0))
