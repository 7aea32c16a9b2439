"""Verifies ID tokens, which tell a client who has logged in. Access tokens are verified by the broker."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from authlib.oidc.core import CodeIDToken
from joserfc import jwk, jwt
from joserfc.errors import JoseError
from joserfc.jws import JWSRegistry

from moldau.client.errors import SignOnFailed
from moldau.security.jwt.claims import ALGORITHMS

CLOCK_SKEW_S = 60
_REGISTRY = JWSRegistry(algorithms=[*ALGORITHMS, "PS256", "PS384", "PS512"], strict_check_header=False)


def verified_claims(
    text: str, keys: list[dict[str, Any]], *, issuer: str, client_id: str, nonce: str, now_s: float
) -> Mapping[str, Any]:
    """Return the claims of an ID token that one of `keys` has signed. Raise SignOnFailed if it is invalid.

    `nonce` is empty in the device flow and in a refresh, whose requests have none.
    """
    usable: list[jwk.Key] = []
    for key in keys:
        with suppress(JoseError, ValueError, LookupError):  # a key of an unknown type must not disable the others
            usable.append(jwk.import_key(key))
    expected: Any = {
        "iss": {"essential": True, "value": issuer},
        "aud": {"essential": True, "value": client_id},
        "sub": {"essential": True},
    }
    try:
        token = jwt.decode(text, jwk.KeySet(usable), registry=_REGISTRY)
        claims = CodeIDToken(token.claims, token.header, expected, {"nonce": nonce, "client_id": client_id})
        claims.validate(now=int(now_s), leeway=CLOCK_SKEW_S)
    except (JoseError, ValueError, TypeError) as error:
        raise SignOnFailed(f"the provider's ID token was rejected: {str(error).rstrip(': ')}") from None
    return token.claims
