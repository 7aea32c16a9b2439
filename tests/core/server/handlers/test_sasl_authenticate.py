"""SaslAuthenticate on a listener that has no SASL; the rest is `test_sasl_session.py`, over a connection."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.sasl_authenticate import SaslAuthenticateRequest, SaslAuthenticateResponse
from moldau.core.server.handlers.sasl_authenticate import sasl_authenticate
from tests.support.metadata.handler_context import context, started


def test_authenticate_without_a_handshake_is_an_illegal_state() -> None:
    got = sasl_authenticate(context(started()), SaslAuthenticateRequest(b"\0alice\0secret"), 2)
    assert isinstance(got, SaslAuthenticateResponse)
    assert got.error_code == ErrorCode.ILLEGAL_SASL_STATE
