"""`moldau login` and `moldau logout`, and the commands that use the login."""

from contextlib import closing
from dataclasses import replace
from functools import partial

import pytest

from moldau.cli.common import login_watch
from moldau.cli.common.errors import Exit
from moldau.cli.common.registry_access import client_of
from moldau.cli.common.rest_options import RestLogin
from moldau.cli.common.signals import ShutdownGuard
from moldau.cli.records import produce_consume
from moldau.cli.records.record_reader import CliConsumer
from moldau.client.oidc.saved_login import SUFFIX, LoginFile
from moldau.core.net.http_client import HttpClient
from tests.support.brokers.in_process import InProcessBroker
from tests.support.cli.in_process import run_in_process, run_with_files
from tests.support.security.certificates import Site
from tests.support.security.scripted_provider import CLIENT_ID, ScriptedProvider, token_broker_settings
from tests.support.security.token_issuer import key_set

pytestmark = pytest.mark.slow

REGISTRY = "http://127.0.0.1:1"
OTHER_SERVER = "http://127.0.0.1:2"


@pytest.fixture
def provider():
    with ScriptedProvider() as started:
        yield started


@pytest.fixture
def login(provider, tmp_path):
    with InProcessBroker(tmp_path / "data", token_broker_settings(tmp_path, key_set())) as broker:
        yield f"login --issuer {provider.issuer} --client-id {CLIENT_ID} -b 127.0.0.1:{broker.port}"


@pytest.fixture
def moldau(tmp_path, monkeypatch):
    def run(line, *, fails=False, **variables):
        code, out, err = run_in_process(line.split(), {"XDG_CONFIG_HOME": str(tmp_path), **variables})
        assert bool(code) == fails, err
        return out + err

    monkeypatch.chdir(tmp_path)
    return run


@pytest.fixture
def authorizations(monkeypatch):
    """Replace all REST servers with one that requires a login. Return the Authorization headers that it gets."""
    received = []

    def request(self, method, path, body, headers, **_):
        received.append(headers.get("Authorization", ""))
        if not received[-1]:
            return 401, b'{"error_code": 401, "message": "Unauthorized"}', {}
        return 200, b"{}" if "connectors" in path else b"[]", {}

    monkeypatch.setattr(HttpClient, "request", request)
    return received


def saved_login(config_home):
    return LoginFile(config_home / f"moldau/logins/sso{SUFFIX}")


def test_commands_use_a_login_until_the_logout(moldau, login, provider, tmp_path):
    assert "confirm the code ABCD" in moldau(login)
    moldau("topic create orders")
    moldau("logout")
    assert provider.refresh_tokens == set()
    assert "you have logged out" in moldau("topic list", fails=True)
    assert "as alice; saved as profile sso" in moldau("login")
    assert moldau("topic list --output name") == "orders\n"
    moldau("profile delete sso --yes")
    assert provider.refresh_tokens == set()
    assert [path for path in (tmp_path / "moldau/logins").iterdir() if path.read_text()] == []


def test_the_printed_token_is_the_saved_one(moldau, login, tmp_path):
    assert "no profile from `moldau login`" in moldau("login --print-token", fails=True)
    assert "does not log in" in moldau(f"{login} --print-token", fails=True)
    moldau(login)
    assert moldau("login --print-token") == f"{saved_login(tmp_path).read().tokens.access_token}\n"
    moldau("logout")
    assert "you have logged out" in moldau("login --print-token", fails=True)


@pytest.mark.parametrize("reason", ["you have logged out", "your login has ended"])
def test_a_running_command_ends_with_its_login(moldau, login, provider, tmp_path, monkeypatch, reason):
    file = saved_login(tmp_path)

    def end_login():
        if reason == "you have logged out":
            file.take_tokens()
        else:  # the provider has deleted the user, and a refresh is due
            provider.refresh_tokens.clear()
            saved = file.read()
            file.save(replace(saved, tokens=replace(saved.tokens, issued_s=0)))

    def end_when_reading(reader, *arguments, **options):
        monkeypatch.setattr(CliConsumer, "store_offsets", store_offsets)
        end_login()
        return store_offsets(reader, *arguments, **options)

    moldau(login)
    moldau("topic create orders")
    environment = {"XDG_CONFIG_HOME": str(tmp_path)}
    assert run_with_files(["produce", "orders"], environment, b"one\n")[0] == 0
    store_offsets = CliConsumer.store_offsets
    monkeypatch.setattr(CliConsumer, "store_offsets", end_when_reading)
    monkeypatch.setattr(login_watch, "CHECK_INTERVAL_S", 0.01)
    # A slow machine must not make the command's guard end the test process.
    monkeypatch.setattr(produce_consume, "ShutdownGuard", partial(ShutdownGuard, grace_s=60))
    code, _, errors = run_with_files(["consume", "orders", "-o", "start"], environment)
    assert code == Exit.DENIED
    assert f"error: {reason}" in errors


