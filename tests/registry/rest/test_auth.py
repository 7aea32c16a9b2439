"""Callers log in at the broker, and may do with a subject what they may do with its topic."""

from __future__ import annotations

import base64
import json
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from moldau.client.admin.acls import create_acls
from moldau.client.admin.users import set_password
from moldau.client.config import Connection
from moldau.registry.errors import HIDDEN_REASONS, RegistryError
from moldau.registry.rest.auth import LogIn, authenticate
from moldau.registry.server import RegistryServer, RegistrySettings
from moldau.registry.store.topic import ensure_topic
from moldau.security import acl_text
from moldau.security.acl import AclOperation
from moldau.security.sasl.scram import ScramMechanism
from moldau.serialization.registry_client import RegistryClient, RegistryRejected, SchemaReference
from moldau.worker.authentication import BrokerAuthenticator
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import refusing_port
from tests.support.registry.memory_registry import MemoryTopic
from tests.support.registry.registry_api import Api
from tests.support.security.certificates import Site
from tests.support.security.sasl_logins import SETTINGS, USERS
from tests.support.security.token_issuer import AUDIENCE, ISSUER, claims, key_set, token

RULES = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:alice",
    "moldau.durability": "page-cache",
}


def basic(user: str, password: str) -> str:
    return f"Basic {base64.b64encode(f'{user}:{password}'.encode()).decode()}"


def logins(connection: Connection, now_s: Callable[[], float] = time.monotonic) -> LogIn:
    return BrokerAuthenticator(connection, now_s).log_in


class Clock:
    now_s = 0.0

    def __call__(self) -> float:
        return self.now_s


@pytest.fixture
def guarded(tmp_path: Path) -> Iterator[Connection]:
    """A cluster where alice may do everything, and bob what entries say. The registry logs in as alice."""
    with InProcessBroker(tmp_path, {**SETTINGS, **RULES}) as broker:
        login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN"}
        alice = {**login, "sasl.username": "alice", "sasl.password": "secret"}
        connection = Connection.build(f"127.0.0.1:{broker.port}", "", overrides=alice)
        for line in ("read on topic a", "write on topic prefixed w"):
            create_acls(connection, acl_text.entries(["allow", "User:bob", *line.split()]))
        yield connection


def test_subjects_have_the_rights_of_their_topics(guarded: Connection) -> None:
    bob = authenticate(logins(guarded), basic("bob", "b"))
    names = ["a-key", "a-value", "a", "b-value", "w1-value", ":.lab:a-value", "odd name/-value"]
    assert set(bob.allowed(AclOperation.READ, names)) == {"a-key", "a-value", "a", ":.lab:a-value"}
    assert set(bob.allowed(AclOperation.WRITE, names)) == {"w1-value"}
    with pytest.raises(
        RegistryError, match="You may not write subject 'a-value': the ACLs of topic a apply"
    ) as refused:
        bob.require(AclOperation.WRITE, "a-value")
    assert refused.value.code == 40301
    with pytest.raises(RegistryError, match="You may not alter the cluster"):
        bob.require_cluster(AclOperation.ALTER)
    alice = authenticate(logins(guarded), basic("alice", "secret"))
    alice.require_cluster(AclOperation.ALTER)
    alice.require(AclOperation.ALTER, "not-there-value")


@pytest.mark.slow
@pytest.mark.parametrize(
    "authorization",
    [
        None,
        "",
        "Basic",
        "Basic !",
        "Basic YQ==",
        "Digest x",
        "Bearer",
        basic("bob", "wrong"),
        basic("nobody", "x"),
        basic("a\0b", "x"),
        basic("bob", ""),
    ],
)
def test_invalid_credentials_get_401(guarded: Connection, authorization: str | None) -> None:
    with pytest.raises(RegistryError) as refused:
        authenticate(logins(guarded), authorization)
    assert refused.value.code == 401
    assert "wrong" not in str(refused.value)


def test_authorization_results_are_cached_for_some_seconds(guarded: Connection) -> None:
    clock = Clock()
    access = logins(guarded, clock)
    with pytest.raises(RegistryError):
        authenticate(access, basic("bob", "b")).require(AclOperation.READ, "later-value")
    create_acls(guarded, acl_text.entries(["allow", "User:bob", "read", "on", "topic", "later"]))
    with pytest.raises(RegistryError):
        authenticate(access, basic("bob", "b")).require(AclOperation.READ, "later-value")
    clock.now_s += 16
    authenticate(access, basic("bob", "b")).require(AclOperation.READ, "later-value")


def test_an_unreachable_cluster_fails_the_permission_check(guarded: Connection) -> None:
    with refusing_port() as port:
        away = replace(guarded, bootstrap=f"127.0.0.1:{port}")
        with pytest.raises(RegistryError, match="Could not get your permissions from the cluster") as refused:
            authenticate(logins(away), basic("bob", "b"))
    assert refused.value.code == 50001


