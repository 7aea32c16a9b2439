"""UnregisterBroker on the wire."""

from __future__ import annotations

from moldau.core.protocol.messages.unregister_broker import UnregisterBrokerRequest, UnregisterBrokerResponse
from tests.support.wire.connection import Wire


def test_an_unknown_broker_and_the_node_itself_cannot_be_unregistered(wire: Wire) -> None:
    answers = [wire.call(UnregisterBrokerRequest(broker), UnregisterBrokerResponse, 0) for broker in (7, 1)]
    assert [answer.error_code for answer in answers] == [102, 42]
