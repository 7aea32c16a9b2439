"""Requests as plain values: readable, bounded, and without any secret."""

from __future__ import annotations

import json
from random import Random
from typing import Any

import pytest

from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    ScramCredentialUpsertion,
)
from moldau.core.protocol.messages.create_acls import AclCreation, CreateAclsRequest
from moldau.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from moldau.core.protocol.messages.delete_groups import DeleteGroupsRequest
from moldau.core.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
)
from moldau.core.protocol.mirrors import MIRROR_RESOURCE
from moldau.core.protocol.schema import FieldSpec
from moldau.core.server.audit.request_events import MUTATING_APIS, READ_ONLY_APIS
from moldau.core.server.audit.request_summary import is_safe_to_log, summarize_request
from moldau.security.audit.events import as_json
from moldau.security.audit.journal import LINE_MAX
from tests.support.wire.message_values import Values

SECRET = "hunter2"


def test_settings_are_shown_unless_they_may_be_secrets() -> None:
    given = {
        "retention.ms": "5",
        "log.retention.ms": "6",
        "ssl.keystore.password": SECRET,
        "listener.name.x.plain.sasl.jaas.config": SECRET,
        "nobody.knows": SECRET,
    }
    values = [AlterableConfig(name, 0, value) for name, value in given.items()]
    told = summarize_request(IncrementalAlterConfigsRequest([AlterConfigsResource(4, "1", values)]))
    assert told["resources"][0]["resource_type"] == "broker"
    assert {row["name"]: row.get("value") for row in told["resources"][0]["configs"]} == {
        **dict.fromkeys(given),
        "retention.ms": "5",
        "log.retention.ms": "6",
    }


def test_entries_are_shown_in_words() -> None:
    told = summarize_request(CreateAclsRequest([AclCreation(2, "orders", 4, "User:a", "*", 3, 2)]))
    assert told["creations"][0] == {
        "resource_type": "topic",
        "resource_name": "orders",
        "resource_pattern_type": "prefixed",
        "principal": "User:a",
        "host": "*",
        "operation": "read",
        "permission_type": "deny",
    }


def test_users_are_named_and_their_passwords_are_not() -> None:
    told = summarize_request(
        AlterUserScramCredentialsRequest([], [ScramCredentialUpsertion("alice", 1, 4096, b"s", SECRET.encode())])
    )
    assert told == {"upsertions": [{"name": "alice", "mechanism": 1, "iterations": 4096}]}


def test_a_request_summary_has_a_bounded_size() -> None:
    """Also where JSON writes each character as six."""
    topics = CreateTopicsRequest([CreatableTopic("t" * 30_000, 1, 1) for _ in range(5000)])
    for request in (topics, DeleteGroupsRequest(["\x01" * 30_000] * 5000)):
        assert len(as_json(summarize_request(request))) < LINE_MAX // 2


class Secretive(Values):
    """Puts a secret wherever nothing says that the field is harmless."""

    def text(self, field: FieldSpec) -> str:
        return "name" if is_safe_to_log(field) else SECRET

    def present(self, field: FieldSpec) -> Any:
        if field.item is not None and field.item.type == "string":
            return [self.text(field)]
        return SECRET.encode() if field.type in ("bytes", "records") else super().present(field)


@pytest.mark.parametrize("key", sorted((MUTATING_APIS | READ_ONLY_APIS) & set(APIS)))
def test_nothing_that_may_be_a_secret_is_shown(key: int) -> None:
    api = APIS[key]
    for seed in range(20):
        request = Secretive(api.max_version, Random(seed)).struct(api.request)
        assert SECRET not in json.dumps(summarize_request(request))


@pytest.mark.parametrize(
    ("settings", "action"),
    [
        ({"state": "mirroring", "bootstrap.servers": "old:9092", "login": SECRET}, "create"),
        ({"topics": "a.*", "sasl.password": SECRET}, "alter"),
        ({"check": "1"}, "check"),
        ({"state": "promoted"}, "promote"),
        ({"state": "promoted", "forced": "true"}, "forced promote"),
        ({"state": None}, "delete"),
    ],
)
def test_a_change_of_a_mirror_is_named_and_has_no_login(settings: dict[str, str | None], action: str) -> None:
    rows = [AlterableConfig(key, int(value is None), value) for key, value in settings.items()]
    request = IncrementalAlterConfigsRequest([AlterConfigsResource(MIRROR_RESOURCE, "old", rows)])
    (summary,) = summarize_request(request)["resources"]
    assert (summary["resource_type"], summary["resource_name"], summary["action"]) == ("mirror", "old", action)
    assert [row.get("value") for row in summary["configs"]] == [
        None if text == SECRET else text for text in settings.values()
    ]
