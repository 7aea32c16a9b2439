"""If a broker does not respond within 2 seconds, the others count its usage as zero and log a warning.

New leaders and coordinators then count its storage and groups again. A partition without a leader is not counted.
Brokers that cannot reach each other each allow the whole limit. The exchange needs no controller. It uses the
inter-broker listener and needs `cluster-action`, as replication does.

Counters such as `usage.bytes.in` cover the running brokers since their starts. Rejections by a controller that is not a
broker are counted only on that node.

Implementation:
Brokers ask each other for their tenants' usage, with DescribeConfigs on a resource type of their own.

    request    resource name: the cursor of the last response, or empty
    response   resource name: the next cursor; one entry for each tenant whose usage has changed since,
               named `TENANT/ID`, with a `TenantUsage` as JSON

Nothing is stored, and no controller is involved. A broker that does not respond counts as using nothing.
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
# A tenant's key, and the bytes in, bytes out and request time that another broker has newly reported.
Learned = Callable[[str, tuple[int, int, int]], None]

_decode = msgspec.json.Decoder(TenantUsage).decode
_NOTHING = TenantUsage()


def key_of(tenant: Tenant) -> str:
    """A tenant that is created again inherits no usage."""
    return f"{tenant.name}/{tenant.id}"


@dataclass(slots=True)
class _Peer:
    usage: dict[str, TenantUsage] = field(default_factory=dict)
    cursor: str = ""
    incarnation: str = ""  # of the process that `usage` is from
    asking: bool = False
    warned: bool = False


class UsageExchange:
    """`incarnation` differs at each start of this broker."""

    def __init__(self, node_id: int, incarnation: str, send: Send, learned: Learned) -> None:
        self._node_id = node_id
        self._incarnation = incarnation
        self._send = send
        self._learned = learned
        self._peers: dict[int, _Peer] = {}
        self._published: dict[str, tuple[int, TenantUsage]] = {}  # with its serial number, oldest change first
        self._serial = 0

    def others(self, key: str) -> list[TenantUsage]:
        """What the other brokers last reported for a tenant."""
        return [peer.usage[key] for peer in self._peers.values() if key in peer.usage]

    def retain(self, is_current: Callable[[str], bool]) -> None:
        """Forget deleted tenants. One that this broker has not yet heard of is asked for again."""
        self._published = {key: each for key, each in self._published.items() if is_current(key)}
        for peer in self._peers.values():
            kept = {key: usage for key, usage in peer.usage.items() if is_current(key)}
            if len(kept) < len(peer.usage):
                peer.usage, peer.cursor = kept, ""

    # -- responding

    def publish(self, key: str, usage: TenantUsage) -> None:
        self._serial += 1
        self._published.pop(key, None)
        self._published[key] = self._serial, usage

    def report(self, cursor: str) -> DescribeConfigsResponse:
        incarnation, _, serial = cursor.partition(":")
        since = int(serial) if incarnation == self._incarnation and serial.isdecimal() and len(serial) < 20 else 0
        entries = []
        for key, (changed, usage) in reversed(self._published.items()):
            if changed <= since:
                break
            entries.append(DescribeConfigsResourceResult(key, msgspec.json.encode(usage).decode(), read_only=True))
        result = DescribeConfigsResult(
            ErrorCode.NONE, "", USAGE_RESOURCE, f"{self._incarnation}:{self._serial}", entries
        )
        return DescribeConfigsResponse(results=[result])

    # -- asking

    def ask(self, image: MetadataImage) -> None:
        """Ask every unfenced broker that owes no response."""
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
        peer.asking = False
        if self._peers.get(id) is not peer:
            return
        rewound = peer.cursor != cursor
        problem = outcome.value if isinstance(outcome, RequestFailure) else self._take(peer, outcome)
        if problem is not None:
            self._forget(peer)
            if not peer.warned:
                log.warning("tenants' limits do not count broker %d until it reports their usage: %s", id, problem)
        peer.warned = problem is not None
        if rewound:
            peer.cursor = ""

    def _take(self, peer: _Peer, response: DescribeConfigsResponse) -> str | None:
        """Apply a report, or say what is wrong with it."""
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
        continues = incarnation == peer.incarnation  # else its counters include old use, which is not charged
        if not continues:
            self._forget(peer)
        peer.cursor, peer.incarnation = result.resource_name, incarnation
        for key, usage in reported.items():
            old = peer.usage.get(key, _NOTHING) if continues else usage
            peer.usage[key] = usage
            self._learned(
                key,
                (
                    usage.bytes_in - old.bytes_in,
                    usage.bytes_out - old.bytes_out,
                    usage.request_time_ns - old.request_time_ns,
                ),
            )
        return None

    def _forget(self, peer: _Peer) -> None:
        keys, peer.usage, peer.cursor, peer.incarnation = peer.usage, {}, "", ""
        for key in keys:
            self._learned(key, (0, 0, 0))
