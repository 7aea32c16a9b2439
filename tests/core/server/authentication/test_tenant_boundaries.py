"""Credentials that outlive their tenant, and requests that reach the controller without having been mapped."""

from __future__ import annotations

import ssl
import time
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest
from confluent_kafka import Consumer, Producer

from moldau.client.admin import tenants, users
from moldau.client.admin.acls import create_acls
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.tenant_deletion import delete_tenant
from moldau.core.base.errors import ErrorCode
from moldau.core.config.oauth_config import CALLBACK_HANDLER_KEY, UNSIGNED_HANDLER
from moldau.core.config.sasl_config import END_WITH_CREDENTIAL
from moldau.core.protocol import codec
from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.framing import SIZE, parse_response_header, request_frame
from moldau.core.protocol.messages.alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterEntityData,
    AlterEntryData,
    OpData,
)
from moldau.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from moldau.core.protocol.messages.describe_quorum import DescribeQuorumRequest
from moldau.core.protocol.messages.envelope import EnvelopeRequest, EnvelopeResponse
from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from moldau.core.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataResponse
from moldau.core.protocol.schema import schema_of
from moldau.core.protocol.stored.principal import DefaultPrincipalData
from moldau.security import acl_text
from moldau.security.tenants.authorizer import TenantAuthorizer
from moldau.security.tenants.settings import DELETED_TENANTS, EXTERNAL_LOGINS
from moldau.security.tenants.tenant import Tenant
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import free_port
from tests.support.security import certificates
from tests.support.security.sasl_logins import SHA256, by_bearer, by_password, by_token, handshake, new_token, said
from tests.support.security.scram_client import final_message
from tests.support.security.token_issuer import claims, token
from tests.support.tenants import PASSWORD, Site, tenant_broker
from tests.support.waiting import wait_until
from tests.support.wire.connection import Closed, Wire

FAILED = ErrorCode.SASL_AUTHENTICATION_FAILED
DENIED = ErrorCode.CLUSTER_AUTHORIZATION_FAILED


@pytest.fixture(scope="module")
def issuer(tmp_path_factory: pytest.TempPathFactory) -> certificates.Site:
    return certificates.Site(tmp_path_factory.mktemp("certificates"))


@pytest.fixture
def ports() -> dict[str, int]:
    return {"SSL": free_port(), "CLAIMS": free_port(), "CONTROLLER": free_port()}