def test_a_logout_deletes_the_tokens_while_the_provider_is_down(moldau, login, provider):
    moldau(login)
    provider.outage_status = 503
    assert "deleted, but not revoked" in moldau("logout")
    assert "you have logged out" in moldau("topic list", fails=True)


def test_a_token_that_the_broker_rejects_is_not_saved(moldau, login, provider, tmp_path):
    provider.access_claims = {"aud": "mail"}
    assert "its audience is 'mail'" in moldau(login, fails=True)
    assert not (tmp_path / "moldau").exists()


def test_a_login_does_not_overwrite_another_profile(moldau, login):
    moldau(f"profile create sso -b {login.split()[-1]}")
    assert "--save-as" in moldau(login, fails=True)
    moldau(f"{login} --save-as mine")
    assert moldau("profile prompt") == "mine\n"


def test_the_first_login_needs_a_provider(moldau):
    assert "give --issuer and --client-id" in moldau("login", fails=True)
    assert "needs both --issuer and --client-id" in moldau("login --client-id moldau", fails=True)
    assert "no profile" in moldau("logout", fails=True)


def test_missing_tls_settings_are_named(moldau, provider, tmp_path):
    site = Site(tmp_path / "certificates")
    settings = token_broker_settings(tmp_path, key_set()) | site.settings("SASL_SSL")
    with InProcessBroker(tmp_path / "data", settings) as broker:
        login = f"login --issuer {provider.issuer} --client-id {CLIENT_ID} -b 127.0.0.1:{broker.port}"
        assert "-X security.protocol=SASL_SSL" in moldau(login, fails=True)
        login += " -X security.protocol=SASL_SSL"
        error = moldau(login, fails=True)
        assert "certificate" in error
        assert "-X ssl.ca.location=FILE" in error
        moldau(f"{login} -X ssl.ca.location={site.ca}")


def test_the_registry_of_a_login_gets_its_token(moldau, login, authorizations):
    moldau(f"{login} --registry {REGISTRY}")
    moldau("login")
    moldau("schema list")
    moldau(f"schema list --registry {REGISTRY}/")
    moldau("schema list", MOLDAU_REGISTRY=REGISTRY)
    assert {header.split()[0] for header in authorizations} == {"Bearer"}
    authorizations.clear()
    moldau(f"schema list --registry {REGISTRY} -X sasl.username=bob -X sasl.password=secret")
    moldau(f"schema list --registry {REGISTRY.replace('//', '//bob:secret@')}")
    assert {header.split()[0] for header in authorizations} == {"Basic"}


def test_other_servers_get_the_token_only_on_request(moldau, login, authorizations):
    moldau(f"{login} --registry {REGISTRY}")
    for command in (
        f"schema list --registry {OTHER_SERVER}",
        f"schema list --registry {REGISTRY}/other",
        f"connector list --connect {OTHER_SERVER}",
        "connector list",
    ):
        authorizations.clear()
        assert "add --profile sso" in moldau(command, fails=True)
        assert authorizations == [""]
        moldau(f"{command} --profile sso")
        assert authorizations[-1].startswith("Bearer ")


def test_an_open_registry_client_sends_the_newest_token(moldau, login, authorizations, tmp_path, monkeypatch):
    moldau(f"{login} --registry {REGISTRY}")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    with closing(
        client_of(RestLogin(REGISTRY, profile=None, command_config=None, settings=(), timeout_s=1.0))
    ) as registry:
        registry.subjects()
        moldau("login")
        registry.subjects()
    assert len(set(authorizations)) == 2
