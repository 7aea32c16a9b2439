"""BrokerHeartbeat, as another broker sends it."""

from __future__ import annotations

from moldau.core.protocol.messages.broker_heartbeat import BrokerHeartbeatRequest
from moldau.core.server.handlers.broker_heartbeat import broker_heartbeat
from tests.support.metadata.broker_requests import register
from tests.support.metadata.handler_context import answer, context, started


def test_a_broker_that_has_the_metadata_is_unfenced() -> None:
    node = started()
    request = BrokerHeartbeatRequest(2, register(node, 2), node.controller.image.offset)
    assert not answer(node, broker_heartbeat(context(node), request, 2)).is_fenced
    assert node.controller.image.brokers[2].live