@pytest.mark.slow
def test_the_rights_that_the_manual_names_are_enough(guarded: Connection) -> None:
    """docs/schemas/registry.md says what the registry's own user needs."""
    for line in (
        "read,write,describe,describe-configs,create on topic schemas",
        "read on group registries",
        "describe on group schema-registry",
        "write,describe on transactional-id registries-schemas",
    ):
        create_acls(guarded, acl_text.entries(["allow", "User:bob", *line.split()]))
    login = {**guarded.settings, "sasl.username": "bob", "sasl.password": "b"}
    registry = RegistryServer(
        replace(guarded, settings=login), RegistrySettings(port=0, topic="schemas", group="registries")
    )
    registry.start()
    try:
        assert registry.asks_for_login
        with RegistryClient(registry.url, user="alice", password="secret") as client:
            assert client.register("s-value", '"int"') == 1
            client.set_level("FULL")
        with RegistryClient(registry.url, user="bob", password="b") as client:
            with pytest.raises(RegistryRejected, match="You may not read subject 's-value'"):
                client.version("s-value")
            with pytest.raises(RegistryRejected, match="You may not alter the cluster"):
                client.set_level("NONE")
    finally:
        registry.close()


@pytest.mark.slow
def test_scram_users_log_in_although_the_registry_uses_plain(guarded: Connection) -> None:
    """The registry logs in as an administrator by PLAIN, and the tenants are SCRAM users of the cluster."""
    set_password(guarded, "carol", "c", [ScramMechanism.SCRAM_SHA_512])
    set_password(guarded, "dave", "d", [ScramMechanism.SCRAM_SHA_256])
    create_acls(guarded, acl_text.entries(["allow", "User:carol", "read", "on", "topic", "carols"]))
    clock = Clock()
    access = logins(guarded, clock)
    for _ in range(2):
        carol = authenticate(access, basic("carol", "c"))
        assert carol.allowed(AclOperation.READ, ["carols-value", "a-value"]) == ["carols-value"]
        clock.now_s += 16
    authenticate(access, basic("dave", "d"))
    with pytest.raises(RegistryError) as refused:
        authenticate(access, basic("carol", "wrong"))
    assert refused.value.code == 401


def test_callers_log_in_on_a_listener_that_also_requires_certificates(tmp_path: Path) -> None:
    site = Site(tmp_path / "site")
    settings = {
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.sasl_ssl.plain.sasl.jaas.config": USERS,
        "listener.name.sasl_ssl.ssl.client.auth": "required",
        **site.settings("SASL_SSL"),
    }
    own = site.client("registry")
    login = {
        "security.protocol": "SASL_SSL",
        "sasl.mechanism": "PLAIN",
        "sasl.username": "alice",
        "sasl.password": "secret",
        "ssl.ca.location": site.ca,
        "ssl.certificate.location": own,
        "ssl.key.location": own,
    }
    with InProcessBroker(tmp_path / "data", settings) as broker:
        access = logins(Connection.build(f"127.0.0.1:{broker.port}", "", overrides=login))
        authenticate(access, basic("bob", "b")).require(AclOperation.READ, "s-value")


@pytest.mark.slow
def test_only_a_valid_bearer_token_identifies_a_caller(tmp_path: Path) -> None:
    """The registry's own login is one too; a caller's password has nowhere to be checked then."""
    (tmp_path / "keys.json").write_bytes(key_set())
    settings = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "OAUTHBEARER",
        "sasl.oauthbearer.expected.audience": AUDIENCE,
        "sasl.oauthbearer.expected.issuer": ISSUER,
        "sasl.oauthbearer.jwks.endpoint.url": (tmp_path / "keys.json").as_uri(),
        "connection.failed.authentication.delay.ms": "10",
    }
    good = token(claims(int(time.time())))
    login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER", "sasl.password": good}
    with InProcessBroker(tmp_path / "data", settings) as broker:
        access = logins(Connection.build(f"127.0.0.1:{broker.port}", "", overrides=login))
        authenticate(access, f"Bearer {good}").require(AclOperation.WRITE, "s-value")
        for wrong in (f"Bearer {good[:-8]}AAAAAAAA", "Bearer x", "Bearer a\x01b", basic("bob", "b")):
            with pytest.raises(RegistryError) as refused:
                authenticate(access, wrong)
            assert refused.value.code == 401


