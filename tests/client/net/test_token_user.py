"""A client whose tokens are renewed stays the user, and so in the tenant, that it started as."""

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

from moldau.cli.common import user_change
from moldau.client.config import Connection, split_address
from moldau.client.errors import UserChanged
from moldau.client.net.async_broker_connection import AsyncBrokerConnection
from moldau.client.net.credentials import checked_token
from moldau.client.net.token_user import EXTENSIONS, TokenUser, declaring_user
from moldau.core.base.errors import MoldauError
from moldau.core.config.oauth_config import CALLBACK_HANDLER_KEY, UNSIGNED_HANDLER
from moldau.core.net import access_token
from moldau.core.net.access_token import ENDPOINT
from moldau.security.sasl.expected_user import announcement
from moldau.serialization.settings import SerializerSettings
from moldau.worker.shutdown import signal_handler
from tests.support.security.token_endpoint import Provider
from tests.support.security.token_issuer import claims, token
from tests.support.tenants import Site, tenant_broker
from tests.support.waiting import wait_until

MOVED = "the access token is for another user: 'blue/ann' instead of 'red/ann'"


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    settings = {
        "sasl.enabled.mechanisms": "PLAIN,OAUTHBEARER",
        CALLBACK_HANDLER_KEY: UNSIGNED_HANDLER,
        "sasl.oauthbearer.sub.claim.name": "name",
        "moldau.oauthbearer.tenant.claim.name": "team",
        "moldau.oauthbearer.tenant.claim.required": "false",
    }
    with tenant_broker(tmp_path_factory.mktemp("broker"), settings, plain=True) as running:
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


@pytest.mark.parametrize(("name", "team"), [("ann", "blue"), ("ann", None), ("bob", "red")])
def test_a_later_token_must_be_for_the_same_user(connection: Connection, file: Path, name: str, team: str) -> None:
    file.write_text(unsigned(name, team))
    with pytest.raises(UserChanged, match="instead of 'red/ann'"):
        connection.check()
    with pytest.raises(UserChanged):
        asyncio.run(AsyncBrokerConnection.open(split_address(connection.bootstrap), connection.settings, 10))


def test_only_the_claims_that_the_broker_uses_count(connection: Connection, file: Path) -> None:
    file.write_text(renewed := unsigned(sub="another", tenant="blue", groups=["new"]))
    assert checked_token(connection.settings) == renewed


def test_copies_and_child_processes_keep_the_user(site: Site, file: Path) -> None:
    original = connect(site, {ENDPOINT: file.as_uri()})
    original.with_settings({"client.id": "first"}).check()
    file.write_text(unsigned(team="blue"))
    for copy in (original.with_settings({"client.id": "second"}), pickle.loads(pickle.dumps(original))):
        with pytest.raises(UserChanged, match=MOVED):
            copy.check()


def test_a_new_connection_or_another_source_has_its_own_user(site: Site, connection: Connection, file: Path) -> None:
    file.write_text(unsigned(team="blue"))
    other_file = file.with_name("other")
    other_file.write_text(unsigned("bob"))
    new = connect(site, {ENDPOINT: file.as_uri()})
    other = connection.with_settings({ENDPOINT: other_file.as_uri()})
    new.check()
    other.check()
    assert declaring_user(new.settings) == {EXTENSIONS: "moldauUser=blue/ann"}
    assert declaring_user(other.settings) == {EXTENSIONS: "moldauUser=red/bob"}


def test_a_declared_user_applies_to_the_first_login(site: Site, file: Path) -> None:
    login = {ENDPOINT: file.as_uri(), EXTENSIONS: "trace=1,moldauUser=red/Ren%C3%A9%2C%20Jr"}
    with pytest.raises(UserChanged, match="'red/ann' instead of 'red/René, Jr'"):
        connect(site, login).check()
    file.write_text(unsigned("René, Jr"))
    connect(site, login).check()


def test_two_first_logins_at_once_must_agree() -> None:
    user = TokenUser()
    user.on_login_response(announcement("red/ann"))
    with pytest.raises(UserChanged, match=MOVED):
        user.on_login_response(announcement("blue/ann"))


@pytest.mark.parametrize("message", [None, ""])
def test_a_broker_that_names_no_user_gets_no_extension(message: str | None) -> None:
    user = TokenUser()
    user.on_login_response(message)
    assert user.extensions() == {}


def test_the_registry_gets_no_token_of_another_user(connection: Connection, file: Path) -> None:
    serializer = SerializerSettings.parse({}, connection.settings, {"MOLDAU_REGISTRY": "http://127.0.0.1:1"})
    file.write_text(unsigned(team="blue"))
    with pytest.raises(MoldauError, match=MOVED):
        serializer.clients()[0].subjects()


def assert_librdkafka_ends(connection: Connection, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Connection, "check", lambda _: None)  # leaves the first login with the new token to librdkafka
    with closing(connection.consumer({"group.id": "billing"})) as consumer:
        consumer.subscribe(["orders"])
        with pytest.raises(UserChanged, match=f"^{MOVED}$"):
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
    monkeypatch.setattr(user_change, "CHECK_INTERVAL_S", 0.001)
    file.write_text(unsigned(team="blue"))
    signals = []

    @click.command()
    def serve() -> None:
        with signal_handler(lambda number, _: signals.append(number), [signal.SIGTERM]):
            user_change.end_on_user_change(connection)
            wait_until(lambda: signals, "the server is asked to stop")

    with pytest.raises(UserChanged, match=MOVED):
        serve.main([], standalone_mode=False)
