"""A client whose tokens are renewed stays in the tenant in which it started. Its user may change."""

from __future__ import annotations

import asyncio
import json
import pickle
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import click
import pytest

from moldau.cli.common import login_watch
from moldau.client.admin.tenants import create_tenant
from moldau.client.config import Connection, split_address
from moldau.client.errors import TenantChanged
from moldau.client.net.async_broker_connection import AsyncBrokerConnection
from moldau.client.net.credentials import checked_token
from moldau.client.net.token_tenant import EXTENSIONS, TokenTenant, declaring_tenant
from moldau.core.base.errors import MoldauError
from moldau.core.config.oauth_config import CALLBACK_HANDLER_KEY, UNSIGNED_HANDLER
from moldau.core.net import access_token
from moldau.core.net.access_token import ENDPOINT
from moldau.security.sasl.expected_tenant import announcement
from moldau.serialization.settings import SerializerSettings
from moldau.worker.shutdown import signal_handler
from tests.support.security.token_endpoint import Provider
from tests.support.security.token_issuer import claims, token
from tests.support.tenants import Site, tenant_broker
from tests.support.waiting import wait_until

MOVED = "the access token is for another tenant: 'blue' instead of 'red'"
UNSIGNED = {
    "sasl.enabled.mechanisms": "PLAIN,OAUTHBEARER",
    CALLBACK_HANDLER_KEY: UNSIGNED_HANDLER,
    "sasl.oauthbearer.sub.claim.name": "name",
}
TENANT_CLAIM = {"moldau.oauthbearer.tenant.claim.name": "team", "moldau.oauthbearer.tenant.claim.required": "false"}


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with tenant_broker(tmp_path_factory.mktemp("broker"), UNSIGNED | TENANT_CLAIM, plain=True) as running:
        yield running


def unsigned(name: str = "ann", team: str | None = "red", **more: Any) -> str:
    return token(claims(int(time.time()), name=name, team=team, **more), {"alg": "none", "kid": None}, lambda _: b"")


def connect(site: Site, login: dict[str, str]) -> Connection:
    protocol = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER"}
    return Connection.build(site.bootstrap, "", overrides=protocol | login)


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "token"
    path.write_text(unsigned())
    return path


@pytest.fixture
def connection(site: Site, file: Path) -> Connection:
    """A connection that has logged in as red/ann."""
    built = connect(site, {ENDPOINT: file.as_uri()})
    built.check()
    return built


@pytest.mark.parametrize(
    ("first", "later", "reason"),
    [
        ("red", "blue", "'blue' instead of 'red'"),
        ("red", None, "no tenant instead of 'red'"),
        (None, "red", "'red' instead of no tenant"),
    ],
)
def test_a_later_token_must_be_for_the_same_tenant(
    site: Site, file: Path, first: str | None, later: str | None, reason: str
) -> None:
    file.write_text(unsigned(team=first))
    connection = connect(site, {ENDPOINT: file.as_uri()})
    connection.check()
    file.write_text(unsigned(team=later))
    with pytest.raises(TenantChanged, match=reason):
        connection.check()
    with pytest.raises(TenantChanged, match=reason):
        asyncio.run(AsyncBrokerConnection.open(split_address(connection.bootstrap), connection.settings, 10))


@pytest.mark.parametrize("team", ["red", None])
def test_another_user_of_the_same_tenant_keeps_running(site: Site, file: Path, team: str | None) -> None:
    file.write_text(unsigned("ann", team))
    connection = connect(site, {ENDPOINT: file.as_uri()})
    connection.check()
    file.write_text(renewed := unsigned("bob", team))
    assert checked_token(connection.settings) == renewed
    with closing(connection.consumer({"group.id": "billing"})) as consumer:
        assert consumer.list_topics(timeout=30).brokers


def test_without_a_claim_the_user_name_selects_the_tenant_once_tenants_exist(tmp_path: Path, file: Path) -> None:
    with tenant_broker(tmp_path / "broker", UNSIGNED, names=()) as site:
        connection = connect(site, {ENDPOINT: file.as_uri()})
        connection.check()
        assert declaring_tenant(connection.settings) == {}
        create_tenant(site.root, "red", {})
        for name in ("ann", "green/ann"):  # there is no tenant green
            file.write_text(unsigned(name))
            connection.check()
        file.write_text(unsigned("red/ann"))
        with pytest.raises(TenantChanged, match="'red' instead of no tenant"):
            connection.check()