def test_a_team_has_no_view_of_and_no_lever_on_another(guarded: Connection) -> None:
    create_acls(guarded, acl_text.entries(["allow", "User:bob", "all", "on", "topic", "prefixed", "red."]))
    api = Api(MemoryTopic(), access=logins(guarded))
    ask = partial(api.ask, Authorization=basic("bob", "b"))
    admin = partial(api.ask, Authorization=basic("alice", "secret"))
    try:
        for subject in ("blue.x", ":.blue:blue.x", ":.red:red.x"):
            assert admin("POST", f"/subjects/{subject}/versions", {"schema": '"int"'})[0] == 200
        assert admin("PUT", "/config/blue.alias", {"alias": ":.red:red.x"})[0] == 200
        assert ask("PUT", "/mode/red.y", {"mode": "IMPORT"}) == (403, 40301)
        assert admin("PUT", "/mode/red.y", {"mode": "IMPORT"})[0] == 200
        assert ask("POST", "/subjects/red.y/versions", {"schema": '"long"', "id": 99}) == (403, 40301)
        body = {"schema": '"long"', "references": [{"name": "x", "subject": "blue.x", "version": 1}]}
        for path in ("/subjects/red.z/versions", "/subjects/red.z", "/compatibility/subjects/red.z/versions"):
            assert ask("POST", path, body) == (403, 40301)
        assert ask("GET", "/contexts") == (200, [".", ".red"])
        assert admin("GET", "/contexts") == (200, [".", ".blue", ".red"])
        assert "blue" not in str(ask("GET", "/schemas?aliases=true&subjectPrefix=:*:"))
        with (
            RegistryClient(f"http://{api.listener.address}", user="bob", password="b") as client,
            pytest.raises(RegistryRejected, match="You may not read schema 1") as denied,
        ):
            client.schema(1)
        assert "blue" not in str(denied.value)
    finally:
        api.close()


def test_references_and_aliases_reveal_nothing_of_another_team(guarded: Connection) -> None:
    for line in ("all on topic prefixed green.", "read on topic blue.public"):
        create_acls(guarded, acl_text.entries(["allow", "User:bob", *line.split()]))
    api = Api(MemoryTopic(), access=logins(guarded))
    url = f"http://{api.listener.address}"

    def record(name: str, kind: object) -> str:
        return json.dumps({"type": "record", "name": name, "fields": [{"name": name.lower(), "type": kind}]})

    def denial(call: Callable[..., object], *arguments: object) -> str:
        with pytest.raises(RegistryRejected) as refused:
            call(*arguments)
        return str(refused.value)

    with (
        closing(api),
        RegistryClient(url, user="alice", password="secret") as admin,
        RegistryClient(url, user="bob", password="b") as bob,
    ):
        public = [SchemaReference("Public", "blue.public", 1)]
        admin.register("blue.secret", record("Salary", "int"))
        admin.register("blue.public", record("Public", "Salary"), "AVRO", [SchemaReference("Salary", "blue.secret", 1)])
        own = record("Own", "Public")
        assert "may not read" in denial(bob.register, "green.own", own, "AVRO", public)
        assert "may not read" in denial(bob.register, "green.own", own, "AVRO", [public[0]._replace(version=-1)])

        own_id = admin.register("green.own", own, "AVRO", public)
        for path in ("/subjects/green.own/versions/1", f"/schemas/ids/{own_id}", "/subjects/blue.public/versions/1"):
            assert bob.request("GET", path)
            assert "may not read" in denial(bob.request, "GET", path, None, {"format": "resolved"})
            assert "salary" in str(admin.request("GET", path, None, {"format": "resolved"}))

        other = record("Own", json.loads(record("Public", json.loads(record("Salary", "string")))))
        check = ("POST", "/compatibility/subjects/green.own/versions/1", {"schema": other}, {"verbose": "true"})
        assert "TYPE_MISMATCH" in str(admin.request(*check))
        assert bob.request(*check) == {"is_compatible": False, "messages": [HIDDEN_REASONS]}
        assert HIDDEN_REASONS in denial(bob.register, "green.own", other)

        bob.register("green.base", record("Base", "int"))
        base = [SchemaReference("Base", "green.base", 1)]
        green_id = bob.register("green.user", record("Green", "Base"), "AVRO", base)
        blue_id = admin.register("blue.user", record("Blue", "Base"), "AVRO", base)
        assert bob.referenced_by("green.base", 1) == [green_id]
        assert admin.referenced_by("green.base", 1) == [green_id, blue_id]
        assert f"schemas {green_id} and by schemas that you may not" in denial(
            bob.request, "DELETE", "/subjects/green.base"
        )

        admin.request("PUT", "/config/green.alias", {"alias": "blue.secret"})
        assert "You may not use subject 'green.alias'" in denial(bob.version, "green.alias")
        assert "blue" not in denial(bob.register, "green.alias", '"int"')


def test_a_registry_that_may_only_read_serves_reads(guarded: Connection, caplog: pytest.LogCaptureFixture) -> None:
    ensure_topic(guarded, "copied")
    create_acls(guarded, acl_text.entries(["allow", "User:bob", "read,describe-configs", "on", "topic", "copied"]))
    login = {**guarded.settings, "sasl.username": "bob", "sasl.password": "b"}
    with closing(
        RegistryServer(replace(guarded, settings=login), RegistrySettings(port=0, topic="copied", group="g"))
    ) as registry:
        assert "`moldau acl create allow User:bob write on topic copied`" in caplog.text
        registry.start()
        with RegistryClient(registry.url, user="alice", password="secret") as client:
            assert client.request("GET", "/subjects") == []
