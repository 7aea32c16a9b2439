"""The broker accepts a JSON Web Token under these conditions:

- It is signed with RS256, RS384, RS512, ES256, ES384 or ES512.
- It contains a key id (`kid`), an expiry (`exp`), an issue time (`iat`) and a user. Its type (`typ`) may be `JWT`,
  `at+jwt` or `JOSE`.
- Its issuer is `sasl.oauthbearer.expected.issuer`, if that is set.
- Its audience is in `sasl.oauthbearer.expected.audience`. Without that setting, the token must have no audience.
- Its groups are one string, or a list of at most `moldau.oauthbearer.groups.max` strings. A token that refers to the
  identity provider for its groups is rejected. The claim's name may select a nested claim, as in `realm_access.roles`.

Only a listener whose `sasl.server.callback.handler.class` is Kafka's class with `Unsecured` in its name accepts
unsigned tokens. They need no `iat`, and may have an audience if none is expected. Anyone can forge them, so use them
only in tests.

Implementation:
Parses JSON Web Tokens (RFC 7519) and validates their claims. Signatures are verified elsewhere.

Anything ambiguous is rejected: non-canonical base64, duplicate names, headers that change what is signed. Unsigned
tokens are accepted only with `unsigned`. Pure. An error message never contains a token or a claim's value.
"""

from __future__ import annotations

import base64
import binascii
import json
import math
import re
from collections.abc import Mapping
from typing import Any, NamedTuple

from moldau.security.errors import InvalidToken
from moldau.security.sasl.oauthbearer import ExpectedClaims, ValidatedToken
from moldau.security.tenants.tenant import tenant_name_problem

TOKEN_CHARACTERS_MAX = 32 * 1024
KEY_ID_CHARACTERS_MAX = 1000
SUBJECT_CHARACTERS_MAX = 1000
UNSIGNED = "none"

# Asymmetric algorithms only: a shared secret would let every verifier forge tokens.
ALGORITHMS = frozenset({"RS256", "RS384", "RS512", "ES256", "ES384", "ES512"})
# `typ` of a header: a JSON Web Token, an access token of RFC 9068, or any compact serialization of RFC 7515.
_TYPES = frozenset({"jwt", "at+jwt", "jose"})
_PART = re.compile(r"[-_A-Za-z0-9]*")
_YEAR_10000_S = 253_402_300_800


class UnverifiedJwt(NamedTuple):
    text: str
    algorithm: str
    key_id: str
    claims: Mapping[str, Any]


def parse(text: str, *, unsigned: bool = False) -> UnverifiedJwt:
    """Parse a token. With `unsigned`, only unsigned tokens are accepted. Raises InvalidToken."""
    if len(text) > TOKEN_CHARACTERS_MAX:
        raise InvalidToken(f"it is longer than {TOKEN_CHARACTERS_MAX} characters")
    parts = text.split(".")
    if len(parts) != 3:
        raise InvalidToken("it does not have three parts")
    header, claims = (_object(part) for part in parts[:2])
    signature = _decoded(parts[2])
    algorithm, key_id = header.get("alg"), header.get("kid", "")
    if "crit" in header or "b64" in header:
        raise InvalidToken("its header has unsupported extensions (crit, b64)")
    kind = header.get("typ", "JWT")
    if not isinstance(kind, str) or kind.lower().removeprefix("application/") not in _TYPES:
        raise InvalidToken("its type (typ) is not JWT")
    if unsigned:
        if algorithm != UNSIGNED or signature:
            raise InvalidToken("it is signed, and only unsigned tokens are accepted here")
        return UnverifiedJwt(text, UNSIGNED, "", claims)
    if not isinstance(algorithm, str) or algorithm not in ALGORITHMS:
        raise InvalidToken(f"its algorithm is not one of {', '.join(sorted(ALGORITHMS))}")
    if not isinstance(key_id, str) or not 0 < len(key_id) <= KEY_ID_CHARACTERS_MAX:
        raise InvalidToken("its header does not name the key (kid)")
    return UnverifiedJwt(text, algorithm, key_id, claims)


def validate_claims(
    claims: Mapping[str, Any], wanted: ExpectedClaims, now_ms: int, *, unsigned: bool = False
) -> ValidatedToken:
    """Validate the claims, and return the subject and expiry time. Raises InvalidToken.

    As in Kafka, an `unsigned` token need not say when it was issued, and may name an audience where none is expected.
    """
    expires_ms = _time(claims, "exp")
    if "iat" in claims or not unsigned:
        _time(claims, "iat")
    if now_ms - wanted.clock_skew_ms >= expires_ms:
        raise InvalidToken("it has expired")
    if "nbf" in claims and now_ms + wanted.clock_skew_ms < _time(claims, "nbf"):
        raise InvalidToken("it is not valid yet (nbf)")
    if wanted.issuer and claims.get("iss") != wanted.issuer:
        raise InvalidToken("its issuer (iss) is missing or not the expected one")
    if wanted.audiences or not unsigned:
        _check_audience(claims, wanted.audiences)
    subject = claims.get(wanted.subject_claim)
    if not isinstance(subject, str) or not subject.strip() or len(subject) > SUBJECT_CHARACTERS_MAX:
        raise InvalidToken(f"its claim {wanted.subject_claim} is missing, empty or too long")
    if not subject.isprintable():
        raise InvalidToken(f"its claim {wanted.subject_claim} has unprintable characters")
    # A token that is valid only because of the clock skew expires when the skew is used up.
    ends_ms = expires_ms if expires_ms > now_ms else expires_ms + wanted.clock_skew_ms
    return ValidatedToken(subject, ends_ms, _tenant(claims, wanted), _groups(claims, wanted), wanted.subject_prefix)


