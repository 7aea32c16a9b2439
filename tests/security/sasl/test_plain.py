"""SASL PLAIN: who is let in, and Kafka's words for who is not."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.security.errors import AuthenticationFailed
from moldau.security.sasl.plain import PlainSaslServer

USERS = {"alice": "secret", "bob": "\u00fcber"}


@pytest.mark.parametrize("token", [b"\0alice\0secret", b"alice\0alice\0secret"])
def test_a_correct_password_logs_the_user_in(token: bytes) -> None:
    exchange = PlainSaslServer(USERS)
    assert exchange.step(token) == b""
    assert exchange.user == "alice"


@pytest.mark.parametrize(
    ("token", "words"),
    [
        (b"", "expected 3 tokens, got 1"),
        (b"\0alice\0secret\0", "expected 3 tokens, got 4"),
        (b"\0\0secret", "username not specified"),
        (b"\0alice\0", "password not specified"),
        (b"\0alice\0Secret", "Invalid username or password"),
        (b"\0carol\0\x01", "Invalid username or password"),
        (b"bob\0alice\0secret", "authorization id that is different from username"),
        (b"\0alice\0\xff", "not UTF-8"),
    ],
)
def test_a_wrong_or_malformed_token_is_rejected_with_a_reason(token: bytes, words: str) -> None:
    exchange = PlainSaslServer(USERS)
    with pytest.raises(AuthenticationFailed, match=words):
        exchange.step(token)
    assert exchange.user is None


@given(st.binary(max_size=40))
def test_only_a_correct_password_logs_in(token: bytes) -> None:
    exchange = PlainSaslServer(USERS)
    try:
        exchange.step(token)
    except AuthenticationFailed:
        assert exchange.user is None
    else:
        name, password = token.decode().split("\0")[1:]
        assert USERS[name] == password