@pytest.fixture
def site(issuer: certificates.Site, ports: dict[str, int], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    plain = " ".join(f'"user_{user}"="{PASSWORD}"' for user in ("root", "gone/app", "other/app"))
    settings = {
        **issuer.keys(),
        "listeners": ",".join(f"{name}://127.0.0.1:{port}" for name, port in {"SASL_PLAINTEXT": 0, **ports}.items()),
        "listener.security.protocol.map": (
            "SASL_PLAINTEXT:SASL_PLAINTEXT,CLAIMS:SASL_PLAINTEXT,SSL:SSL,CONTROLLER:PLAINTEXT"
        ),
        "controller.listener.names": "CONTROLLER",
        "super.users": "User:root;User:ANONYMOUS",
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,OAUTHBEARER",
        "listener.name.sasl_plaintext.plain.sasl.jaas.config": (
            f"org.apache.kafka.common.security.plain.PlainLoginModule required {plain};"
        ),
        CALLBACK_HANDLER_KEY: UNSIGNED_HANDLER,
        "moldau.oauthbearer.groups.claim.name": "groups",
        "listener.name.claims.sasl.enabled.mechanisms": "OAUTHBEARER",
        "listener.name.claims.moldau.oauthbearer.tenant.claim.name": "team",
        "moldau.oauthbearer.tenant.claim.required": "false",
        "moldau.oauthbearer.password.users.allowed": "true",
        END_WITH_CREDENTIAL: "false",
        "ssl.client.auth": "required",
        "ssl.principal.mapping.rules": r"RULE:^CN=(.*)@.*$/$1/,RULE:^CN=(.*)\.(.*)$/$1\/$2/",
        "moldau.ssl.tenant.mapping.rules": "RULE:^CN=.*@(.*)$/$1/",
        "offsets.topic.num.partitions": "1",
        "transaction.state.log.num.partitions": "1",
        "group.initial.rebalance.delay.ms": "0",
    }
    with tenant_broker(tmp_path_factory.mktemp("broker"), settings, ["red"]) as running:
        yield running


def unsigned(sub: str, **more: Any) -> str:
    return token(claims(int(time.time()), sub=sub, **more), {"alg": "none", "kid": None}, lambda _: b"")


def topics(wire: Wire) -> list[str | None]:
    return [each.name for each in wire.call(MetadataRequest(topics=None), MetadataResponse, 9).topics]


def forwarded(port: int, user: str, request: Any, version: int) -> Any:
    """The controller's response to what a broker forwards whose metadata lags."""
    api = APIS[schema_of(type(request)).key]
    body = codec.encoder(api.request, version)(request)
    frame = request_frame(
        api.key, version, correlation_id=0, client_id="test", body=body, flexible=api.flexible_request(version)
    )
    principal = bytes(2) + codec.encoder(DefaultPrincipalData, 0)(DefaultPrincipalData("User", user, False, []))
    with Wire("127.0.0.1", port) as wire:
        answer = wire.call(EnvelopeRequest(frame[SIZE.size :], principal, bytes(4)), EnvelopeResponse, 0)
    data = bytes(answer.response_data or b"")
    start = parse_response_header(data, 0, api.flexible_response(version))
    return codec.decoder(api.response, version)(data, start, len(data))[0]


@pytest.mark.slow
def test_credentials_of_a_deleted_tenant_do_not_become_ordinary_ones(
    site: Site, issuer: certificates.Site, ports: dict[str, int]
) -> None:
    def login(user: str) -> Any:
        with Wire(*site.listeners[0]) as wire:
            return by_password(wire, user, PASSWORD)

    def by_certificate(name: str) -> list[str | None]:
        context = ssl.create_default_context(cafile=issuer.ca)
        context.load_cert_chain(issuer.client(name))
        with Wire("127.0.0.1", ports["SSL"]) as wire:
            wire.socket = context.wrap_socket(wire.socket, server_hostname="localhost")
            return topics(wire)

    create_acls(site.root, acl_text.parse("allow User:* create on cluster"))
    site.add_tenant("gone")
    assert login("gone/app").error_code == 0
    delete_tenant(site.root, "gone")
    assert "the tenant gone was deleted" in login("gone/app").error_message
    with Wire(*site.listeners[0]) as wire:
        assert by_bearer(wire, unsigned("gone/app")).error_code == FAILED
    assert by_certificate("other.app") == []
    with pytest.raises((Closed, OSError)):
        by_certificate("gone.app")
    late = CreateTopicsRequest([CreatableTopic("gone.late", 1, 1)], 30_000)
    assert forwarded(ports["CONTROLLER"], "gone/app", late, 5).topics[0].error_code == DENIED
    assert login("other/app").error_code == 0
    site.add_user("gone/new")  # created on purpose, after the deletion
    site.wire("gone/new").close()
    forget = AlterConfigsResource(4, "", [AlterableConfig(DELETED_TENANTS, 3, "gone")])
    with site.wire("root") as root:
        answer = root.call(IncrementalAlterConfigsRequest([forget]), IncrementalAlterConfigsResponse, 1)
    assert answer.responses[0].error_code == 0
    assert login("gone/app").error_code == 0


@pytest.mark.slow
@pytest.mark.parametrize("credential", ["password", "token", "claim", "certificate"])
def test_credentials_of_a_deleted_tenant_pass_to_a_later_one_only_when_allowed(
    site: Site, issuer: certificates.Site, ports: dict[str, int], credential: str
) -> None:
    def log_in() -> Wire:
        port = {"claim": ports["CLAIMS"], "certificate": ports["SSL"]}.get(credential, site.listeners[0].port)
        wire = stack.enter_context(Wire("127.0.0.1", port))
        if credential == "certificate":
            context = ssl.create_default_context(cafile=issuer.ca)
            context.load_cert_chain(issuer.client("app@gone"))
            wire.socket = context.wrap_socket(wire.socket, server_hostname="localhost")
        elif credential == "password":
            by_password(wire, "gone/app", PASSWORD)
        else:
            by_bearer(wire, unsigned("gone/app") if credential == "token" else unsigned("app", team="gone"))
        assert topics(wire) == []
        return wire

    with ExitStack() as stack:
        site.add_tenant("gone")
        log_in()
        delete_tenant(site.root, "gone")
        site.add_tenant("gone")
        with pytest.raises((Closed, OSError)):
            log_in()
        by_scram = stack.enter_context(site.wire("gone/admin"))

        tenants.alter_tenant(site.root, "gone", {EXTERNAL_LOGINS: "true"})
        admitted = log_in()
        tenants.alter_tenant(site.root, "gone", {EXTERNAL_LOGINS: "false"})
        with pytest.raises((Closed, OSError)):
            topics(admitted)
        assert topics(by_scram) == []


def test_a_scram_exchange_does_not_pass_to_a_later_tenant(site: Site) -> None:
    site.add_tenant("twice")
    bare = "n=twice/admin,r=clientnonce"
    with Wire(*site.listeners[0]) as wire:
        handshake(wire, SHA256.sasl_name)
        first = bytes(said(wire, f"n,,{bare}".encode()).auth_bytes).decode()
        delete_tenant(site.root, "twice")
        tenants.create_tenant(site.root, "twice", {"admins": "User:admin"})
        users.set_password(site.root, "twice/admin", "another", [SHA256])
        assert said(wire, final_message(SHA256, PASSWORD, bare, first).encode()).error_code == FAILED


def test_a_new_password_can_keep_connections_and_tokens(site: Site) -> None:
    site.add_user("rita")
    with site.wire("rita") as wire, Wire(*site.listeners[0]) as delegate:
        issued = new_token(wire)
        users.set_password(site.root, "rita", "another", [SHA256])
        assert topics(wire) == []
        assert by_token(delegate, issued.token_id, bytes(issued.hmac)).error_code == 0


def test_groups_belong_to_the_tenant_that_the_subject_names(site: Site) -> None:
    Admin(site.root).create_topic("red.salaries", 1, 1, {})
    rules = "allow User:* describe on topic salaries\ndeny Group:guests all on topic salaries"
    create_acls(site.connection("red/admin"), acl_text.parse(rules))
    for groups, seen in ((["devs"], ["salaries"]), (["guests"], []), (["red/guests"], [])):
        with Wire(*site.listeners[0]) as wire:
            assert by_bearer(wire, unsigned("red/gus", groups=groups)).error_code == 0
            assert topics(wire) == seen


def test_the_controller_confines_a_request_that_was_not_mapped(site: Site, ports: dict[str, int]) -> None:
    def quota(*entity: tuple[str, str | None]) -> int:
        entry = AlterEntryData([AlterEntityData(*each) for each in entity], [OpData("producer_byte_rate", 1e9)])
        answer = forwarded(ports["CONTROLLER"], "red/admin", AlterClientQuotasRequest([entry]), 1)
        return int(answer.entries[0].error_code)

    assert quota(("user", "red/alice")) == 0
    assert quota(("user", "root")) == quota(("user", None)) == quota(("client-id", "app")) == DENIED
    assert quota(("user", "red/alice"), ("user", "root")) == DENIED
    assert forwarded(ports["CONTROLLER"], "red/admin", DescribeQuorumRequest(), 0).error_code == DENIED


@pytest.mark.slow
@pytest.mark.parametrize(("listener", "protocol"), [("CLAIMS", "classic"), ("SSL", "consumer")])
def test_librdkafka_reaches_its_tenant_with_a_token_or_a_certificate(
    site: Site, issuer: certificates.Site, ports: dict[str, int], listener: str, protocol: str
) -> None:
    name = listener.lower()
    pem = issuer.client("admin@red")
    logins: dict[str, dict[str, Any]] = {
        "CLAIMS": {
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "OAUTHBEARER",
            "oauth_cb": lambda _: (unsigned("admin", team="red"), time.time() + 600),
        },
        "SSL": {
            "security.protocol": "SSL",
            "ssl.ca.location": issuer.ca,
            "ssl.certificate.location": pem,
            "ssl.key.location": pem,
        },
    }
    login = {"bootstrap.servers": f"127.0.0.1:{ports[listener]}", **logins[listener]}
    Admin(site.root).create_topic(f"red.{name}", 1, 1, {})
    producer = Producer({**login, "transactional.id": name})
    producer.poll(0)  # runs the token callback
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce(name, b"hello")
    producer.commit_transaction(60)
    consumer = Consumer({**login, "group.id": name, "group.protocol": protocol, "auto.offset.reset": "earliest"})
    try:
        consumer.subscribe([name])
        received: list[Any] = []
        wait_until(lambda: received.extend(consumer.consume(1, 0.1)) or bool(received), "a record arrives")
        assert [(each.topic(), each.value()) for each in received] == [(name, b"hello")]
        assert [(each.topic, each.offset) for each in consumer.commit(asynchronous=False)] == [(name, 1)]
        assert consumer.list_topics(timeout=60).cluster_id == tenants.describe_tenant(site.root, "red").tenant.id
    finally:
        consumer.close()


def test_a_fetch_session_ends_with_its_tenant(site: Site) -> None:
    site.add_tenant("brief")
    asked = FetchTopic("plans", partitions=[FetchPartition(0)])
    with site.wire("brief/admin") as wire:
        session = wire.call(FetchRequest(session_epoch=0, topics=[asked]), FetchResponse, 11).session_id
    assert session
    delete_tenant(site.root, "brief")
    site.add_tenant("brief")
    with site.wire("brief/admin") as wire:
        answer = wire.call(FetchRequest(session_id=session, session_epoch=1), FetchResponse, 11)
    assert (answer.error_code, answer.responses) == (ErrorCode.FETCH_SESSION_ID_NOT_FOUND, [])


def test_a_member_is_no_ordinary_user_while_only_the_stored_metadata_has_its_tenant(site: Site) -> None:
    """A controller listens with the ACLs and tenants on its disk before it knows what is committed."""
    assert isinstance(site.server, InProcessBroker)
    services = site.server.broker.handling.services
    assert services is not None
    committed = services.authorizer
    services.authorizer = TenantAuthorizer({}, {"other": Tenant(name="other", admins=frozenset({"User:app"}))})
    try:
        with Wire(*site.listeners[0]) as wire, pytest.raises((Closed, OSError)):  # noqa: PT012
            by_password(wire, "other/app", PASSWORD)
            topics(wire)
    finally:
        services.authorizer = committed
