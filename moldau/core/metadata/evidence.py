"""Whether a silent broker has ended: its own address says so when nobody listens there any more.

    heartbeats stop coming, or another controller begins -> connect to the broker's listener -> refused: it is fenced

Anything but a refusal (a time-out, a lost packet, a full queue) leaves the broker to its session: only a kernel whose
process has ended refuses. A broker that connects and answers nothing hangs: it stays, but others lead meanwhile.

An address that refuses while its broker lives leads to another machine from here; it counts no more after that.
"""

from __future__ import annotations

import ipaddress
import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from moldau.core.metadata.image import BrokerImage
from moldau.core.metadata.sessions import BrokerEpoch
from moldau.core.net.links import Address, LinkFailure, Links
from moldau.core.protocol.messages.api_versions import ApiVersionsRequest

log = logging.getLogger("moldau.metadata")

TIMEOUT_MS = 2000
TRIES = 4  # a connection may get through to a process that is just ending, and is lost then


class Evidence:
    """`listener`: by which brokers reach each other. `own_host`: where this node tells others that it is.

    `ended` hears of a broker whose process has ended.
    """

    def __init__(self, links: Links, listener: str, own_host: str, ended: Callable[[BrokerEpoch], None]) -> None:
        self._links = links
        self._listener = listener
        self._own_host_is_local = _is_loopback(own_host)
        self._ended = ended
        self._refused: dict[BrokerEpoch, Address] = {}
        self._heard_once: dict[BrokerEpoch, Address] = {}  # of these, since the refusal
        self._misleading: set[Address] = set()

    def look_for(self, broker: BrokerImage) -> None:
        """Something speaks against a broker: look whether anybody listens at its address."""
        address = self._address(broker)
        if address is not None:
            self._ask(BrokerEpoch(broker.id, broker.epoch), address, TRIES)

    def ask(self, broker: BrokerImage, timeout_ms: int, hangs: Callable[[BrokerEpoch], None]) -> None:
        """A broker is late with its heartbeat: it is to answer within so many milliseconds."""
        address, epoch = self._address(broker), BrokerEpoch(broker.id, broker.epoch)
        if address is None:
            return

        def heard(outcome: Any) -> None:
            if outcome is LinkFailure.TIMED_OUT:
                hangs(epoch)
            else:
                self._judge(epoch, address, TRIES, outcome)

        self._links.send(address, ApiVersionsRequest("moldau", "1"), heard, timeout_ms, "evidence")

    def _address(self, broker: BrokerImage) -> Address | None:
        """Where a broker is reached from here, if it can be."""
        endpoint = broker.endpoints.get(self._listener) or next(iter(broker.endpoints.values()), None)
        if endpoint is None:
            return None
        address = Address(endpoint.host, endpoint.port, endpoint.name)
        elsewhere = _is_loopback(endpoint.host) and not self._own_host_is_local
        return None if elsewhere or address in self._misleading else address

    def _ask(self, broker: BrokerEpoch, address: Address, tries: int) -> None:
        heard = partial(self._judge, broker, address, tries - 1)
        self._links.send(address, ApiVersionsRequest("moldau", "1"), heard, TIMEOUT_MS, "evidence")

    def _judge(self, broker: BrokerEpoch, address: Address, tries_left: int, outcome: Any) -> None:
        if outcome is LinkFailure.REFUSED:
            log.warning("nobody listens at %s:%d any more: broker %d has ended", *address[:2], broker.broker_id)
            self._refused[broker] = address
            self._ended(broker)
        elif outcome is LinkFailure.LOST and tries_left:
            self._ask(broker, address, tries_left)

    def lives(self, broker: BrokerEpoch) -> bool:
        """A fenced broker sent a heartbeat: whether that says that it lives.

        One that comes after its address refused may have been on its way when the process ended. A second one cannot
        have been: then the refusal said nothing about the broker.
        """
        address = self._refused.pop(broker, None)
        if address is not None:
            self._heard_once[broker] = address
            return False
        address = self._heard_once.pop(broker, None)
        if address is not None:
            self._misleading.add(address)
            log.warning(
                "broker %d lives, though %s:%d refuses connections from here: only its heartbeats count from now on",
                broker.broker_id,
                *address[:2],
            )
        return True


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost" or host.endswith(".localhost")
