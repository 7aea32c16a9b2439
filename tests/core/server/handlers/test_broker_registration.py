"""BrokerRegistration, as another broker sends it."""

from __future__ import annotations

from moldau.core.server.handlers.broker_registration import broker_registration
from tests.support.metadata.broker_requests import registration_of
from tests.support.metadata.handler_context import answer, context, started


def test_a_broker_gets_its_epoch() -> None:
    node = started()
    told = answer(node, broker_registration(context(node), registration_of(node, 2), 4))
    assert told.broker_epoch == node.controller.image.brokers[2].epoch
