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


class Rig:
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
    rig = Rig()
    assert rig.prove() == (b"", 0)
    assert (rig.gate, rig.ctx.principal, rig.timers) == (["open"], "User:alice", [])


def test_waits_are_capped_so_that_a_session_can_be_renewed() -> None:
    rig = Rig()
    rig.prove()
    assert rig.one.cap_wait_ms(500) == 500
    rig = Rig(reauth_ms=5000)
    rig.prove()
    assert rig.one.cap_wait_ms(500) == 500
    rig.now_ms = 4400
    assert rig.one.cap_wait_ms(500) == 300
    rig.now_ms = 6000
    assert rig.one.cap_wait_ms(500) == 0


def test_a_session_ends_and_is_renewed() -> None:
    rig = Rig(reauth_ms=5000)
    assert rig.prove() == (b"", 5000)
    (delay_s, expire), *_ = rig.timers
    assert delay_s == 5.0
    expire()
    assert rig.gate == ["open", "over"]
    rig.now_ms = REAUTH_INTERVAL_MIN_MS
    rig.prove()
    assert rig.gate == ["open", "over", "shut", "open"]
    assert rig.cancelled == 1
    rig.one.close()
    assert rig.cancelled == 2


def test_a_session_without_an_end_is_not_renewed_at_once() -> None:
    rig = Rig()
    rig.prove()
    with pytest.raises(IllegalSaslState):
        rig.one.handshake("PLAIN", 1)


def test_reauthentication_too_soon_or_with_version_0_is_illegal() -> None:
    rig = Rig(reauth_ms=5000)
    rig.prove()
    rig.prove()  # the first renewal may come at any time
    with pytest.raises(IllegalSaslState):
        rig.one.handshake("PLAIN", 1)
    rig.now_ms = REAUTH_INTERVAL_MIN_MS
    with pytest.raises(IllegalSaslState):
        rig.one.handshake("PLAIN", 0)
    assert rig.gate == ["open", "shut", "open"]


def test_a_failed_login_is_delayed() -> None:
    rig = Rig()
    rig.one.later(rig.gate.clear)
    assert rig.timers == [(0.25, rig.gate.clear)]


def test_a_session_is_over_with_its_token() -> None:
    for reauth_ms, lifetime_ms in ((0, 4000), (9000, 4000), (3000, 3000)):
        rig = Rig(reauth_ms=reauth_ms)
        outcome = rig.offer_token()
        assert rig.gate == []
        rig.tokens["a.b.c"].complete(ValidatedToken("bob", NOW_MS + 4000))
        assert outcome.value == (b"", lifetime_ms)
        assert (rig.gate, rig.ctx.principal, rig.timers[0][0]) == (["open"], "User:bob", lifetime_ms / 1000)


def test_a_token_that_ends_while_its_client_is_let_in_makes_no_session_without_an_end() -> None:
    rig = Rig()
    outcome = rig.offer_token()
    told = iter([NOW_MS + 3999, NOW_MS + 4000])
    rig.ctx.clock.wall_ms = lambda: next(told)
    rig.tokens["a.b.c"].complete(ValidatedToken("bob", NOW_MS + 4000))
    assert outcome.value == (b"", 1)
    assert rig.timers[0][0] == 0.001


def test_an_address_with_too_many_failures_is_rejected_unchecked() -> None:
    rig = Rig(failures_max=2)
    for _ in range(2):
        one = SaslAuthenticator(cast(Any, rig.ctx), rig.one._settings, *[rig.gate.clear] * 3)
        one.handshake("PLAIN", 1)
        assert isinstance(one.step(b"\0alice\0wrong"), AuthenticationFailed)
    rig.one.handshake("PLAIN", 1)
    outcome = rig.one.step(b"\0alice\0secret")  # not even looked at
    assert isinstance(outcome, AuthenticationFailed)
    assert "too many" in str(outcome)
    with pytest.raises(IllegalSaslState):
        rig.one.handshake("PLAIN", 1)


def test_no_token_is_checked_after_a_failure() -> None:
    """Without headers (SaslHandshake v0) the gate does not hold back what comes behind a refusal."""
    rig = Rig(failures_max=1)
    rig.one._logins.failed.failed("10.0.0.1", 0)
    rig.one.handshake("PLAIN", 0)
    assert isinstance(rig.one.step(b"\0alice\0secret"), AuthenticationFailed)
    with pytest.raises(IllegalSaslState):
        rig.one.step(b"\0alice\0secret")


def test_a_token_that_expires_during_validation_is_rejected() -> None:
    rig = Rig()
    outcome = rig.offer_token()
    rig.now_ms = 5000
    rig.tokens["a.b.c"].complete(ValidatedToken("bob", NOW_MS + 4000))
    assert isinstance(outcome.value, AuthenticationFailed)
    assert (rig.gate, rig.ctx.principal) == ([], ANONYMOUS)


def test_a_connection_closed_during_validation_starts_no_session() -> None:
    rig = Rig()
    rig.tokens["a.b.c"] = Pending()
    rig.one.handshake("OAUTHBEARER", 0)
    rig.one.step(b"n,,\x01auth=Bearer a.b.c\x01\x01")
    rig.one.close()
    assert rig.tokens["a.b.c"].done
    rig.tokens["a.b.c"].complete(ValidatedToken("bob", NOW_MS + 4000))
    assert (rig.gate, rig.timers) == ([], [])
