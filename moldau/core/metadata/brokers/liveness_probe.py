"""Detects a dead broker before its session expires, by connecting to its listener.

A broker is probed when its heartbeats stop or a new controller takes over. There are three kinds of failure:

- The connection is refused. The process has exited, so the broker is fenced at once.
- The probe times out. The broker is considered hung and loses its leaderships. It is fenced when its session expires.
- The connection is lost. The broker is fenced when its session expires.

If an address refuses connections although its broker is alive, the address must point to another machine. Such an
address is not probed again.
"""

from __future__ import annotations

import ipaddress
import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from moldau.core.metadata.brokers.heartbeat_manager import BrokerEpoch
from moldau.core.metadata.image.metadata_image import BrokerImage
from moldau.core.net.node_client import NodeAddress, NodeClient, RequestFailure
from moldau.core.protocol.messages.api_versions import ApiVersionsRequest

log = logging.getLogger("moldau.metadata")

PROBE_TIMEOUT_MS = 2000
TRIES = 4  # A probe is retried, because a process that is exiting may accept a connection and then drop it.


class LivenessProbe:
    """Probes brokers, and calls `ended` for one whose process has exited.

    `listener` is the inter-broker listener, `own_host` this node's advertised host.
    """

    def __init__(self, links: NodeClient, listener: str, own_host: str, ended: Callable[[BrokerEpoch], None]) -> None:
        self._links = links
        self._listener = listener
        self._own_host_is_local = _is_loopback(own_host)
        self._ended = ended
        self._refused: dict[BrokerEpoch, NodeAddress] = {}
        # The brokers that refused a probe's connection, but have sent one heartbeat since. A second heartbeat proves
        # that the broker is alive, so its address is then marked as unreliable for probes.
        self._heard_once: dict[BrokerEpoch, NodeAddress] = {}
        self._unreliable_addresses: set[NodeAddress] = set()

    def check_address(self, broker: BrokerImage) -> None:
        """Check whether a suspect broker's address still accepts connections."""
        address = self._address(broker)
        if address is not None:
            self._ask(BrokerEpoch(broker.id, broker.epoch), address, TRIES)

    def ask(self, broker: BrokerImage, timeout_ms: int, hangs: Callable[[BrokerEpoch], None]) -> None:
        """Probe a broker whose heartbeat is late; call `hangs` if it does not respond in time."""
        address = self._address(broker)
        epoch = BrokerEpoch(broker.id, broker.epoch)
        if address is None:
            return

        def heard(outcome: Any) -> None:
            if outcome is RequestFailure.TIMED_OUT:
                hangs(epoch)
            else:
                self._on_probe_result(epoch, address, TRIES, outcome)

        self._links.send(address, ApiVersionsRequest("moldau", "1"), heard, timeout_ms, "evidence")

    def _address(self, broker: BrokerImage) -> NodeAddress | None:
        """Return the address for probing a broker. Return None if this node cannot use the address."""
        endpoint = broker.endpoints.get(self._listener) or next(iter(broker.endpoints.values()), None)
        if endpoint is None:
            return None
        address = NodeAddress(endpoint.host, endpoint.port, endpoint.name)
        elsewhere = _is_loopback(endpoint.host) and not self._own_host_is_local
        return None if elsewhere or address in self._unreliable_addresses else address

    def _ask(self, broker: BrokerEpoch, address: NodeAddress, tries: int) -> None:
        """Probe a broker's address with an ApiVersions request, up to `tries` times."""
        heard = partial(self._on_probe_result, broker, address, tries - 1)
        self._links.send(address, ApiVersionsRequest("moldau", "1"), heard, PROBE_TIMEOUT_MS, "evidence")

    def _on_probe_result(self, broker: BrokerEpoch, address: NodeAddress, tries_left: int, outcome: Any) -> None:
        """Report a probed broker as exited if it refuses connections. Retry if the connection was lost."""
        if outcome is RequestFailure.REFUSED:
            log.warning("%s:%d refuses connections: broker %d has exited", *address[:2], broker.broker_id)
            self._refused[broker] = address
            self._ended(broker)
        elif outcome is RequestFailure.LOST and tries_left:
            self._ask(broker, address, tries_left)

    def heartbeat_proves_alive(self, broker: BrokerEpoch) -> bool:
        """Return whether a fenced broker's heartbeat proves that the broker is alive.

        The first heartbeat after a refused connection may have been in flight when the process exited. A second
        heartbeat shows that the probe was wrong.
        """
        address = self._refused.pop(broker, None)
        if address is not None:
            self._heard_once[broker] = address
            return False
        address = self._heard_once.pop(broker, None)
        if address is not None:
            self._unreliable_addresses.add(address)
            log.warning(
                "broker %d is alive, although %s:%d refuses connections from this node: it will not be probed again",
                broker.broker_id,
                *address[:2],
            )
        return True


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost" or host.endswith(".localhost")
