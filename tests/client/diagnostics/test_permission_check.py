"""Missing rights are reported together, as commands that add exactly them."""

from __future__ import annotations

import asyncio
import re
import shlex
from dataclasses import replace
from pathlib import Path

import pytest
from confluent_kafka import KafkaException

from moldau.client.admin.acls import create_acls
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.declarative.ledger import Ledger
from moldau.client.diagnostics.authorization_errors import GROUP, TOPIC, TRANSACTIONAL_ID
from moldau.client.diagnostics.permission_check import RequiredAcl, missing_permissions, require_permissions
from moldau.core.base.errors import KafkaError
from moldau.eventstore.logs.topic_log import TopicLog
from moldau.security import acl_text
from tests.support.brokers.in_process import InProcessBroker
from tests.support.security.limited_user import advised, team_in
from tests.support.security.sasl_logins import SETTINGS

RULES = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:alice",
}


def test_the_reported_commands_add_what_is_missing(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path, {**SETTINGS, **RULES, "moldau.durability": "page-cache"}) as broker:
        login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": "alice"}
        admin = Connection.build(f"127.0.0.1:{broker.port}", "", overrides={**login, "sasl.password": "secret"})
        bob = replace(admin, settings={**admin.settings, "sasl.username": "bob", "sasl.password": "b"})

        def allow(text: str) -> None:
            create_acls(admin, acl_text.entries(["allow", "User:bob", *shlex.split(text)]))

        Admin(admin).create_topic("old", 1, 1, {})
        allow("read on topic old")
        allow("read on topic new")
        rights = [
            RequiredAcl("read,write,create", TOPIC, "old"),
            RequiredAcl("read,create", TOPIC, "new"),
            RequiredAcl("read", GROUP, "my group"),
            RequiredAcl("write", TRANSACTIONAL_ID, "app-1", prefix="app-"),
        ]
        with pytest.raises(KafkaException) as denied:
            require_permissions(bob, rights)
        commands = re.findall("`moldau acl create allow User:bob (.*?)`", denied.value.args[0].str())
        assert commands == [
            "write on topic old",
            "create on topic new",
            "read on group 'my group'",
            "write on transactional-id prefixed app-",
        ]
        for command in commands:
            allow(command)
        assert missing_permissions(bob, rights) == []

        with pytest.raises(KafkaException, match="allow User:bob write,create,read on topic _moldau-applied-red`"):
            Ledger(bob, Admin(bob), "red").prepare()
        with pytest.raises(KafkaException, match="If teams share this cluster, use --set NAME"):
            Ledger(bob, Admin(bob), "default").prepare()
        allow("read,write,create on topic _moldau-applied")
        assert Ledger(bob, Admin(bob), "red").topic == "_moldau-applied"


def test_an_event_store_that_only_reads_or_only_appends(tmp_path: Path) -> None:
    async def open_store(connection: Connection, topic: str) -> None:
        log = TopicLog(connection, topic)
        try:
            await log.open()
        finally:
            await log.close()

    with team_in(tmp_path) as team:
        for topic, operation in (("read", "read"), ("written", "write")):
            asyncio.run(open_store(team.admin, topic))
            team.allow(f"{operation} on topic {topic}")
            with pytest.raises(KafkaError) as denied:
                asyncio.run(open_store(team.bob, topic))
            assert advised(denied.value) == [f"describe-configs on topic {topic}"]
            team.allow(*advised(denied.value))
            asyncio.run(open_store(team.bob, topic))


@pytest.mark.slow
def test_a_user_who_only_compares_finds_a_set_in_the_shared_topic(tmp_path: Path) -> None:
    with team_in(tmp_path) as team:
        team.allow("describe on topic _moldau-applied")
        Ledger(team.bob, Admin(team.bob), "red").load()  # a topic that does not exist needs no READ
        team.create("_moldau-applied")
        producer = team.admin.producer({})
        producer.produce("_moldau-applied", b"{}", b'["red","topic","orders",""]')
        assert producer.flush(60) == 0
        for right in ("read on topic _moldau-applied", "read on topic prefixed _"):
            team.allow(right)
            ledger = Ledger(team.bob, Admin(team.bob), "red")
            ledger.load()
            assert [key.name for key in ledger.made] == ["orders"]
