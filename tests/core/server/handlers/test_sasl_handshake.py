"""SaslHandshake on a listener that has no SASL; the rest is `test_sasl_session.py`, over a connection."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from moldau.core.server.handlers.sasl_handshake import sasl_handshake
from tests.support.metadata.handler_context import context, started


def test_a_handshake_on_a_listener_without_sasl_is_an_illegal_state() -> None:
    got = sasl_handshake(context(started()), SaslHandshakeRequest("PLAIN"), 1)
    assert got == SaslHandshakeResponse(ErrorCode.ILLEGAL_SASL_STATE, [])
