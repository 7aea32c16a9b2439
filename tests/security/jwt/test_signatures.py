"""Signatures of tokens: what python-jose is never asked, because it would say yes."""

from __future__ import annotations

import json
import time

import pytest
from jose import jwt

from moldau.security.errors import InvalidToken, UnknownSigningKey
from moldau.security.jwt.signatures import keys_from, verify
from moldau.security.sasl.oauthbearer import ExpectedClaims
from tests.support.security.token_issuer import (
    AUDIENCE,
    ISSUER,
    REFUSED,
    claims,
    ec_entry,
    es256,
    key_set,
    rsa_entry,
    rsa_key,
    token,
)

WANTED = ExpectedClaims(ISSUER, (AUDIENCE,))


def now_s() -> int:
    return int(time.time())


def test_rsa_and_ec_signatures_are_accepted() -> None:
    keys = keys_from(key_set())
    signed = token(claims(now_s())), token(claims(now_s()), {"alg": "ES256", "kid": "ec"}, es256)
    assert [verify(each, keys, WANTED, now_s() * 1000).subject for each in signed] == ["alice", "alice"]


@pytest.mark.parametrize("what", REFUSED)
def test_an_invalid_token_is_rejected_without_quoting_it(what: str) -> None:
    made = REFUSED[what](now_s())
    with pytest.raises(InvalidToken) as caught:
        verify(made, keys_from(key_set()), WANTED, now_s() * 1000)
    assert isinstance(caught.value, UnknownSigningKey) == (what in _UNKNOWN_KEYS)
    assert made.split(".")[1] not in str(caught.value)


_UNKNOWN_KEYS = (
    "an unknown key id",
    "a key for encryption",
    "a key of another kind",
    "an algorithm that the key is not for",
)


@pytest.mark.parametrize("what", list(REFUSED)[:6])
def test_the_library_alone_accepts_tokens_that_we_reject(what: str) -> None:
    """Should one of these fail, the library has become stricter, and a check of ours may go."""
    keys = {"keys": [entry for entry in json.loads(key_set())["keys"] if entry["kty"] == "RSA"]}
    assert jwt.decode(REFUSED[what](now_s()), keys, algorithms=None, audience=AUDIENCE)["sub"] == "alice"


def test_weak_ambiguous_and_malformed_keys_are_skipped() -> None:
    weak = rsa_entry("weak", rsa_key("weak", 1024))
    more = [
        weak,
        rsa_entry("any", rsa_key()),
        rsa_entry("twice", rsa_key()),
        rsa_entry("twice", rsa_key("enc")),
        rsa_entry("writes", rsa_key(), key_ops=["sign"]),
        {**rsa_entry("broken", rsa_key()), "n": "!"},
        {"kty": "oct", "kid": "shared", "k": "c2VjcmV0"},
        {"kty": "EC", "kid": "curve", "crv": "secp256k1"},
        ec_entry(""),
        "no key",
    ]
    found = keys_from(key_set(*more))  # type: ignore[arg-type]
    assert set(found) == {("rsa", "RS256"), ("ec", "ES256"), *(("any", f"RS{bits}") for bits in (256, 384, 512))}


@pytest.mark.parametrize("text", [b"", b"[]", b"{}", b'{"keys": {}}', b'{"keys": []}', b'{"keys": [1]}', b"\xff"])
def test_a_key_set_without_keys_is_rejected(text: bytes) -> None:
    with pytest.raises(ValueError, match="key set"):
        keys_from(text)
