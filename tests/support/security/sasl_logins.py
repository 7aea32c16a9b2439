"""Logging in over `Wire`, as honest clients do: PLAIN, SCRAM (also by a delegation token), OAUTHBEARER."""

from __future__ import annotations

import base64

from moldau.core.protocol.messages.create_delegation_token import (
    CreateDelegationTokenRequest,
    CreateDelegationTokenResponse,
)
from moldau.core.protocol.messages.sasl_authenticate import SaslAuthenticateRequest, SaslAuthenticateResponse
from moldau.core.protocol.messages.sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from moldau.security.sasl.scram import ScramMechanism
from tests.support.security.scram_client import final_message
from tests.support.wire.connection import Wire

SHA256 = ScramMechanism.SCRAM_SHA_256
USERS = 'org.apache.kafka.common.security.plain.PlainLoginModule required user_alice="secret" user_bob="b";'
SETTINGS = {
    "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
    "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
    "listener.name.sasl_plaintext.plain.sasl.jaas.config": USERS,
    "connection.failed.authentication.delay.ms": "20",
    "delegation.token.secret.key": "marked-master-secret",
}


def handshake(wire: Wire, mechanism: str) -> SaslHandshakeResponse:
    return wire.call(SaslHandshakeRequest(mechanism), SaslHandshakeResponse, 1)


def said(wire: Wire, message: bytes) -> SaslAuthenticateResponse:
    """The answer to one message of a mechanism."""
    return wire.call(SaslAuthenticateRequest(message), SaslAuthenticateResponse, 2)


def by_password(wire: Wire, user: str, password: str) -> SaslAuthenticateResponse:
    assert handshake(wire, "PLAIN").error_code == 0
    return said(wire, f"\0{user}\0{password}".encode())


def by_scram(
    wire: Wire, user: str, password: str, mechanism: ScramMechanism = SHA256, extensions: str = ""
) -> SaslAuthenticateResponse:
    """The last answer of an exchange."""
    assert handshake(wire, mechanism.sasl_name).error_code == 0
    bare = f"n={user},r=clientnonce{extensions}"
    first = said(wire, f"n,,{bare}".encode())
    assert first.error_code == 0, first
    return said(wire, final_message(mechanism, password, bare, bytes(first.auth_bytes).decode()).encode())


def by_token(wire: Wire, token_id: str, secret: bytes, mechanism: ScramMechanism = SHA256) -> SaslAuthenticateResponse:
    """With a delegation token."""
    return by_scram(wire, token_id, base64.b64encode(secret).decode(), mechanism, ",tokenauth=true")


def by_bearer(wire: Wire, token: str) -> SaslAuthenticateResponse:
    """The answer to the message with the token; a refusal of it takes one more round."""
    assert handshake(wire, "OAUTHBEARER").error_code == 0
    return said(wire, f"n,,\x01auth=Bearer {token}\x01\x01".encode())


def new_token(wire: Wire, **changed: object) -> CreateDelegationTokenResponse:
    """A delegation token for whoever logged in."""
    request = CreateDelegationTokenRequest(max_lifetime_ms=-1)
    for name, value in changed.items():
        setattr(request, name, value)
    return wire.call(request, CreateDelegationTokenResponse, 3)
