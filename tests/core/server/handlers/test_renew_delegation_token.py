"""RenewDelegationToken: by its owner and its renewers, with its secret."""

from __future__ import annotations

from moldau.core.protocol.messages.create_delegation_token import CreatableRenewers
from moldau.core.protocol.messages.renew_delegation_token import (
    RenewDelegationTokenRequest,
    RenewDelegationTokenResponse,
)
from tests.support.brokers.in_process import InProcessBroker
from tests.support.security.sasl_logins import by_password, new_token
from tests.support.wire.connection import Wire


def answered(wire: Wire, secret: bytes, period_ms: int, version: int = 2) -> RenewDelegationTokenResponse:
    return wire.call(RenewDelegationTokenRequest(secret, period_ms), RenewDelegationTokenResponse, version)


def test_only_a_renewer_may_renew_the_token_of_another_user(tokens_broker: InProcessBroker) -> None:
    with tokens_broker.connect() as alice, tokens_broker.connect() as bob:
        by_password(alice, "alice", "secret")
        by_password(bob, "bob", "b")
        shared = new_token(alice, renewers=[CreatableRenewers("User", "bob")])
        own = new_token(alice)
        changed = answered(bob, bytes(shared.hmac), 300_000, 1)
        assert changed.error_code == 0
        assert 0 < changed.expiry_timestamp_ms < shared.expiry_timestamp_ms
        assert answered(bob, bytes(own.hmac), 300_000).error_code == 63
        assert answered(bob, b"made up", 300_000).error_code == 62


def test_an_anonymous_client_cannot_renew_a_token(wire: Wire) -> None:
    refused = answered(wire, b"", 0)
    assert (refused.error_code, refused.expiry_timestamp_ms) == (64, -1)
