"""What the other brokers of a cluster send to its controller, over a node in memory."""

from __future__ import annotations

from typing import Any

from moldau.core.metadata.features import SUPPORTED
from moldau.core.protocol.messages.broker_heartbeat import BrokerHeartbeatRequest, BrokerHeartbeatResponse
from moldau.core.protocol.messages.broker_registration import BrokerRegistrationRequest, Feature, Listener
from tests.support.metadata.handler_context import answer
from tests.support.metadata.manual_log import Node

FEATURES = {**SUPPORTED, "metadata.version": (1, 33)}


def registration_of(node: Node, broker_id: int, process: int = 1) -> BrokerRegistrationRequest:
    """A broker's first words; another `process` is another start of it."""
    return BrokerRegistrationRequest(
        broker_id,
        node.identity.cluster_id,
        bytes([broker_id, process] * 8),
        [Listener("PLAINTEXT", "localhost", 9092 + broker_id, 0)],
        [Feature(name, *levels) for name, levels in FEATURES.items()],
        log_dirs=[bytes([broker_id] * 16)],
    )


def register(node: Node, broker_id: int, process: int = 1) -> int:
    """Register a broker; its epoch."""
    response = answer(node, node.controller.membership.register_broker(registration_of(node, broker_id, process)))
    assert response.error_code == 0
    epoch: int = response.broker_epoch
    return epoch


def beat(node: Node, broker_id: int, **more: Any) -> BrokerHeartbeatResponse:
    """A heartbeat of a broker that has all of the metadata."""
    image = node.controller.latest
    request = BrokerHeartbeatRequest(broker_id, image.brokers[broker_id].epoch, image.offset)
    for name, value in more.items():
        setattr(request, name, value)
    response = answer(node, node.controller.membership.heartbeat(request))
    assert isinstance(response, BrokerHeartbeatResponse)
    return response


def joined(node: Node, *broker_ids: int) -> Node:
    """The node after these brokers joined its cluster."""
    for broker_id in broker_ids:
        register(node, broker_id)
        assert not beat(node, broker_id).is_fenced
    return node
