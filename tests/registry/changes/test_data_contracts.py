"""Metadata and rules of new versions."""

from __future__ import annotations

from typing import Any

import pytest

from moldau.registry.changes import config_changes, data_contracts
from tests.support.registry.memory_registry import MemoryTopic, done, refused, register


def rule(name: str, mode: str = "READ", type: str = "CEL") -> dict[str, str]:
    return {"name": name, "mode": mode, "type": type}


def test_config_defaults_and_overrides_are_merged_into_a_schema(topic: MemoryTopic) -> None:
    config = {
        "defaultMetadata": {"properties": {"owner": "nobody", "team": "a"}, "tags": {"**.ssn": ["PII"]}},
        "overrideMetadata": {"properties": {"team": "b"}},
        "defaultRuleSet": {"domainRules": [rule("first")]},
    }
    done(topic, config_changes.set_level(topic.state, None, config))
    given = {"properties": {"owner": "ann"}, "tags": {"**.ssn": ["PII", "SECRET"]}}
    made = register(topic, "s", '"int"', metadata=given, rule_set={"domainRules": [rule("second")]})
    assert made.metadata == {"properties": {"owner": "ann", "team": "b"}, "tags": {"**.ssn": ["PII", "SECRET"]}}
    assert [each["name"] for each in made.rule_set["domainRules"]] == ["first", "second"]
    following = register(topic, "s", '"long"')
    assert (following.metadata, following.rule_set) == (made.metadata, made.rule_set)
    assert register(topic, "s", '"long"').version == following.version


@pytest.mark.parametrize(
    "rules",
    [
        {"domainRules": 7},
        {"domainRules": [rule("")]},
        {"domainRules": [rule("a"), rule("a")]},
        {"domainRules": [rule("a", type="")]},
        {"migrationRules": [rule("a", "READ")]},
    ],
)
def test_malformed_rules_are_rejected(rules: Any) -> None:
    with refused(42210):
        data_contracts.check_rules(rules)


def test_rules_are_found_by_their_type() -> None:
    rules = {"migrationRules": [rule("a", "UPGRADE", "JSONATA")]}
    data_contracts.check_rules(rules)
    assert data_contracts.has_rule(rules, "JSONATA")
    assert not data_contracts.has_rule(rules, "CEL")
    assert not data_contracts.has_rule(None, "CEL")
