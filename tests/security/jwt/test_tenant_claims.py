"""The claims for a tenant and for groups."""

from __future__ import annotations

from typing import Any

import pytest

from moldau.security.errors import InvalidToken
from moldau.security.jwt.claims import validate_claims
from moldau.security.sasl.oauthbearer import ExpectedClaims, ValidatedToken

WANTED = ExpectedClaims(tenant_claim="https://example.org/team", groups_claim="access.my.app.roles", groups_max=2)


def validated(claims: dict[str, Any], wanted: ExpectedClaims = WANTED) -> ValidatedToken:
    return validate_claims({"sub": "a", "iat": 1, "exp": 9, **claims}, wanted, 0)


def test_tenant_and_groups_come_from_nested_and_dotted_claims() -> None:
    found = validated({"https://example.org/team": ["red"], "access": {"my.app": {"roles": ["x", "y"]}}})
    assert (found.tenant, found.groups) == ("red", {"x", "y"})
    assert (validated({}).tenant, validated({}).groups) == ("", set())


def test_a_tenant_is_required_only_once_a_claim_is_named() -> None:
    required = WANTED._replace(tenant_required=True)
    with pytest.raises(InvalidToken, match=r"team is missing \(moldau.oauthbearer.tenant.claim.required"):
        validated({}, required)
    assert validated({}, required._replace(tenant_claim="")).tenant is None


@pytest.mark.parametrize(
    "claims",
    [
        *({WANTED.tenant_claim: each} for each in ("", "red/x", "Red", ["red", "blue"], [], 1)),
        *({WANTED.groups_claim: each} for each in (["x", "y", "z"], [1], {"x": 1}, ["a\nb"])),
        {"access": "none"},
        {"_claim_names": {WANTED.groups_claim: "source"}},
    ],
)
def test_a_claim_is_never_used_in_part(claims: dict[str, Any]) -> None:
    with pytest.raises(InvalidToken):
        validated(claims)
