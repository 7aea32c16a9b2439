"""Clients share the tokens of `moldau login`, and refresh them."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from moldau.client.connect_rest import ConnectClient
from moldau.client.errors import LoginEnded, ProviderUnavailable
from moldau.client.net.credentials import credentials
from moldau.client.oidc.saved_login import SUFFIX, LoginFile, SavedLogin, confirm_if_used, current_token
from moldau.core.net.access_token import ENDPOINT
from moldau.core.net.http_client import HttpClient, HttpResponse
from moldau.serialization.registry_client import registry_client
from tests.support.security.token_issuer import HOUR_S


@pytest.fixture
def file(provider, tmp_path):
    client = provider.client()
    saved = LoginFile(tmp_path / f"a name{SUFFIX}")
    saved.save(SavedLogin(client.settings, client.log_in_device(print)))
    return saved


def test_concurrent_clients_refresh_once(provider, file):
    old = file.current_tokens(provider.now_s)
    provider.ahead_s = HOUR_S / 2
    with ThreadPoolExecutor(4) as threads:
        (new,) = set(threads.map(lambda _: LoginFile(file.path).current_tokens(provider.now_s), range(4)))
    assert new.access_token != old.access_token
    assert len(provider.grants) == 2
    assert file.path.stat().st_mode & 0o777 == 0o600


def test_a_login_outlasts_an_outage_of_the_provider(provider, file):
    old = file.current_tokens(provider.now_s).access_token
    provider.outage_status = 503
    provider.ahead_s = HOUR_S / 2
    provider.requests = 0
    assert [file.current_tokens(provider.now_s).access_token for _ in range(2)] == [old, old]
    assert provider.requests == 1
    provider.ahead_s = HOUR_S
    with pytest.raises(ProviderUnavailable):
        file.current_tokens(provider.now_s)
    provider.outage_status = 0
    assert file.current_tokens(provider.now_s).access_token != old


def test_a_revoked_or_damaged_login_has_ended(provider, file):
    provider.refresh_tokens.clear()
    provider.ahead_s = HOUR_S / 2
    with pytest.raises(LoginEnded, match="invalid_grant"):
        file.current_tokens(provider.now_s)
    file.path.write_text("{")
    with pytest.raises(LoginEnded, match="cannot read"):
        file.current_tokens()


def test_a_logout_concerns_only_a_process_that_has_used_the_login(file):
    settings = {ENDPOINT: file.path.as_uri()}
    login = file.take_tokens()
    confirm_if_used(settings)
    file.save(login)
    current_token(settings)
    confirm_if_used(settings)
    file.take_tokens()
    with pytest.raises(LoginEnded, match="logged out"):
        confirm_if_used(settings)


def test_http_clients_send_the_current_token_and_only_over_safe_connections(provider, file, monkeypatch):
    sent = []

    def request(_client, _method, _target, _body, headers):
        sent.append(headers["Authorization"])
        return HttpResponse(200, b"{}", {})

    monkeypatch.setattr(HttpClient, "request", request)
    settings = {"sasl.mechanism": "OAUTHBEARER", ENDPOINT: file.path.as_uri()}
    connect = ConnectClient(provider.issuer, settings, 1)
    registry = registry_client(provider.issuer, settings)
    provider.ahead_s = HOUR_S / 2
    new = file.current_tokens(provider.now_s).access_token
    connect.connectors()
    registry.request("GET", "/config")
    assert sent == [f"Bearer {new}"] * 2
    assert credentials("http://registry.invalid", settings) == {}
