"""Delegation tokens of a broker: they prove their owner, until they are over or gone, also after a restart."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.core.base.options import MS_PER_DAY
from moldau.core.metadata.security import delegation_tokens
from moldau.core.protocol.messages.expire_delegation_token import (
    ExpireDelegationTokenRequest,
    ExpireDelegationTokenResponse,
)
from moldau.security.sasl.scram import ScramMechanism
from tests.support.brokers.in_process import InProcessBroker
from tests.support.manual_clock import ManualClock
from tests.support.security.sasl_logins import SETTINGS, by_password, by_token, new_token
from tests.support.waiting import wait_until


@pytest.mark.slow
@pytest.mark.parametrize("mechanism", list(ScramMechanism))
def test_a_token_logs_in_as_its_owner_until_it_is_expired(tmp_path: Path, mechanism: ScramMechanism) -> None:
    with InProcessBroker(tmp_path, SETTINGS) as broker, broker.connect() as wire:
        by_password(wire, "alice", "secret")
        made = new_token(wire)
    with InProcessBroker(tmp_path, SETTINGS) as broker:
        for _ in range(2):  # the second time its salted form is known
            with broker.connect() as wire:
                answer = by_token(wire, made.token_id, bytes(made.hmac), mechanism)
                assert answer.error_code == 0
                assert 0 < answer.session_lifetime_ms <= MS_PER_DAY
                assert broker.on_loop(
                    lambda: {session._ctx.principal for session in broker.broker.listeners.clients._sessions}  # type: ignore[attr-defined]
                ) == {"User:alice"}
        with broker.connect() as wire:
            assert by_token(wire, made.token_id, bytes(64), mechanism).error_code == 58
        with broker.connect() as wire:
            by_password(wire, "alice", "secret")
            gone = wire.call(ExpireDelegationTokenRequest(made.hmac, -1), ExpireDelegationTokenResponse, 2)
            assert gone.error_code == 0
        with broker.connect() as wire:
            assert by_token(wire, made.token_id, bytes(made.hmac), mechanism).error_code == 58


def test_an_expired_token_is_rejected_and_removed(tmp_path: Path) -> None:
    clock = ManualClock()
    # The expired token stays stored during the login. Its removal would close the connection without a response.
    settings = SETTINGS | {"delegation.token.expiry.check.interval.ms": str(2 * MS_PER_DAY)}
    with InProcessBroker(tmp_path, settings, clock=clock) as broker:
        broker.on_loop(broker.broker.time_moved)  # the first check
        with broker.connect() as wire:
            by_password(wire, "alice", "secret")
            made = new_token(wire)
        clock.advance(MS_PER_DAY + 1)
        # Otherwise the next tick takes a new connection for one that has been idle for a day.
        broker.on_loop(broker.broker.time_moved)
        with broker.connect() as wire:
            assert by_token(wire, made.token_id, bytes(made.hmac)).error_code == 58
        assert list(delegation_tokens.tokens(broker.broker.controller.image))
        clock.advance(MS_PER_DAY)
        broker.on_loop(broker.broker.time_moved)
        wait_until(lambda: not list(delegation_tokens.tokens(broker.broker.controller.image)), "it is removed")


def test_a_token_of_a_group_does_not_log_in_as_the_user_of_that_name(tmp_path: Path) -> None:
    """Who may make tokens for a group called alice may not come as the user alice."""
    with InProcessBroker(tmp_path, SETTINGS) as broker:
        with broker.connect() as wire:
            by_password(wire, "bob", "b")
            made = new_token(wire, owner_principal_type="Group", owner_principal_name="alice")
        assert made.error_code == 0
        with broker.connect() as wire:
            assert by_token(wire, made.token_id, bytes(made.hmac)).error_code == 58
