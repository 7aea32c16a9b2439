"""Tenants and groups from tokens and certificates, and the connections that a suspension or a deletion closes."""

from __future__ import annotations

import json
import ssl
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from moldau.client.admin import tenants, users
from moldau.client.admin.acls import create_acls
from moldau.client.admin.admin_client import Admin
from moldau.core.base.errors import ErrorCode
from moldau.core.config.oauth_config import CALLBACK_HANDLER_KEY, PASSWORD_USERS_KEY, UNSIGNED_HANDLER
from moldau.core.config.sasl_config import END_WITH_CREDENTIAL
from moldau.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest, CreateTopicsResponse
from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataResponse
from moldau.core.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from moldau.core.server.dispatch.forwarding import pack_principal
from moldau.security import acl_text
from moldau.security.sasl.scram import ScramMechanism
from tests.support import peer, requirements
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import free_port
from tests.support.security import certificates
from tests.support.security.sasl_logins import SHA256, by_bearer, by_token, new_token
from tests.support.security.token_issuer import claims, token
from tests.support.tenants import PASSWORD, Site, tenant_broker, tenant_cluster
from tests.support.waiting import wait_until
from tests.support.wire.connection import Closed, Wire

OAUTH = {
    "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,OAUTHBEARER",
    CALLBACK_HANDLER_KEY: UNSIGNED_HANDLER,
    "moldau.oauthbearer.tenant.claim.name": "org.team",
    "moldau.oauthbearer.tenant.claim.required": "false",
    "moldau.oauthbearer.groups.claim.name": "groups",
    PASSWORD_USERS_KEY: "true",
}


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("logins")


@pytest.fixture(scope="module")
def ports() -> dict[str, int]:
    return {"SSL": free_port(), "PREFIXED": free_port(), "STRICT": free_port()}


@pytest.fixture(scope="module")
def site(folder: Path, ports: dict[str, int]) -> Iterator[Site]:
    settings = {
        **OAUTH,
        END_WITH_CREDENTIAL: "false",  # a deleted user's sessions must also end without it
        **certificates.Site(folder).keys(),
        "listeners": ",".join(f"{name}://127.0.0.1:{port}" for name, port in {"SASL_PLAINTEXT": 0, **ports}.items()),
        "listener.security.protocol.map": "SASL_PLAINTEXT:SASL_PLAINTEXT,PREFIXED:SASL_PLAINTEXT,SSL:SSL,"
        "STRICT:SASL_PLAINTEXT",
        "listener.name.prefixed.sasl.enabled.mechanisms": "OAUTHBEARER",
        "listener.name.prefixed.moldau.oauthbearer.sub.prefix": "oidc-",
        f"listener.name.prefixed.{PASSWORD_USERS_KEY}": "false",
        "listener.name.strict.sasl.enabled.mechanisms": "OAUTHBEARER,SCRAM-SHA-256",
        f"listener.name.strict.{PASSWORD_USERS_KEY}": "false",
        "ssl.client.auth": "required",
        "ssl.principal.mapping.rules": r"RULE:^CN=(.*)@.*$/$1/,RULE:^CN=(.*)\.(.*)$/$1\/$2/",
        "moldau.ssl.tenant.mapping.rules": "RULE:^CN=.*@(.*)$/$1/",
        "moldau.audit.dir": str(folder / "audit"),
    }
    with tenant_broker(folder / "data", settings) as running:
        Admin(running.root).create_topic("red.orders", 1, 1, {})
        yield running
        assert isinstance(running.server, InProcessBroker)
        assert running.server.errors == []


def unsigned(sub: str, team: str | None = None, **more: Any) -> str:
    body = claims(int(time.time()), sub=sub, org=team and {"team": team}, **more)
    return token(body, {"alg": "none", "kid": None}, lambda _: b"")


def logged_in(site: Site, bearer: str, node: int = 0) -> Wire:
    wire = Wire(*site.listeners[node])
    assert by_bearer(wire, bearer).error_code == 0
    return wire


def topics(wire: Wire) -> list[str | None]:
    return [each.name for each in wire.call(MetadataRequest(topics=None), MetadataResponse, 9).topics]


def create(wire: Wire, name: str) -> int:
    request = CreateTopicsRequest([CreatableTopic(name, 1, 1)], 30_000)
    return wire.call(request, CreateTopicsResponse, 5).topics[0].error_code


