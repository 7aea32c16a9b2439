"""Rules for names of client certificates: what fits, in what order, and what is none. Java's own answers: interop."""

from __future__ import annotations

import pytest

from moldau.security.tls.principal_mapping import NoRuleMatches, SslPrincipalMapper

ALICE = "CN=Alice,OU=Data,O=Moldau,C=DE"


@pytest.mark.parametrize(
    ("rules", "user"),
    [
        ("DEFAULT", ALICE),
        ("RULE:^CN=(.*?),.*$/$1/", "Alice"),
        ("RULE:^CN=(.*?),.*$/$1/L", "alice"),
        ("RULE:^CN=(.*?),.*$/$1/U , DEFAULT", "ALICE"),
        ("RULE:^CN=(.*?),OU=Ops.*$/$1/,RULE:^CN=(\\w+),OU=(?<unit>[^,]+).*$/${unit}-$1/L,DEFAULT", "data-alice"),
        ("RULE:^CN=(.*?),.*$/$1@$2/", "Alice@$2"),  # no second group: literal
        ("RULE:^CN=(.*?),.*$/$12/", "Alice2"),
        ("RULE:^CN=(.*?),.*$/\\$1/", "$1"),
        ("RULE:.*/x/", "xx"),  # Java replaces the empty match at the end too
    ],
)
def test_the_first_rule_that_matches_the_whole_name_decides(rules: str, user: str) -> None:
    assert SslPrincipalMapper(rules).user(ALICE) == user


@pytest.mark.parametrize("rules", ["", "RULE:^CN=Bob.*$/bob/", "RULE:CN=Alice/alice/", "RULE:^CN=.*$/$1/"])
def test_a_name_without_a_matching_rule_is_rejected(rules: str) -> None:
    with pytest.raises(NoRuleMatches):
        SslPrincipalMapper(rules).user(ALICE)


@pytest.mark.parametrize("rules", ["default", "RULE:x", "RULE:a/b/c", "RULE:(/x/", "RULE:[a[b]]/x/", "RULE:\\p{L}+/x/"])
def test_an_invalid_rule_is_rejected(rules: str) -> None:
    with pytest.raises(ValueError, match="Invalid rule"):
        SslPrincipalMapper(rules)
