"""Missing rights are reported together, as commands that add exactly them."""

from __future__ import annotations

import re
import shlex
from dataclasses import replace
from pathlib import Path

import pytest
from confluent_kafka import KafkaException

from moldau.client.acls import create_acls
from moldau.client.admin import Cluster
from moldau.client.config import Connection
from moldau.client.declared.ledger import Ledger
from moldau.client.denials import GROUP, TOPIC, TRANSACTIONAL_ID
from moldau.client.rights import Right, missing_rights, require_rights
from moldau.security import acl_text
from tests.support.inprocess import InProcess
from tests.support.logins import SETTINGS

RULES = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:alice",
}


def test_the_reported_commands_add_what_is_missing(tmp_path: Path) -> None:
    with InProcess(tmp_path, {**SETTINGS, **RULES, "moldau.durability": "page-cache"}) as broker:
        login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": "alice"}
        admin = Connection.build(f"127.0.0.1:{broker.port}", "", overrides={**login, "sasl.password": "secret"})
        bob = replace(admin, settings={**admin.settings, "sasl.username": "bob", "sasl.password": "b"})

        def allow(text: str) -> None:
            create_acls(admin, acl_text.entries(["allow", "User:bob", *shlex.split(text)]))

        Cluster(admin).create_topic("old", 1, 1, {})
        allow("read on topic old")
        allow("read on topic new")
        rights = [
            Right("read,write,create", TOPIC, "old"),
            Right("read,create", TOPIC, "new"),
            Right("read", GROUP, "my group"),
            Right("write", TRANSACTIONAL_ID, "app-1", prefix="app-"),
        ]
        with pytest.raises(KafkaException) as denied:
            require_rights(bob, rights)
        commands = re.findall("`moldau acl create allow User:bob (.*?)`", denied.value.args[0].str())
        assert commands == [
            "write on topic old",
            "create on topic new",
            "read on group 'my group'",
            "write on transactional-id prefixed app-",
        ]
        for command in commands:
            allow(command)
        assert missing_rights(bob, rights) == []

        with pytest.raises(KafkaException, match="allow User:bob write,create,read on topic _moldau-applied-red`"):
            Ledger(bob, Cluster(bob), "red").prepare()
        allow("read,write,create on topic _moldau-applied")
        assert Ledger(bob, Cluster(bob), "red").topic == "_moldau-applied"
