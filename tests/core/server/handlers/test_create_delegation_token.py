"""CreateDelegationToken: for oneself and for others, and never by a token."""

from __future__ import annotations

from pathlib import Path

from moldau.core.protocol.messages.create_delegation_token import (
    CreatableRenewers,
    CreateDelegationTokenRequest,
    CreateDelegationTokenResponse,
)
from tests.support.brokers.in_process import InProcessBroker
from tests.support.security.sasl_logins import SETTINGS, by_password, by_token, new_token
from tests.support.wire.connection import Wire


def test_a_token_is_created_for_oneself_or_for_another_owner(tokens_broker: InProcessBroker) -> None:
    with tokens_broker.connect() as wire:
        by_password(wire, "alice", "secret")
        mine = new_token(wire, renewers=[CreatableRenewers("User", "bob")], max_lifetime_ms=5000)
        assert (mine.error_code, mine.principal_name, mine.token_requester_principal_name) == (0, "alice", "alice")
        assert mine.max_timestamp_ms - mine.issue_timestamp_ms == 5000
        assert (len(mine.token_id), len(mine.hmac)) == (22, 64)
        other = new_token(wire, owner_principal_type="User", owner_principal_name="carol")
        assert (other.error_code, other.principal_name, other.token_requester_principal_name) == (0, "carol", "alice")
        assert new_token(wire, renewers=[CreatableRenewers("Group", "g")]).error_code == 67
        old = wire.call(CreateDelegationTokenRequest(max_lifetime_ms=-1), CreateDelegationTokenResponse, 1)
        assert (old.error_code, old.principal_name) == (0, "alice")


def test_a_token_makes_no_tokens(tokens_broker: InProcessBroker) -> None:
    with tokens_broker.connect() as wire, tokens_broker.connect() as other:
        by_password(wire, "alice", "secret")
        made = new_token(wire)
        assert by_token(other, made.token_id, bytes(made.hmac)).error_code == 0
        refused = new_token(other)
        assert (refused.error_code, refused.token_id, refused.max_timestamp_ms) == (64, "", -1)


def test_an_anonymous_client_cannot_create_a_token(wire: Wire) -> None:
    assert new_token(wire).error_code == 64


def test_tokens_are_disabled_without_a_secret_key(tmp_path: Path) -> None:
    settings = {key: text for key, text in SETTINGS.items() if key != "delegation.token.secret.key"}
    with InProcessBroker(tmp_path, settings) as broker, broker.connect() as wire:
        by_password(wire, "alice", "secret")
        assert new_token(wire).error_code == 61
