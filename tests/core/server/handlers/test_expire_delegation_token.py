"""ExpireDelegationToken: after a while, or at once. Who may: as with RenewDelegationToken."""

from __future__ import annotations

from moldau.core.protocol.messages.expire_delegation_token import (
    ExpireDelegationTokenRequest,
    ExpireDelegationTokenResponse,
)
from tests.support.brokers.in_process import InProcessBroker
from tests.support.security.sasl_logins import by_password, by_token, new_token

HOUR_MS = 3_600_000


def test_a_token_is_expired_after_a_period_or_at_once(tokens_broker: InProcessBroker) -> None:
    with tokens_broker.connect() as wire:
        by_password(wire, "alice", "secret")
        made = new_token(wire)
        answers = [
            wire.call(ExpireDelegationTokenRequest(made.hmac, period_ms), ExpireDelegationTokenResponse, version)
            for period_ms, version in ((HOUR_MS, 1), (-1, 2), (-1, 2))
        ]
    assert [answer.error_code for answer in answers] == [0, 0, 62]
    assert made.issue_timestamp_ms + HOUR_MS <= answers[0].expiry_timestamp_ms < made.expiry_timestamp_ms
    with tokens_broker.connect() as wire:
        assert by_token(wire, made.token_id, bytes(made.hmac)).error_code == 58
