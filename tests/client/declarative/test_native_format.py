"""Our own form."""

from __future__ import annotations

from typing import Any

import pytest

from moldau.client.declarative.items import DeclaredState, InvalidDeclaration, ItemKey, PasswordSource, TopicSize
from moldau.client.declarative.native_format import declare


def items(**document: Any) -> dict[Any, Any]:
    wanted = DeclaredState()
    declare(document, "dir/a.toml", wanted)
    return wanted.items


def test_every_kind_of_declaration_becomes_an_item() -> None:
    assert items(
        topics={
            "orders": {"partitions": 3, "config": {"retention.ms": 1000, "cleanup": {"policy": "compact"}}},
            "a": {},
        },
        users={"bob": {}, "eve": {"password": {"generate": "eve"}, "mechanisms": ["SCRAM-SHA-256"]}},
        acls=["allow User:alice read,write on topic orders"],
        quotas=[{"user": "alice", "client-id": "<default>", "producer_byte_rate": 1000}],
        connectors={"logs": {"connector.class": "x", "tasks.max": 1}},
        **{"x-defaults": {"what": "anchors name"}},
    ) == {
        ItemKey("topic", "orders"): TopicSize(3, None),
        ItemKey("setting", "orders", "retention.ms"): "1000",
        ItemKey("setting", "orders", "cleanup.policy"): "compact",
        ItemKey("topic", "a"): TopicSize(None, None),
        ItemKey("user", "bob", "SCRAM-SHA-512"): PasswordSource(),
        ItemKey("user", "eve", "SCRAM-SHA-256"): PasswordSource(made="dir/eve"),
        ItemKey("acl", "allow User:alice read on topic orders"): None,
        ItemKey("acl", "allow User:alice write on topic orders"): None,
        ItemKey("quota", "user=alice,client-id=<default>", "producer_byte_rate"): 1000.0,
        ItemKey("connector", "logs"): {"name": "logs", "connector.class": "x", "tasks.max": "1"},
    }


@pytest.mark.parametrize(
    ("document", "problem"),
    [
        ({"topic": {}}, "topic is unknown; valid keys are tenants, topics, groups, users"),
        ({"topics": {"a": {"partition": 1}}}, "topics: a: partition is unknown"),
        ({"users": {"a": {"password": "secret"}}}, "a mapping"),
        ({"users": {"a": {"password": {"file": "a", "env": "b"}}}}, "one of file, env, generate"),
        ({"users": {"a": {"mechanisms": ["PLAIN"]}}}, "valid values are SCRAM-SHA-256"),
        ({"acls": ["alice may read"]}, "expected an ACL of the form"),
        ({"quotas": [{"producer_byte_rate": 1}]}, "has no entity"),
        ({"quotas": [{"user": "", "producer_byte_rate": 1}]}, "has no entity"),
        ({"quotas": [{"user": "a", "producer_byte_rate": "much"}]}, "not a non-negative number"),
    ],
)
def test_an_invalid_declaration_is_rejected_with_a_reason(document: dict[str, Any], problem: str) -> None:
    with pytest.raises(InvalidDeclaration, match=problem):
        items(**document)


@pytest.mark.parametrize("user", ["pencil", {"password": "pencil"}, {"password": ["pencil"]}])
def test_a_password_in_the_wrong_place_is_not_shown(user: Any) -> None:
    with pytest.raises(InvalidDeclaration, match="a mapping is expected") as raised:
        items(users={"ann": user})
    assert "pencil" not in str(raised.value)
