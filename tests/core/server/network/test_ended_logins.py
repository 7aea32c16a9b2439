"""Sessions end with their user, password or delegation token, except for the connections between nodes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from moldau.client.admin import users
from moldau.client.config import Connection
from moldau.core.base.errors import KafkaError
from moldau.core.config.node_config import parse_node_config
from moldau.core.config.sasl_config import END_WITH_CREDENTIAL
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataResponse
from moldau.core.server.authentication.inter_node_login import scram_logins
from moldau.core.server.network.ended_logins import EndedLogins
from moldau.security import acl_text
from moldau.security.acl import Authorizer
from moldau.security.sasl.scram import ScramMechanism
from tests.support.security.sasl_logins import SHA256, by_scram, by_token, handshake, new_token, said
from tests.support.tenants import PASSWORD, Site, tenant_broker, tenant_cluster
from tests.support.wire.connection import Wire

SHA512 = ScramMechanism.SCRAM_SHA_512
SETTINGS = {
    "log.dirs": "unused",
    "listeners": "INSIDE://127.0.0.1:0,OUTSIDE://127.0.0.1:0",
    "listener.security.protocol.map": "INSIDE:SASL_PLAINTEXT,OUTSIDE:SASL_PLAINTEXT",
    "inter.broker.listener.name": "INSIDE",
    "sasl.enabled.mechanisms": "SCRAM-SHA-256",
    "listener.name.inside.sasl.enabled.mechanisms": "SCRAM-SHA-256,PLAIN",
    "listener.name.inside.plain.sasl.jaas.config": (
        'org.apache.kafka.common.security.plain.PlainLoginModule required username="node" password="p" user_node="p";'
    ),
    "listener.name.inside.scram-sha-256.sasl.jaas.config": (
        'org.apache.kafka.common.security.scram.ScramLoginModule required username="node" password="p";'
    ),
}


@pytest.mark.parametrize(
    ("user", "listener", "brokers", "node_mechanism", "closed"),
    [
        ("node", "INSIDE", 3, "SCRAM-SHA-256", False),
        ("node-2", "INSIDE", 3, "SCRAM-SHA-256", False),
        ("node-2", "INSIDE", 3, "PLAIN", True),
        ("alice", "INSIDE", 3, "SCRAM-SHA-256", True),
        ("node", "OUTSIDE", 3, "SCRAM-SHA-256", True),
        ("node", "INSIDE", 1, "SCRAM-SHA-256", True),
    ],
)
@pytest.mark.parametrize("is_deleted", [True, False])
def test_an_ended_login_is_disconnected_unless_it_links_the_brokers(
    user: str, listener: str, brokers: int, node_mechanism: str, closed: bool, is_deleted: bool
) -> None:
    key = ("scram", user, 1)
    configs = parse_node_config(SETTINGS | {"sasl.mechanism.inter.broker.protocol": node_mechanism})
    services = SimpleNamespace(
        logins=SimpleNamespace(node_logins=scram_logins(configs.given, configs.broker, configs.cluster)),
        authorizer=Authorizer(acl_text.parse("allow User:node-2 cluster-action on cluster")),
    )
    ctx: Any = SimpleNamespace(
        principal=f"User:{user}",
        client_host="127.0.0.1",
        listener_name=listener,
        on_controller_listener=False,
        services=services,
        image=SimpleNamespace(brokers=range(brokers)),
        authentication=SimpleNamespace(
            by_token=False, credential_keys=(key,), dialogue=SimpleNamespace(mechanism="SCRAM-SHA-256", user=user)
        ),
    )
    ended = EndedLogins(frozenset({ctx.principal} if is_deleted else ()), frozenset({key}), not is_deleted)
    assert bool(ended.reason_to_close(ctx)) is closed


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    settings = {END_WITH_CREDENTIAL: "true", "super.users": "User:root;User:boss"}
    with tenant_broker(tmp_path_factory.mktemp("broker"), settings, ["red"]) as site:
        yield site


def is_served(wire: Wire) -> bool:
    return bool(wire.call(MetadataRequest(topics=[]), MetadataResponse, 12).brokers)


@pytest.mark.parametrize("name", ["ann", "red/ann"])
def test_a_changed_password_ends_only_the_sessions_that_used_it(site: Site, name: str) -> None:
    site.add_user(name)
    users.set_password(site.root, name, PASSWORD, [SHA512])
    with site.wire(name) as old, site.wire("red/admin") as other, Wire(*site.listeners[0]) as by_sha512:
        assert by_scram(by_sha512, name, PASSWORD, SHA512).error_code == 0
        users.set_password(site.root, name, "another", [SHA256])
        assert old.closed_by_broker()
        assert is_served(other)
        assert is_served(by_sha512)
        users.delete_user(site.root, name, [SHA512])
        assert by_sha512.closed_by_broker()


def test_a_login_cannot_be_finished_with_the_password_that_it_began_with(site: Site) -> None:
    site.add_user("slow")
    with Wire(*site.listeners[0]) as wire:
        handshake(wire, SHA256.sasl_name)
        assert said(wire, b"n,,n=slow,r=nonce").error_code == 0
        users.set_password(site.root, "slow", "another", [SHA256])
        assert wire.closed_by_broker()


def test_a_delegation_tokens_session_ends_when_the_token_is_removed(site: Site) -> None:
    site.add_user("owner")
    with site.wire("owner") as owner, Wire(*site.listeners[0]) as delegate:
        issued = new_token(owner)
        assert by_token(delegate, issued.token_id, bytes(issued.hmac)).error_code == 0
        users.renew_token(site.connection("owner"), issued.token_id, 3_600_000)
        users.set_password(site.root, "owner", "another", [SHA256])
        assert is_served(delegate)
        users.expire_token(site.connection("owner").with_settings({"sasl.password": "another"}), issued.token_id)
        assert delegate.closed_by_broker()


def test_a_user_changes_and_deletes_all_of_its_own_mechanisms(site: Site) -> None:
    def boss(mechanism: ScramMechanism, password: str) -> Connection:
        login = {"sasl.mechanism": mechanism.sasl_name, "sasl.password": password}
        return site.connection("boss").with_settings(login)

    users.set_password(site.root, "boss", PASSWORD, [SHA256, SHA512])
    users.set_password(boss(SHA256, PASSWORD), "boss", "another", [SHA256, SHA512])
    boss(SHA512, "another").check()
    users.delete_user(boss(SHA256, "another"), "boss", [SHA256, SHA512])
    with pytest.raises(KafkaError, match="invalid credentials"):
        boss(SHA512, "another").check()


@pytest.mark.old_defaults
def test_with_older_defaults_the_sessions_stay_and_the_broker_warns_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with tenant_broker(tmp_path, names=()) as site:
        site.add_user("ann")
        with site.wire("ann") as first, site.wire("ann") as second:
            users.set_password(site.root, "ann", "another", [SHA256])
            assert is_served(first)
            assert is_served(second)
    (warning,) = (text for text in caplog.messages if "the password of User:ann" in text)
    assert f"{END_WITH_CREDENTIAL}=true" in warning


@pytest.mark.slow
def test_a_changed_password_ends_its_sessions_on_every_node(tmp_path: Path) -> None:
    with tenant_cluster(tmp_path, {END_WITH_CREDENTIAL: "true"}, (), threads=True) as site, ExitStack() as stack:
        site.add_user("ann")
        wires = [stack.enter_context(site.wire("ann", node)) for node in range(3)]
        users.set_password(site.root, "ann", "another", [SHA256])
        assert all(wire.closed_by_broker() for wire in wires)