def test_a_broker_without_an_authorizer_causes_no_check_logins(tmp_path: Path, file: Path) -> None:
    file.write_text(unsigned(team=None))
    with tenant_broker(tmp_path / "broker", UNSIGNED | TENANT_CLAIM | {"authorizer.class.name": ""}, names=()) as site:
        connection = connect(site, {ENDPOINT: file.as_uri()})
        connection.check()
    file.write_text(renewed := unsigned("bob", None))
    assert checked_token(connection.settings) == renewed  # a login would fail, because the broker has stopped


def test_only_the_claims_that_the_broker_uses_count(connection: Connection, file: Path) -> None:
    file.write_text(renewed := unsigned(sub="another", tenant="blue", groups=["new"]))
    assert checked_token(connection.settings) == renewed


def test_copies_and_child_processes_keep_the_tenant(site: Site, file: Path) -> None:
    original = connect(site, {ENDPOINT: file.as_uri()})
    original.with_settings({"client.id": "first"}).check()
    file.write_text(unsigned(team="blue"))
    for copy in (original.with_settings({"client.id": "second"}), pickle.loads(pickle.dumps(original))):
        with pytest.raises(TenantChanged, match=MOVED):
            copy.check()


def test_a_new_connection_or_another_source_has_its_own_tenant(site: Site, connection: Connection, file: Path) -> None:
    file.write_text(unsigned(team="blue"))
    other_file = file.with_name("other")
    other_file.write_text(unsigned("bob"))
    new = connect(site, {ENDPOINT: file.as_uri()})
    other = connection.with_settings({ENDPOINT: other_file.as_uri()})
    new.check()
    other.check()
    assert declaring_tenant(new.settings) == {EXTENSIONS: "moldauTenant=blue"}
    assert declaring_tenant(other.settings) == {EXTENSIONS: "moldauTenant=red"}


@pytest.mark.parametrize(("value", "team"), [("blue", "blue"), ("_none", None)])
def test_a_declared_tenant_applies_to_the_first_login(site: Site, file: Path, value: str, team: str | None) -> None:
    login = {ENDPOINT: file.as_uri(), EXTENSIONS: f"trace=1,moldauTenant={value}"}
    with pytest.raises(TenantChanged, match="'red' instead of"):
        connect(site, login).check()
    file.write_text(unsigned(team=team))
    connect(site, login).check()


def test_two_first_logins_at_once_must_agree() -> None:
    tenant = TokenTenant()
    tenant.on_login_response(announcement("red"))
    with pytest.raises(TenantChanged, match=MOVED):
        tenant.on_login_response(announcement("blue"))


@pytest.mark.parametrize("message", [None, ""])
def test_a_broker_that_announces_nothing_gets_no_extension(message: str | None) -> None:
    tenant = TokenTenant()
    tenant.on_login_response(message)
    assert tenant.extensions() == {}


def test_the_registry_gets_no_token_of_another_tenant(connection: Connection, file: Path) -> None:
    serializer = SerializerSettings.parse({}, connection.settings, {"MOLDAU_REGISTRY": "http://127.0.0.1:1"})
    file.write_text(unsigned(team="blue"))
    with pytest.raises(MoldauError, match=MOVED):
        serializer.clients()[0].subjects()


def assert_librdkafka_ends(connection: Connection, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Connection, "check", lambda _: None)  # leaves the first login with the new token to librdkafka
    with closing(connection.consumer({"group.id": "billing"})) as consumer:
        consumer.subscribe(["orders"])
        with pytest.raises(TenantChanged, match=f"^{MOVED}$"):
            wait_until(lambda: consumer.poll(0), "the consumer fails")


@pytest.mark.essential
def test_librdkafka_ends_with_a_token_file(connection: Connection, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file.write_text(unsigned(team="blue"))
    assert_librdkafka_ends(connection, monkeypatch)


@pytest.mark.slow
def test_librdkafka_ends_with_tokens_that_it_requests(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access_token, "_known", {})
    provider = Provider()
    threading.Thread(target=provider.server.serve_forever, args=(0.005,), daemon=True).start()
    try:
        connection = connect(site, provider.settings())
        provider.answer = json.dumps({"access_token": unsigned()}).encode()
        connection.check()
        provider.answer = json.dumps({"access_token": unsigned(team="blue")}).encode()
        assert_librdkafka_ends(connection, monkeypatch)
    finally:
        provider.server.shutdown()
        provider.server.server_close()


def test_a_server_is_stopped_and_fails(connection: Connection, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(login_watch, "CHECK_INTERVAL_S", 0.001)
    file.write_text(unsigned(team="blue"))
    signals = []

    @click.command()
    def serve() -> None:
        with signal_handler(lambda number, _: signals.append(number), [signal.SIGTERM]):
            login_watch.end_on_tenant_change(connection)
            wait_until(lambda: signals, "the server is asked to stop")

    with pytest.raises(TenantChanged, match=MOVED):
        serve.main([], standalone_mode=False)
