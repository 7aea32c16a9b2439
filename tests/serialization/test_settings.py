"""Confluent's serializer settings, and which login reaches the registry."""

from __future__ import annotations

import base64
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from moldau.core.base.errors import ConfigError
from moldau.serialization.registry_client import RegistryUnreachable
from moldau.serialization.settings import SerializerSettings, is_serializer_setting
from moldau.worker.rest import route
from moldau.worker.rest_server import RestServer
from tests.support.security.certificates import Site

URL = {"schema.registry.url": "http://registry:8081"}
LOGIN = {"sasl.mechanism": "PLAIN", "sasl.username": "alice", "sasl.password": "secret"}


@pytest.mark.parametrize(
    ("given", "problem"),
    [
        ({"schema.registry.url": ""}, "set schema.registry.url, or MOLDAU_REGISTRY"),
        ({"schema.registry.url": "http://a,ftp://b"}, "schema.registry.url is not http"),
        ({"auto.register.schema": "false"}, "did you mean auto.register.schemas"),
        ({"rule.executors": "x"}, "rule.executors is not a supported"),
        ({"use.latest.version": True}, "set auto.register.schemas=false"),
        ({"use.schema.id": 3, "use.latest.version": True, "auto.register.schemas": False}, "not both"),
        ({"value.subject.name.strategy": "com.example.Mine"}, "the strategies are"),
        ({"basic.auth.user.info": "secret"}, "must be USER:PASSWORD"),
        ({"basic.auth.user.info": "a:secret", "basic.auth.credentials.source": "URL"}, "has no effect"),
        ({"basic.auth.user.info": "a:secret", "bearer.auth.token": "secret"}, "only one of"),
        ({"bearer.auth.client.id": "a"}, "OAUTHBEARER"),
        ({"schema.registry.ssl.truststore.type": "JKS"}, "only PEM"),
    ],
)
def test_no_setting_is_ignored(given: dict[str, Any], problem: str) -> None:
    with pytest.raises(ConfigError, match=problem) as raised:
        SerializerSettings.parse(URL | given, environ={})
    assert "secret" not in str(raised.value)


def test_settings_of_other_components_are_not_claimed() -> None:
    ours = ["use.schema.id", "schema.registry.ssl.anything", "rule.executors"]
    assert [key for key in [*ours, "ssl.ca.location", "retries", "linger.ms"] if is_serializer_setting(key)] == ours


def test_the_name_strategy_chooses_the_subject() -> None:
    given = {
        "key.subject.name.strategy": "io.confluent.kafka.serializers.subject.RecordNameStrategy",
        "value.subject.name.strategy": "TopicRecordNameStrategy",
    }
    default = SerializerSettings.parse(URL)
    chosen = SerializerSettings.parse(URL | given)
    subjects = [each.subject("t", "a.B", is_key=is_key) for each in (default, chosen) for is_key in (True, False)]
    assert subjects == ["t-key", "t-value", "a.B", "t-a.B"]
    with pytest.raises(ConfigError, match="needs a name"):
        chosen.subject("t", "", is_key=True)


@pytest.fixture(scope="module")
def echo() -> Iterator[RestServer]:
    """Responds with the login that it received, and is a token endpoint."""
    routes = [
        route("GET", "/subjects", lambda request: [request.headers.get("authorization", "")]),
        route("POST", "/token", lambda _: {"access_token": "issued", "expires_in": 600}),
    ]
    listener = RestServer("127.0.0.1", 0, routes)
    listener.start()
    yield listener
    listener.close()


def login_sent(settings: SerializerSettings) -> str:
    with settings.clients()[0] as client:
        scheme, _, secret = client.subjects()[0].partition(" ")
    return base64.b64decode(secret).decode() if scheme == "Basic" else secret


def test_the_settings_decide_which_login_is_sent(echo: RestServer) -> None:
    def sent(given: dict[str, str], client: dict[str, str] = LOGIN) -> str:
        return login_sent(SerializerSettings.parse(given, client, {"MOLDAU_REGISTRY": echo.url}))

    url = {"schema.registry.url": echo.url}
    assert sent({}) == "alice:secret"
    assert sent({}, {"sasl.mechanism": "OAUTHBEARER", "sasl.password": "abc"}) == "abc"
    assert sent(url) == ""
    assert sent(url | {"basic.auth.credentials.source": "SASL_INHERIT"}) == "alice:secret"
    assert sent({"schema.registry.basic.auth.user.info": "bob:a:b"}) == "bob:a:b"
    assert sent({"schema.registry.url": f"http://eve:x%40@{echo.address}"}) == "eve:x@"
    assert sent({"bearer.auth.token": "abc"}) == "abc"
    oauth = {
        "bearer.auth.credentials.source": "OAUTHBEARER",
        "bearer.auth.issuer.endpoint.url": f"{echo.url}/token",
        "bearer.auth.client.id": "program",
    }
    assert sent(oauth) == "issued"


@pytest.mark.parametrize(("url", "is_sent"), [("http://registry:8081", False), ("https://registry:8081", True)])
def test_an_inherited_login_is_not_sent_in_the_clear(url: str, is_sent: bool) -> None:
    settings = SerializerSettings.parse({}, LOGIN, {"MOLDAU_REGISTRY": url})
    assert bool(settings._credentials(url)) == is_sent
    assert "secret" not in repr(settings)


@pytest.mark.slow
def test_client_certificates_and_the_inherited_ca_are_used(tmp_path: Path) -> None:
    site = Site(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=site.ca)
    context.load_cert_chain(site.broker)
    context.verify_mode = ssl.CERT_REQUIRED
    listener = RestServer("127.0.0.1", 0, [route("GET", "/subjects", lambda _: ["Bearer ok"])], tls=lambda: context)
    listener.start()

    def sent(given: dict[str, str]) -> str:
        return login_sent(
            SerializerSettings.parse(given, {"ssl.ca.location": site.ca}, {"MOLDAU_REGISTRY": listener.url})
        )

    try:
        assert sent({"schema.registry.ssl.keystore.location": site.client("alice")}) == "ok"
        with pytest.raises(RegistryUnreachable):
            sent({})
        with pytest.raises(ConfigError, match=r"cannot load .*missing\.pem"):
            sent({"schema.registry.ssl.certificate.location": str(tmp_path / "missing.pem")})
    finally:
        listener.close()
