"""A broker with an authorizer, an administrator, and the user bob, who has only the rights that a test gives him."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from moldau.client.admin.acls import create_acls
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.security import acl_text
from tests.support.brokers.in_process import InProcessBroker
from tests.support.clients.producing import produce
from tests.support.security.sasl_logins import SETTINGS

RULES = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:alice",
    "moldau.durability": "page-cache",
    "group.initial.rebalance.delay.ms": "0",
}


class Team:
    def __init__(self, port: int) -> None:
        login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": "alice"}
        self.admin = Connection.build(f"127.0.0.1:{port}", "", overrides={**login, "sasl.password": "secret"})
        self.bob = replace(self.admin, settings={**self.admin.settings, "sasl.username": "bob", "sasl.password": "b"})

    def allow(self, *rights: str) -> None:
        for right in rights:
            create_acls(self.admin, acl_text.entries(["allow", "User:bob", *shlex.split(right)]))

    def create(self, *topics: str) -> None:
        for topic in topics:
            Admin(self.admin).create_topic(topic, 1, 1, {})

    def produce(self, topic: str, value: bytes) -> None:
        produce(self.admin, topic, [value])


@contextmanager
def team_in(directory: Path) -> Iterator[Team]:
    with InProcessBroker(directory, {**SETTINGS, **RULES}) as broker:
        yield Team(broker.port)


def advised(message: object) -> list[str]:
    """The rights that a message recommends for bob."""
    return list(dict.fromkeys(re.findall("`moldau acl create allow User:bob (.*?)`", str(message))))
