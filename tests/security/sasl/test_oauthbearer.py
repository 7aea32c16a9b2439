"""OAUTHBEARER: the message, and what follows from a token."""

from __future__ import annotations

import pytest

from moldau.core.base.pending import Pending
from moldau.security.errors import AuthenticationFailed, InvalidToken
from moldau.security.sasl.oauthbearer import OAuthBearerSaslServer, ValidatedToken, parse_first


def exchange(outcome: ValidatedToken | InvalidToken) -> OAuthBearerSaslServer:
    def check(token: str) -> Pending[ValidatedToken | InvalidToken]:
        assert token == "a.b.c"
        answer: Pending[ValidatedToken | InvalidToken] = Pending()
        answer.complete(outcome)
        return answer

    return OAuthBearerSaslServer(check)


def said(one: OAuthBearerSaslServer, message: bytes) -> object:
    answer = one.step(message)
    assert isinstance(answer, Pending)
    return answer.value


def test_the_example_of_the_rfc_is_parsed() -> None:
    extensions = b"host=server.example.com\x01port=143\x01"
    auth = b"auth=Bearer vF9dft4qmTc2Nvb3RlckBhbHR==\x01"
    assert parse_first(b"n,a=user@example.com,\x01" + extensions + auth + b"\x01") == (
        "user@example.com",
        "vF9dft4qmTc2Nvb3RlckBhbHR==",
        "",
    )


def test_a_valid_token_sets_the_user_and_expiry() -> None:
    one = exchange(ValidatedToken("alice", 5))
    assert said(one, b"n,a=alice,\x01auth=bearer  a.b.c\x01trace=1\x01\x01") == b""
    assert (one.user, one.expires_ms) == ("alice", 5)


def test_an_authorization_id_of_another_user_is_rejected() -> None:
    one = exchange(ValidatedToken("alice", 5))
    assert isinstance(said(one, b"n,a=bob,\x01auth=Bearer a.b.c\x01\x01"), AuthenticationFailed)
    assert one.user is None


@pytest.mark.parametrize("last", [b"\x01", b"n,,\x01auth=Bearer a.b.c\x01\x01", b""])
def test_a_refusal_takes_one_more_round(last: bytes) -> None:
    one = exchange(InvalidToken("it is over"))
    assert said(one, b"n,,\x01auth=Bearer a.b.c\x01\x01") == b'{"status":"invalid_token"}'
    with pytest.raises(AuthenticationFailed):
        one.step(last)
    assert one.user is None


@pytest.mark.parametrize(
    "message",
    [
        b"",
        b"\x01",
        b"n,,",
        b"n,,\x01\x01",
        b"n,,\x01auth=Bearer a.b.c\x01",
        b"y,,\x01auth=Bearer a.b.c\x01\x01",
        b"n,,\x01auth=Basic a.b.c\x01\x01",
        b"n,,\x01auth=Bearer \x01\x01",
        b"n,,\x01auth=Bearer a b\x01\x01",
        b"n,,\x01auth=Bearer a.b.c\x01auth=Bearer a.b.c\x01\x01",
        b"n,,\x01a1=x\x01auth=Bearer a.b.c\x01\x01",
        b"n,a=x=y,\x01auth=Bearer a.b.c\x01\x01",
        b"n,,\x01auth=Bearer \xff\x01\x01",
        b"n,,\x01auth=Bearer a.b.c\x01x=1\x01x=2\x01\x01",
    ],
)
def test_a_malformed_message_fails_the_login(message: bytes) -> None:
    with pytest.raises(AuthenticationFailed):
        exchange(ValidatedToken("alice", 5)).step(message)