def park_fetch(wire: Wire, topic: str) -> None:
    asked = FetchTopic(topic, partitions=[FetchPartition(0, partition_max_bytes=1000)])
    wire.send(FetchRequest(max_wait_ms=600_000, min_bytes=1, topics=[asked]), 11)
    wire.wait_delivered()


def test_a_claim_names_the_tenant(site: Site) -> None:
    with logged_in(site, unsigned("admin", "red")) as red, logged_in(site, unsigned("root")) as root:
        assert "orders" in topics(red)
        assert "red.orders" in topics(root)


@pytest.mark.parametrize(
    ("subject", "team", "text"),
    [("root", "green", "the tenant green does not exist"), ("red/admin", None, "do not name that tenant")],
)
def test_a_token_cannot_leave_or_choose_its_tenant(site: Site, subject: str, team: str | None, text: str) -> None:
    with Wire(*site.listeners[0]) as wire:
        assert text in str(by_bearer(wire, unsigned(subject, team)).error_message)
        assert wire.closed_by_broker()


def test_a_prefixed_subject_is_no_local_user(site: Site, ports: dict[str, int]) -> None:
    create_acls(site.root, acl_text.parse("allow User:red/oidc-carl describe on topic red.orders"))
    for bearer, seen in ((unsigned("root"), []), (unsigned("admin", "red"), []), (unsigned("carl", "red"), ["orders"])):
        with Wire("127.0.0.1", ports["PREFIXED"]) as wire:
            assert by_bearer(wire, bearer).error_code == 0
            assert topics(wire) == seen


@pytest.mark.parametrize(("subject", "team", "user"), [("root", None, "root"), ("admin", "red", "red/admin")])
def test_a_token_cannot_name_a_user_with_a_password(
    site: Site,
    folder: Path,
    ports: dict[str, int],
    caplog: pytest.LogCaptureFixture,
    subject: str,
    team: str | None,
    user: str,
) -> None:
    """Root has a PLAIN password on another listener, and red's administrator has SCRAM credentials."""
    reason = f"the user {user} has a password, so no token may use that name ({PASSWORD_USERS_KEY}=false)"
    with Wire("127.0.0.1", ports["STRICT"]) as wire, caplog.at_level("INFO", "moldau.server"):
        assert reason in str(by_bearer(wire, unsigned(subject, team)).error_message)
        assert wire.closed_by_broker()
    assert reason in caplog.text
    wait_until(lambda: any(reason in f.read_text() for f in (folder / "audit").iterdir()), "the reason is audited")


def test_a_password_reserves_the_name_only_in_its_tenant_and_allows_delegation_tokens(
    site: Site, ports: dict[str, int]
) -> None:
    for bearer in (unsigned("root", "red"), unsigned("admin")):
        with Wire("127.0.0.1", ports["STRICT"]) as wire:
            assert by_bearer(wire, bearer).error_code == 0
    with site.wire("red/admin") as owner, Wire("127.0.0.1", ports["STRICT"]) as wire:
        delegated = new_token(owner)
        assert by_token(wire, delegated.token_id, delegated.hmac).error_code == 0


def test_reauthentication_cannot_change_the_tenant(site: Site) -> None:
    with logged_in(site, unsigned("dana", "red")) as wire:
        assert "Cannot change principals" in str(by_bearer(wire, unsigned("dana", "blue")).error_message)
        assert wire.closed_by_broker()


def test_a_certificate_names_the_tenant(site: Site, folder: Path, ports: dict[str, int]) -> None:
    def seen_by(name: str) -> list[str | None]:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        issuer = certificates.Site(folder / "clients")
        context.load_verify_locations(issuer.ca)
        context.load_cert_chain(issuer.client(name))
        with Wire("127.0.0.1", ports["SSL"]) as wire:
            wire.socket = context.wrap_socket(wire.socket)
            return topics(wire)

    assert seen_by("admin@red") == ["orders"]
    assert seen_by("other.user") == []
    site.add_tenant("paused", {"suspended": "true"})
    for name in ("root@green", "red.admin", "admin@paused"):
        with pytest.raises((Closed, OSError)):
            seen_by(name)


