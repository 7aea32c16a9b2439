"""Users and delegation tokens, by `moldau user` on both brokers, and by Kafka's own tools on ours."""

from __future__ import annotations

import uuid
from pathlib import Path
from typing import NamedTuple

import pytest
from confluent_kafka.admin import AdminClient

from tests.interop.commands.test_cli import Shell, cluster
from tests.support import peer, requirements
from tests.support.brokers.process import BrokerProcess
from tests.support.security.sasl_listener import ALICE, SaslListener, sasl_of
from tests.support.waiting import wait_until

__all__ = ["cluster"]

PATIENCE_S = 30.0


class Place(NamedTuple):
    """A broker's listener with SASL, our commands as alice, and where to put files."""

    listener: SaslListener
    moldau: Shell
    directory: Path


@pytest.fixture
def place(cluster: BrokerProcess, tmp_path: Path) -> Place:
    listener = sasl_of(cluster)
    shell = Shell(listener.bootstrap)
    shell.environment["MOLDAU_COMMAND_CONFIG"] = listener.java(tmp_path / "alice.properties")
    return Place(listener, shell, tmp_path)


def gets_in(listener: SaslListener, mechanism: str, name: str, password: str) -> bool:
    admin = AdminClient({**listener.librdkafka(mechanism, name, password), "log_level": "0"})
    return bool(admin.list_topics(timeout=PATIENCE_S).brokers)


def test_a_user_is_created_changed_and_deleted(place: Place) -> None:
    moldau = place.moldau
    name = f"user-{uuid.uuid4().hex[:8]}"
    moldau("user", "create", name, "--mechanism", "SCRAM-SHA-256", "--mechanism", "SCRAM-SHA-512", stdin=b"pencil\n")
    assert gets_in(place.listener, "SCRAM-SHA-512", name, "pencil")
    (row,) = moldau.json("user", "list", name)
    assert row["mechanisms"] == ["SCRAM-SHA-256", "SCRAM-SHA-512"]
    moldau.any("user", "create", name, stdin=b"other\n")
    assert (moldau.code, "already exists" in moldau.err) == (1, True)
    generated = moldau("user", "password", name, "--generate").decode().strip()
    assert gets_in(place.listener, "SCRAM-SHA-256", name, generated)
    moldau("user", "delete", name, "--yes")

    def gone() -> bool:
        moldau.any("user", "list", name)
        return moldau.code == 3

    wait_until(gone, "the user is gone")  # Apache Kafka answers before its broker has heard of it


def test_a_token_is_created_used_and_expired(place: Place) -> None:
    moldau = place.moldau
    made = moldau.json("user", "token", "create", "--renewer", "bob", "--lifetime", "PT12H")
    assert (made["owner"], made["renewers"]) == (ALICE[0], ["bob"])
    # Apache Kafka answers before its broker knows of the token.
    wait_until(lambda: bool(moldau.json("user", "token", "list", "--user", "bob")), "the token is listed")
    (shown,) = moldau.json("user", "token", "list", "--user", "bob")
    assert shown["token"] == made["token"]
    assert "secret" not in shown
    moldau("user", "token", "renew", made["token"], "--for", "PT1H")
    assert made["token"] in moldau.err
    moldau("user", "token", "expire", made["token"])
    wait_until(
        lambda: made["token"] not in moldau("user", "token", "list", "--output", "name").decode(), "the token is gone"
    )


@pytest.mark.prove  # the other tests use Moldau's commands on both brokers
@pytest.mark.parametrize("cluster", ["broker"], indirect=True)
def test_the_java_tools_manage_users_and_delegation_tokens(place: Place) -> None:
    """ConfigCommand makes a user, who makes a token with DelegationTokenCommand."""
    requirements.need_peer()
    listener = place.listener
    directory = place.directory
    as_alice = listener.java(directory / "alice.properties")
    configs = ("--bootstrap-server", listener.bootstrap, "--command-config", as_alice, "--entity-type", "users")
    asked = "SCRAM-SHA-512=[iterations=4096,password=pencil]"
    peer.run_tool("kafka.admin.ConfigCommand", *configs, "--entity-name", "carol", "--alter", "--add-config", asked)
    assert "SCRAM-SHA-512=iterations=4096" in peer.run_tool("kafka.admin.ConfigCommand", *configs, "--describe")
    as_carol = listener.java(directory / "carol.properties", "SCRAM-SHA-512", "carol", "pencil")
    token = ("org.apache.kafka.tools.DelegationTokenCommand", "--bootstrap-server", listener.bootstrap)
    common = (*token, "--command-config", as_carol)
    made = peer.run_tool(*common, "--create", "--max-life-time-period", "-1", "--renewer-principal", "User:bob")
    token_id, secret = made.splitlines()[-1].split()[:2]
    shown = ("--describe", "--owner-principal", "User:carol")  # without a name it asks for nobody's
    assert token_id in peer.run_tool(*common, *shown)
    for verb, period in (("--renew", "--renew-time-period"), ("--expire", "--expiry-time-period")):
        assert f"Completed {verb[2:]} operation" in peer.run_tool(*common, verb, period, "-1", "--hmac", secret)
    assert token_id not in place.moldau("user", "token", "list", "--output", "name").decode()
