"""Creates, renews, expires and looks up delegation tokens in the metadata (KIP-48).

A token's secret is the HMAC-SHA512 of its public id under `delegation.token.secret.key`. The records hold only the id,
so the metadata alone is not enough to authenticate. The checks and their order are Kafka's.
"""

from __future__ import annotations

import hmac
from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import NamedTuple

from msgspec.structs import replace

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.ids import random_uuid, uuid_text
from moldau.core.base.options import LONG_MAX
from moldau.core.metadata.decision import Decision
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.topics.topic_creation import RandomBytes
from moldau.core.protocol.stored.metadata import DelegationTokenRecord, RemoveDelegationTokenRecord

KIND = "token"
USER = "User:"

Token = DelegationTokenRecord


class DelegationTokenConfig(NamedTuple):
    """The cluster's `delegation.token.*` settings."""

    secret: str
    lifetime_max_ms: int
    renewal_ms: int

    def __repr__(self) -> str:
        return f"{type(self).__name__}(lifetime_max_ms={self.lifetime_max_ms}, renewal_ms={self.renewal_ms})"


class NewToken(NamedTuple):
    """A token to create. Principals look like `User:alice`; `lifetime_ms` <= 0 means the maximum."""

    owner: str
    requester: str
    renewers: Sequence[str]
    lifetime_ms: int


@lru_cache(maxsize=16_384)
def token_hmac(key: str, token_id: str) -> bytes:
    return hmac.digest(key.encode(), token_id.encode(), "sha512")


def tokens(image: MetadataImage) -> Iterator[Token]:
    """Iterate over all tokens, including expired tokens that have not been removed yet."""
    return (record for key, record in image.kept.items() if key[0] == KIND)


def find(image: MetadataImage, token_id: str, now_ms: int) -> Token | None:
    """Return the token with this id, or None if it is unknown or has expired."""
    token: Token | None = image.kept.get((KIND, token_id))
    return None if token is None or is_expired(token, now_ms) else token


def is_expired(token: Token, now_ms: int) -> bool:
    return min(token.max_timestamp, token.expiration_timestamp) < now_ms


def is_owner_or_renewer(token: Token, principal: str) -> bool:
    return principal == token.owner or principal in token.renewers


def decide_creation(
    wanted: NewToken, terms: DelegationTokenConfig, now_ms: int, random: RandomBytes
) -> Decision[DelegationTokenRecord | Refusal]:
    if not all(renewer.startswith(USER) for renewer in wanted.renewers):
        return Decision([], Refusal(ErrorCode.INVALID_PRINCIPAL_TYPE))
    lifetime_ms = min(terms.lifetime_max_ms, wanted.lifetime_ms) if wanted.lifetime_ms > 0 else terms.lifetime_max_ms
    longest_ms = min(now_ms + lifetime_ms, LONG_MAX)
    token = DelegationTokenRecord(
        owner=wanted.owner,
        requester=wanted.requester,
        renewers=list(wanted.renewers),
        issue_timestamp=now_ms,
        max_timestamp=longest_ms,
        expiration_timestamp=min(now_ms + terms.renewal_ms, longest_ms),
        token_id=uuid_text(random_uuid(random(16))),
    )
    return Decision([token], token)


def decide_renewal(
    image: MetadataImage, secret: bytes, principal: str, period_ms: int, terms: DelegationTokenConfig, now_ms: int
) -> Decision[int | Refusal]:
    """Renew a token; the result is its new expiry time. `period_ms` <= 0 means the maximum."""
    lifetime_ms = min(terms.renewal_ms, period_ms) if period_ms > 0 else terms.renewal_ms
    return decide_expiry(image, secret, principal, lifetime_ms, terms, now_ms)


def decide_expiry(
    image: MetadataImage, secret: bytes, principal: str, period_ms: int, terms: DelegationTokenConfig, now_ms: int
) -> Decision[int | Refusal]:
    """Set a delegation token to expire after `period_ms`. A negative period removes the token.

    The decision's result is the expiry time.
    """
    token = _authorized_token(image, secret, principal, terms)
    if isinstance(token, Refusal):
        return Decision([], token)
    if period_ms < 0:
        return Decision([RemoveDelegationTokenRecord(token_id=token.token_id)], now_ms)
    if is_expired(token, now_ms):
        return Decision([], Refusal(ErrorCode.DELEGATION_TOKEN_EXPIRED))
    expires_ms = min(token.max_timestamp, now_ms + period_ms)
    changed = replace(token, expiration_timestamp=expires_ms)  # type: ignore[type-var]  # messages are Structs
    return Decision([changed], expires_ms)


def decide_removal(image: MetadataImage, now_ms: int) -> Decision[int]:
    """Remove up to REMOVALS_MAX expired tokens. The decision's result is how many were removed."""
    removals = [
        RemoveDelegationTokenRecord(token_id=token.token_id) for token in tokens(image) if is_expired(token, now_ms)
    ]
    return Decision(list(removals[:REMOVALS_MAX]), min(len(removals), REMOVALS_MAX))


REMOVALS_MAX = 1000  # the most tokens that one append removes


def _authorized_token(
    image: MetadataImage, secret: bytes, principal: str, terms: DelegationTokenConfig
) -> DelegationTokenRecord | Refusal:
    """Return the token with this HMAC if the principal may renew or expire it, or else an error."""
    match = None
    for token in tokens(image):  # no early exit, so that the timing reveals nothing
        if hmac.compare_digest(token_hmac(terms.secret, token.token_id), secret):
            match = token
    if match is None:
        return Refusal(ErrorCode.DELEGATION_TOKEN_NOT_FOUND)
    if not is_owner_or_renewer(match, principal):
        return Refusal(ErrorCode.DELEGATION_TOKEN_OWNER_MISMATCH)
    return match
