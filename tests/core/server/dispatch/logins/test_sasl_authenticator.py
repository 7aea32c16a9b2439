"""One connection's authentication: what its steps do to the connection, and when its session is over."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest

from moldau.core.base.pending import Pending
from moldau.core.config.sasl_config import SaslSettings
from moldau.core.server.dispatch.logins.sasl_authenticator import REAUTH_INTERVAL_MIN_MS, SaslAuthenticator
from moldau.core.server.dispatch.services import ANONYMOUS
from moldau.security.errors import AuthenticationFailed, IllegalSaslState, InvalidToken
from moldau.security.sasl.failed_logins import FailedLoginLimiter
from moldau.security.sasl.oauthbearer import ValidatedToken

NOW_MS = 1_800_000_000_000


class SaslConnection:
    """A connection whose clock and timers stand still."""

    def __init__(self, reauth_ms: int = 0, failures_max: int = 0) -> None:
        self.now_ms = 0
        self.timers: list[tuple[float, Any]] = []
        self.cancelled = 0
        self.gate: list[str] = []
        loop = SimpleNamespace(call_later=self._call_later)
        self.tokens: dict[str, Pending[ValidatedToken | InvalidToken]] = {}
        logins = SimpleNamespace(
            failed=FailedLoginLimiter(failures_max),
            bearers={"L": SimpleNamespace(check=self.tokens.__getitem__)},
            tokens=None,
        )
        self.ctx = SimpleNamespace(
            services=SimpleNamespace(loop=loop, logins=logins, audit=None, config=SimpleNamespace(deleted_tenants=())),
            clock=SimpleNamespace(monotonic_ms=lambda: self.now_ms, wall_ms=lambda: NOW_MS + self.now_ms),
            principal=ANONYMOUS,
            image=SimpleNamespace(tenants={}),
            client_host="10.0.0.1",
            listener_name="L",
        )
        settings = SaslSettings(
            ("PLAIN", "OAUTHBEARER"), {"alice": "secret"}, {"PLAIN": reauth_ms, "OAUTHBEARER": reauth_ms}, 1000, 250
        )
        gates = [lambda each=each: self.gate.append(each) for each in ("open", "shut", "over")]
        self.one = SaslAuthenticator(cast(Any, self.ctx), settings, *gates)

    def _call_later(self, delay_s: float, call: Any) -> Any:
        self.timers.append((delay_s, call))

        def cancel() -> None:
            self.cancelled += 1

        return SimpleNamespace(cancel=cancel)

    def prove(self) -> object:
        assert self.one.handshake("PLAIN", 1)
        return self.one.step(b"\0alice\0secret")

    def offer_token(self) -> Pending[Any]:
        """What comes of it once `tokens["a.b.c"]` is looked at."""
        self.tokens["a.b.c"] = Pending()
        assert self.one.handshake("OAUTHBEARER", 1)
        outcome = self.one.step(b"n,,\x01auth=Bearer a.b.c\x01\x01")
        assert isinstance(outcome, Pending)
        return outcome


def test_a_login_without_a_session_limit_sets_no_timer() -> None:
    connection = SaslConnection()
    assert connection.prove() == (b"", 0)
    assert (connection.gate, connection.ctx.principal, connection.timers) == (["open"], "User:alice", [])


def test_waits_are_capped_so_that_a_session_can_be_renewed() -> None:
    connection = SaslConnection()
    connection.prove()
    assert connection.one.cap_wait_ms(500) == 500
    connection = SaslConnection(reauth_ms=5000)
    connection.prove()
    assert connection.one.cap_wait_ms(500) == 500
    connection.now_ms = 4400
    assert connection.one.cap_wait_ms(500) == 300
    connection.now_ms = 6000
    assert connection.one.cap_wait_ms(500) == 0


def test_a_session_ends_and_is_renewed() -> None:
    connection = SaslConnection(reauth_ms=5000)
    assert connection.prove() == (b"", 5000)
    (delay_s, expire), *_ = connection.timers
    assert delay_s == 5.0
    expire()
    assert connection.gate == ["open", "over"]
    connection.now_ms = REAUTH_INTERVAL_MIN_MS
    connection.prove()
    assert connection.gate == ["open", "over", "shut", "open"]
    assert connection.cancelled == 1
    connection.one.close()
    assert connection.cancelled == 2


def test_a_session_without_an_end_is_not_renewed_at_once() -> None:
    connection = SaslConnection()
    connection.prove()
    with pytest.raises(IllegalSaslState):
        connection.one.handshake("PLAIN", 1)


def test_reauthentication_too_soon_or_with_version_0_is_illegal() -> None:
    connection = SaslConnection(reauth_ms=5000)
    connection.prove()
    connection.prove()  # the first renewal may come at any time
    with pytest.raises(IllegalSaslState):
        connection.one.handshake("PLAIN", 1)
    connection.now_ms = REAUTH_INTERVAL_MIN_MS
    with pytest.raises(IllegalSaslState):
        connection.one.handshake("PLAIN", 0)
    assert connection.gate == ["open", "shut", "open"]


def test_a_failed_login_is_delayed() -> None:
    connection = SaslConnection()
    connection.one.later(connection.gate.clear)
    assert connection.timers == [(0.25, connection.gate.clear)]


def test_a_session_is_over_with_its_token() -> None:
    for reauth_ms, lifetime_ms in ((0, 4000), (9000, 4000), (3000, 3000)):
        connection = SaslConnection(reauth_ms=reauth_ms)
        outcome = connection.offer_token()
        assert connection.gate == []
        connection.tokens["a.b.c"].complete(ValidatedToken("bob", NOW_MS + 4000))
        assert outcome.value == (b"", lifetime_ms)
        assert (connection.gate, connection.ctx.principal, connection.timers[0][0]) == (
            ["open"],
            "User:bob",
            lifetime_ms / 1000,
        )


def test_a_token_that_ends_while_its_client_is_let_in_makes_no_session_without_an_end() -> None:
    connection = SaslConnection()
    outcome = connection.offer_token()
    told = iter([NOW_MS + 3999, NOW_MS + 4000])
    connection.ctx.clock.wall_ms = lambda: next(told)
    connection.tokens["a.b.c"].complete(ValidatedToken("bob", NOW_MS + 4000))
    assert outcome.value == (b"", 1)
    assert connection.timers[0][0] == 0.001


def test_an_address_with_too_many_failures_is_rejected_unchecked() -> None:
    connection = SaslConnection(failures_max=2)
    for _ in range(2):
        one = SaslAuthenticator(cast(Any, connection.ctx), connection.one._settings, *[connection.gate.clear] * 3)
        one.handshake("PLAIN", 1)
        assert isinstance(one.step(b"\0alice\0wrong"), AuthenticationFailed)
    connection.one.handshake("PLAIN", 1)
    outcome = connection.one.step(b"\0alice\0secret")  # not even looked at
    assert isinstance(outcome, AuthenticationFailed)
    assert "too many" in str(outcome)
    with pytest.raises(IllegalSaslState):
        connection.one.handshake("PLAIN", 1)


def test_no_token_is_checked_after_a_failure() -> None:
    """Without headers (SaslHandshake v0) the gate does not hold back what comes behind a refusal."""
    connection = SaslConnection(failures_max=1)
    connection.one._logins.failed.failed("10.0.0.1", 0)
    connection.one.handshake("PLAIN", 0)
    assert isinstance(connection.one.step(b"\0alice\0secret"), AuthenticationFailed)
    with pytest.raises(IllegalSaslState):
        connection.one.step(b"\0alice\0secret")


def test_a_token_that_expires_during_validation_is_rejected() -> None:
    connection = SaslConnection()
    outcome = connection.offer_token()
    connection.now_ms = 5000
    connection.tokens["a.b.c"].complete(ValidatedToken("bob", NOW_MS + 4000))
    assert isinstance(outcome.value, AuthenticationFailed)
    assert (connection.gate, connection.ctx.principal) == ([], ANONYMOUS)


def test_a_connection_closed_during_validation_starts_no_session() -> None:
    connection = SaslConnection()
    connection.tokens["a.b.c"] = Pending()
    connection.one.handshake("OAUTHBEARER", 0)
    connection.one.step(b"n,,\x01auth=Bearer a.b.c\x01\x01")
    connection.one.close()
    assert connection.tokens["a.b.c"].done
    connection.tokens["a.b.c"].complete(ValidatedToken("bob", NOW_MS + 4000))
    assert (connection.gate, connection.timers) == ([], [])