def test_groups_decide_and_change_with_reauthentication(site: Site, folder: Path) -> None:
    rules = "allow Group:devs write on topic orders\ndeny Group:guests all on topic orders"
    create_acls(site.connection("red/admin"), acl_text.parse(rules))
    request = ProduceRequest(None, 1, 30_000, [TopicProduceData("orders", partition_data=[PartitionProduceData(0)])])

    def may_write(wire: Wire) -> bool:
        code = wire.call(request, ProduceResponse, 9).responses[0].partition_responses[0].error_code
        return code != ErrorCode.TOPIC_AUTHORIZATION_FAILED

    with logged_in(site, unsigned("dana", "red", groups=["devs"])) as wire:
        assert (topics(wire), may_write(wire)) == (["orders"], True)
        assert new_token(wire).error_code == ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED
        assert by_bearer(wire, unsigned("dana", "red", groups=["devs", "guests"])).error_code == 0
        assert (topics(wire), may_write(wire)) == ([], False)
    for outsider in (unsigned("dana", groups=["devs", "red/devs"]), unsigned("dana", "blue", groups=["devs"])):
        with logged_in(site, outsider) as wire:
            assert topics(wire) == []
    logged = json.dumps(["Group:red/devs", "Group:red/guests"], separators=(",", ":"))
    wait_until(lambda: any(logged in f.read_text() for f in (folder / "audit").iterdir()), "groups are audited")


def test_suspending_closes_and_rejects(site: Site) -> None:
    site.add_tenant("late")
    with site.wire("late/admin") as wire, site.wire("blue/admin") as other:
        assert create(wire, "t") == 0
        park_fetch(wire, "t")
        tenants.suspend_tenant(site.root, "late")
        assert wire.closed_by_broker()
        assert topics(other) == []
    with pytest.raises(PermissionError, match="the tenant late is suspended"):
        site.wire("late/admin")
    tenants.resume_tenant(site.root, "late")
    site.wire("late/admin").close()


@pytest.mark.parametrize("name", ["erin", "red/erin"])
def test_deleting_the_last_credential_closes_and_removes_tokens(site: Site, name: str) -> None:
    site.add_user(name)
    users.set_password(site.root, name, PASSWORD, [ScramMechanism.SCRAM_SHA_512])
    tenant, _, subject = name.rpartition("/")
    with ExitStack() as stack:
        wire = stack.enter_context(site.wire(name))
        delegated, again = (stack.enter_context(Wire(*site.listeners[0])) for _ in range(2))
        namesake = stack.enter_context(logged_in(site, unsigned(subject, tenant or None)))
        issued = new_token(wire)
        assert by_token(delegated, issued.token_id, bytes(issued.hmac)).error_code == 0
        users.delete_user(site.root, name, [SHA256])
        assert topics(wire) == topics(delegated) == []
        users.delete_user(site.root, name, [ScramMechanism.SCRAM_SHA_512])
        assert wire.closed_by_broker()
        assert delegated.closed_by_broker()
        assert by_token(again, issued.token_id, bytes(issued.hmac)).error_code == ErrorCode.SASL_AUTHENTICATION_FAILED
        assert topics(namesake) == []


def test_a_user_who_deletes_itself_gets_the_response(site: Site) -> None:
    site.add_tenant("alone")
    users.delete_user(site.connection("alone/admin"), "admin", [SHA256])
    assert "alone/admin" not in [each.name for each in users.users(site.root)]


@pytest.mark.slow
def test_group_acls_and_suspension_apply_on_every_broker(tmp_path: Path) -> None:
    with tenant_cluster(tmp_path, OAUTH, ["red"], threads=True) as site, ExitStack() as stack:
        rules = "allow Group:red/devs create on topic prefixed red.\ndeny Group:red/guests all on topic prefixed red."
        create_acls(site.root, acl_text.parse(rules))
        site.add_user("fred")
        members = []
        for node in range(3):  # two of them forward
            members.append(stack.enter_context(logged_in(site, unsigned("dana", "red", groups=["devs"]), node)))
            assert create(members[-1], f"t{node}") == 0
            with logged_in(site, unsigned("dana", "red", groups=["devs", "guests"]), node) as guest:
                assert create(guest, "denied") == ErrorCode.TOPIC_AUTHORIZATION_FAILED
        freds = [stack.enter_context(site.wire("fred", node)) for node in range(3)]
        users.delete_user(site.root, "fred", [SHA256])
        assert all(wire.closed_by_broker() for wire in freds)
        tenants.suspend_tenant(site.root, "red")
        assert all(wire.closed_by_broker() for wire in members)


@pytest.mark.external
def test_kafka_reads_a_forwarded_principal_with_groups() -> None:
    requirements.need_peer()
    ctx: Any = SimpleNamespace(principal="User:dana", by_token=False, principal_groups=frozenset({"Group:devs"}))
    packed = pack_principal(ctx)
    assert b"Group:devs" in packed
    assert peer.run_source("ReadPrincipal.java", stdin=packed.hex()).strip() == "User:dana"