def _tenant(claims: Mapping[str, Any], wanted: ExpectedClaims) -> str | None:
    if not wanted.tenant_claim:
        return None
    found = _claim(claims, wanted.tenant_claim)
    if found is None and not wanted.tenant_required:
        return ""
    if isinstance(found, list) and len(found) == 1:
        found = found[0]
    if not isinstance(found, str) or tenant_name_problem(found):
        raise InvalidToken(f"its claim {wanted.tenant_claim} is not the name of one tenant")
    return found


def _groups(claims: Mapping[str, Any], wanted: ExpectedClaims) -> frozenset[str]:
    """Never a part of them: a group that is left out could be one that an ACL denies."""
    path = wanted.groups_claim
    found = _claim(claims, path) if path else None
    if found is None:
        elsewhere = claims.get("_claim_names")  # OpenID Connect's distributed claims
        if path and isinstance(elsewhere, dict) and path in elsewhere:
            raise InvalidToken(f"its claim {path} must be fetched from the issuer, which is not supported")
        return frozenset()
    names = [found] if isinstance(found, str) else found
    if not isinstance(names, list) or not all(isinstance(each, str) for each in names):
        raise InvalidToken(f"its claim {path} is neither a string nor a list of strings")
    if len(names) > wanted.groups_max:
        raise InvalidToken(f"its claim {path} has more than {wanted.groups_max} groups (moldau.oauthbearer.groups.max)")
    if not all(len(each) <= SUBJECT_CHARACTERS_MAX and each.isprintable() for each in names):
        raise InvalidToken(f"its claim {path} has a name that is too long or has unprintable characters")
    return frozenset(filter(None, names))


def _claim(claims: Mapping[str, Any], path: str) -> Any:
    """The claim at a path such as `realm_access.roles`; None if it is absent. Names may contain dots themselves."""
    if path in claims:
        return claims[path]
    for dot in re.finditer(r"\.", path):
        inner = claims.get(path[: dot.start()])
        if isinstance(inner, dict):
            found = _claim(inner, path[dot.end() :])
            if found is not None:
                return found
        elif inner is not None:
            raise InvalidToken(f"its claim {path[: dot.start()]} is not an object")
    return None


def _check_audience(claims: Mapping[str, Any], expected: tuple[str, ...]) -> None:
    """As in Kafka, a token that names an audience is rejected unless that audience is expected."""
    found = claims.get("aud", [])
    audiences = [found] if isinstance(found, str) else found
    if not isinstance(audiences, list) or not all(isinstance(each, str) for each in audiences):
        raise InvalidToken("its audience (aud) is neither a string nor a list of strings")
    if ("aud" in claims or expected) and not set(audiences) & set(expected):
        raise InvalidToken("it is for another audience (sasl.oauthbearer.expected.audience), or for none")


def _time(claims: Mapping[str, Any], name: str) -> int:
    """A time of the claims in milliseconds."""
    value = claims.get(name)
    if isinstance(value, bool) or not isinstance(value, (int, float)) or not math.isfinite(value):
        raise InvalidToken(f"its claim {name} is missing or not a number")
    if not 0 <= value < _YEAR_10000_S:
        raise InvalidToken(f"its claim {name} is out of range")
    return int(value * 1000)


def _object(part: str) -> dict[str, Any]:
    try:
        found = json.loads(_decoded(part).decode(), object_pairs_hook=_reject_duplicate_keys, parse_constant=_no_number)
    except (ValueError, RecursionError):
        raise InvalidToken("its header or its claims are not JSON") from None
    if not isinstance(found, dict):
        raise InvalidToken("its header or its claims are not a JSON object")
    return found


def _reject_duplicate_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        raise ValueError("duplicate name")
    return found


def _no_number(name: str) -> None:
    raise ValueError(f"{name} is not JSON")


def _decoded(part: str) -> bytes:
    """Decode canonical, unpadded base64url."""
    padded = part + "=" * (-len(part) % 4)
    try:
        data = base64.urlsafe_b64decode(padded) if _PART.fullmatch(part) else None
    except binascii.Error:
        data = None
    if data is None or base64.urlsafe_b64encode(data).decode() != padded:
        raise InvalidToken("it is not written in base64url")
    return data
