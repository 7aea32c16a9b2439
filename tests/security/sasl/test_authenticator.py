"""The dialogue: its order, its bounds, and that a failure is for good."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.core.base.pending import Pending
from moldau.security.errors import AuthenticationFailed, IllegalSaslState
from moldau.security.sasl.authenticator import TOKENS_MAX, SaslResult, SaslServer, SaslServerAuthenticator, SaslState
from moldau.security.sasl.plain import PlainSaslServer

GOOD = b"\0alice\0secret"
OTHER = b"\0bob\0other"
BAD = b"\0alice\0wrong"


def dialogue() -> SaslServerAuthenticator:
    return SaslServerAuthenticator({"PLAIN": lambda: PlainSaslServer({"alice": "secret", "bob": "other"})}, 100)


def test_a_client_can_authenticate_again() -> None:
    one = dialogue()
    assert one.names == ["PLAIN"]
    for _ in range(2):
        assert one.handshake("PLAIN")
        assert one.step(GOOD) == b""
        assert (one.state, one.user) == (SaslState.DONE, "alice")


def test_reauthentication_cannot_change_the_principal() -> None:
    one = dialogue()
    one.handshake("PLAIN")
    one.step(GOOD)
    one.handshake("PLAIN")
    with pytest.raises(AuthenticationFailed, match="Cannot change principals"):
        one.step(OTHER)
    assert one.state is SaslState.FAILED


def test_a_mechanism_that_is_not_enabled_ends_the_exchange() -> None:
    one = dialogue()
    assert not one.handshake("GSSAPI")
    with pytest.raises(IllegalSaslState):
        one.handshake("PLAIN")


def test_a_step_out_of_order_is_an_illegal_state() -> None:
    one = dialogue()
    with pytest.raises(IllegalSaslState):
        one.step(GOOD)
    one.handshake("PLAIN")
    with pytest.raises(IllegalSaslState):
        one.handshake("PLAIN")


def test_token_size_and_count_are_limited() -> None:
    one = dialogue()
    one.handshake("PLAIN")
    with pytest.raises(AuthenticationFailed):
        one.step(b"x" * 101)

    class Endless(SaslServer):
        def step(self, token: bytes) -> bytes:
            return token

    other = SaslServerAuthenticator({"E": Endless}, 100)
    other.handshake("E")
    for _ in range(TOKENS_MAX):
        other.step(b"")
    with pytest.raises(AuthenticationFailed):
        other.step(b"")


class Slow(SaslServer):
    """Proves whatever it is told, later."""

    def __init__(self) -> None:
        self.answer: Pending[SaslResult] = Pending()

    def step(self, token: bytes) -> Pending[SaslResult]:
        return self.answer


def test_an_asynchronous_check_completes_or_fails_the_login() -> None:
    for answer, after in ((b"", SaslState.DONE), (AuthenticationFailed("no"), SaslState.FAILED)):
        slow = Slow()
        one = SaslServerAuthenticator({"S": lambda slow=slow: slow}, 100)  # type: ignore[misc]
        one.handshake("S")
        heard: list[object] = []
        waiting = one.step(b"")
        assert isinstance(waiting, Pending)
        waiting.then(heard.append)
        assert one.state is SaslState.CHECKING
        for early in (lambda: one.step(b""), lambda: one.handshake("S")):  # noqa: B023 - called at once
            with pytest.raises(IllegalSaslState):
                early()
        slow.user = "alice"
        slow.expires_ms = 7
        slow.by_token = True
        slow.answer.complete(answer)
        assert (one.state, heard) == (after, [answer])
        assert (one.user, one.expires_ms, one.by_token) == (
            ("alice", 7, True) if after is SaslState.DONE else (None, None, False)
        )


@given(st.lists(st.sampled_from([None, "X", "PLAIN", GOOD, OTHER, BAD]), max_size=12))
def test_no_sequence_of_steps_logs_in_without_a_password_or_after_a_failure(moves: list[str | bytes | None]) -> None:
    one = dialogue()
    failed = False
    for move in moves:
        try:
            if isinstance(move, bytes):
                one.step(move)
            else:
                failed |= not one.handshake(move or "")
        except AuthenticationFailed:
            failed = True
        except IllegalSaslState:
            pass
        if failed:
            assert one.state is SaslState.FAILED
        if one.state is SaslState.DONE:
            assert one.user in ("alice", "bob")
