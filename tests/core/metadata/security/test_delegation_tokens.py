"""Delegation tokens: who may do what with them, and that the metadata alone lets nobody in."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.options import LONG_MAX
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.security import delegation_tokens
from moldau.core.metadata.security.delegation_tokens import DelegationTokenConfig, NewToken, Token, token_hmac
from moldau.core.protocol.stored.metadata import RemoveDelegationTokenRecord
from tests.support.metadata.images import EMPTY, Random, replayed

TERMS = DelegationTokenConfig("master", lifetime_max_ms=1000, renewal_ms=300)
ALICE = "User:alice"
BOB = "User:bob"
CAROL = "User:carol"


def made(lifetime_ms: int = -1, renewers: tuple[str, ...] = (BOB,), now_ms: int = 0) -> tuple[MetadataImage, Token]:
    decision = delegation_tokens.decide_creation(NewToken(ALICE, CAROL, renewers, lifetime_ms), TERMS, now_ms, Random())
    assert isinstance(decision.answer, Token)
    return replayed(EMPTY, decision.records), decision.answer


@pytest.mark.parametrize(
    ("asked", "longest", "first"), [(-1, 1000, 300), (0, 1000, 300), (200, 200, 200), (5000, 1000, 300)]
)
def test_the_lifetime_of_a_token_is_capped_by_the_settings(asked: int, longest: int, first: int) -> None:
    image, token = made(asked, now_ms=50)
    assert (token.issue_timestamp, token.max_timestamp, token.expiration_timestamp) == (50, 50 + longest, 50 + first)
    assert (token.owner, token.requester, token.renewers) == (ALICE, CAROL, [BOB])
    assert list(delegation_tokens.tokens(image)) == [token]


def test_the_largest_lifetime_does_not_overflow() -> None:
    terms = DelegationTokenConfig("master", lifetime_max_ms=LONG_MAX, renewal_ms=LONG_MAX)
    decision = delegation_tokens.decide_creation(NewToken(ALICE, ALICE, [], -1), terms, 50, Random())
    assert isinstance(decision.answer, Token)
    assert (decision.answer.max_timestamp, decision.answer.expiration_timestamp) == (LONG_MAX, LONG_MAX)


def test_no_record_has_the_secret() -> None:
    image, token = made()
    secret = token_hmac("master", token.token_id)
    assert len(secret) == 64
    assert secret not in repr(image).encode()
    assert "master" not in repr(TERMS)


def test_a_renewer_must_be_a_user_principal() -> None:
    decision = delegation_tokens.decide_creation(NewToken(ALICE, ALICE, ["Group:x"], -1), TERMS, 0, Random())
    assert (decision.records, decision.answer) == ([], Refusal(ErrorCode.INVALID_PRINCIPAL_TYPE))


def test_the_owner_and_renewers_can_renew_and_expire_a_token() -> None:
    image, token = made()
    secret = token_hmac("master", token.token_id)
    for who in (ALICE, BOB):
        renewal = delegation_tokens.decide_renewal(image, secret, who, -1, TERMS, 200)
        assert renewal.answer == 500
        assert delegation_tokens.find(replayed(image, renewal.records), token.token_id, 400) is not None
    assert delegation_tokens.decide_renewal(image, secret, ALICE, 50, TERMS, 200).answer == 250
    late = replayed(image, delegation_tokens.decide_renewal(image, secret, ALICE, -1, TERMS, 300).records)
    assert delegation_tokens.decide_renewal(late, secret, ALICE, -1, TERMS, 600).answer == 900
    assert delegation_tokens.decide_expiry(image, secret, BOB, 10, TERMS, 200).answer == 210
    gone = delegation_tokens.decide_expiry(image, secret, BOB, -1, TERMS, 200)
    assert (gone.answer, gone.records) == (200, [RemoveDelegationTokenRecord(token_id=token.token_id)])
    assert list(delegation_tokens.tokens(replayed(image, gone.records))) == []


@pytest.mark.parametrize("decide", [delegation_tokens.decide_renewal, delegation_tokens.decide_expiry])
def test_unknown_foreign_and_expired_tokens_cannot_be_changed(decide: object) -> None:
    image, token = made()
    secret = token_hmac("master", token.token_id)

    def code(secret: bytes, who: str, now_ms: int) -> int:
        decision = decide(image, secret, who, 10, TERMS, now_ms)  # type: ignore[operator]
        assert decision.records == []
        return int(decision.answer.code)

    assert code(b"", ALICE, 0) == ErrorCode.DELEGATION_TOKEN_NOT_FOUND
    assert code(token_hmac("other", token.token_id), ALICE, 0) == ErrorCode.DELEGATION_TOKEN_NOT_FOUND
    assert code(secret, CAROL, 0) == ErrorCode.DELEGATION_TOKEN_OWNER_MISMATCH
    assert code(secret, ALICE, 301) == ErrorCode.DELEGATION_TOKEN_EXPIRED


def test_an_expired_token_can_be_removed_at_once() -> None:
    """As with Apache Kafka, by who may end it."""
    image, token = made()
    secret = token_hmac("master", token.token_id)
    removal = delegation_tokens.decide_expiry(image, secret, ALICE, -1, TERMS, 301)
    assert (removal.answer, removal.records) == (301, [RemoveDelegationTokenRecord(token_id=token.token_id)])
    assert delegation_tokens.decide_expiry(image, secret, CAROL, -1, TERMS, 301).answer == Refusal(
        ErrorCode.DELEGATION_TOKEN_OWNER_MISMATCH
    )


def test_an_expired_token_is_not_found_and_is_removed(monkeypatch: pytest.MonkeyPatch) -> None:
    image, token = made()
    assert delegation_tokens.find(image, token.token_id, 300) == token
    assert delegation_tokens.find(image, token.token_id, 301) is None
    assert delegation_tokens.decide_removal(image, 300).answer == 0
    decision = delegation_tokens.decide_removal(image, 301)
    assert decision.answer == 1
    assert list(delegation_tokens.tokens(replayed(image, decision.records))) == []
    monkeypatch.setattr(delegation_tokens, "REMOVALS_MAX", 0)
    assert delegation_tokens.decide_removal(image, 301).records == []
