"""Access tokens by the credentials of OAuth 2.0, from a file, or given. TLS and real clients: tests/interop."""

from __future__ import annotations

import base64
import json
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from moldau.client.config import Connection
from moldau.client.errors import LoginFailed
from moldau.core.net.access_token import AccessToken, access_token, supports_token_settings
from tests.support.brokers.ports import refusing_port
from tests.support.security.token_endpoint import Provider


@pytest.fixture
def provider() -> Iterator[Provider]:
    found = Provider()
    thread = threading.Thread(target=found.server.serve_forever, args=(0.05,), daemon=True)
    thread.start()
    yield found
    found.server.shutdown()
    found.server.server_close()
    thread.join()


def test_one_token_serves_many_connections(provider: Provider) -> None:
    settings = provider.settings(scope="read write")
    assert [access_token(settings).text for _ in range(3)] == ["t.o.k"] * 3
    login = base64.b64encode(b"alice:marked-secret").decode()
    assert provider.asked == [(f"Basic {login}", "grant_type=client_credentials&scope=read+write")]
    provider.answer = b'{"access_token": "short", "expires_in": 0}'
    assert [access_token(provider.settings()).text for _ in range(2)] == ["short"] * 2
    assert len(provider.asked) == 3


@pytest.mark.parametrize(
    ("status", "answer", "says"),
    [
        (401, b'{"error": "invalid_client", "error_description": "no such client"}', "invalid_client: no such client"),
        (302, b"{}", "gave no access token: 302"),
        (200, b"<html>", "is not a JSON object"),
        (200, b"[]", "is not a JSON object"),
        (200, b"{}", "contains no access token"),
    ],
)
def test_a_response_without_a_token_fails_the_login_and_hides_the_secret(
    provider: Provider, status: int, answer: bytes, says: str
) -> None:
    provider.status = status
    provider.answer = answer
    with pytest.raises(LoginFailed, match=says) as refused:
        access_token(provider.settings())
    assert "marked-secret" not in str(refused.value)
    assert len(provider.asked) == 1


def test_an_unreachable_provider_fails_the_login(provider: Provider) -> None:
    with refusing_port() as port, pytest.raises(LoginFailed, match="no access token from http"):
        access_token(provider.settings(**{"token.endpoint.url": f"http://127.0.0.1:{port}/"}))


def test_a_token_in_a_file_is_read_again(tmp_path: Path) -> None:
    """Kubernetes renews it there; it ends when it says so."""
    path = tmp_path / "a token"
    settings = {"sasl.mechanism": "OAUTHBEARER", "sasl.oauthbearer.token.endpoint.url": path.as_uri()}
    with pytest.raises(LoginFailed, match="No such file"):
        access_token(settings)
    for end in (4_000_000_000, 4_000_000_001):
        claims = base64.urlsafe_b64encode(json.dumps({"exp": end}).encode()).decode().rstrip("=")
        path.write_text(f"h.{claims}.s\n")
        assert access_token(settings) == AccessToken(f"h.{claims}.s", end)
    librdkafkas = Connection.build("host:1", "", overrides=settings)._settings({})["oauth_cb"]
    assert librdkafkas("")[:2] == (f"h.{claims}.s", end)


def test_only_client_credential_settings_are_supported_and_tokens_are_hidden() -> None:
    endpoint = {"sasl.oauthbearer.token.endpoint.url": "https://x/"}
    assert supports_token_settings({**endpoint, "sasl.oauthbearer.client.credentials.client.id": "a"})
    assert not supports_token_settings(endpoint)
    jwt = {"sasl.oauthbearer.grant.type": "urn:ietf:params:oauth:grant-type:jwt-bearer"}
    assert not supports_token_settings({**endpoint, **jwt, "sasl.oauthbearer.client.id": "a"})
    assert "t.o.k" not in repr(access_token({"sasl.password": "t.o.k"}))
