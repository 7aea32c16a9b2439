"""SCRAM on a controller listener before the committed metadata is known, and a node whose own password changes."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from moldau.core.metadata.image.metadata_image import BrokerImage, MetadataImage
from moldau.core.metadata.security import scram
from moldau.security.sasl.scram import salted_password
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import free_port
from tests.support.metadata.images import EMPTY, replayed
from tests.support.security.sasl_logins import SHA256, by_scram
from tests.support.wire.connection import Wire

JAAS = 'org.apache.kafka.common.security.scram.ScramLoginModule required username="node" password="secret";'


def with_user(name: str, password: str) -> MetadataImage:
    upsertion = scram.ScramUpsertion(name, SHA256, 4096, b"salt", salted_password(SHA256, password, b"salt", 4096))
    return replayed(EMPTY, scram.decide_alteration(EMPTY, [], [upsertion]).records)


@pytest.fixture
def controller_port() -> int:
    return free_port()


@pytest.fixture
def node(tmp_path: Path, controller_port: int) -> Iterator[InProcessBroker]:
    settings = {
        "listeners": f"PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:{controller_port}",
        "controller.listener.names": "CONTROLLER",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
        "sasl.enabled.mechanisms": "SCRAM-SHA-256",
        "sasl.mechanism.controller.protocol": "SCRAM-SHA-256",
        "listener.name.controller.scram-sha-256.sasl.jaas.config": JAAS,
    }
    with InProcessBroker(tmp_path, settings) as broker:
        yield broker


@pytest.mark.parametrize(("user", "password"), [("node", "secret"), ("node", "earlier"), ("deleted", "secret")])
def test_the_users_from_formatting_apply_only_while_the_node_itself_logs_in_with_them(
    node: InProcessBroker, user: str, password: str
) -> None:
    logins = node.broker.handling.logins
    logins.initial = with_user(user, password)
    assert (logins.initial_users is not None) == ((user, password) == ("node", "secret"))


def test_an_early_session_ends_if_the_committed_metadata_lacks_its_credential(
    node: InProcessBroker, controller_port: int
) -> None:
    logins = node.broker.handling.logins
    logins.stored = replace(with_user("deleted", "secret"), offset=10**6)
    with Wire(node.host, controller_port) as wire:
        assert by_scram(wire, "deleted", "secret").error_code == 0
        logins.stored = None
        assert wire.closed_by_broker(10)


def test_a_node_reports_that_its_own_password_was_changed(node: InProcessBroker, caplog) -> None:
    brokers = {id: BrokerImage(id=id, epoch=id) for id in (1, 2)}
    before = replace(with_user("node", "secret"), offset=10**6, brokers=brokers)
    for password in ("secret", "other"):
        node.broker.handling.logins._report_lockout(replace(with_user("node", password), brokers=brokers), before)
        assert ("can no longer log in to other nodes as node" in caplog.text) == (password == "other")
