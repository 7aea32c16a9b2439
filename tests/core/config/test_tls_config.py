"""Settings of listeners with TLS: Kafka's names and rules; Java's stores are refused with the way out of them."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ConfigError
from moldau.core.config.node_config import parse_node_config
from moldau.core.config.tls_config import tls_settings

GIVEN = {"ssl.keystore.type": "PEM", "ssl.keystore.location": "/k.pem"}
SECRET = "-----BEGIN PRIVATE KEY-----\nhidden\n-----END PRIVATE KEY-----"


def test_listener_specific_tls_settings_override_general_ones() -> None:
    given = {
        **GIVEN,
        "ssl.client.auth": "required",
        "listener.name.inside.ssl.keystore.location": "/inside.pem",
        "listener.name.inside.ssl.enabled.protocols": "TLSv1.2",
    }
    inside = tls_settings(given, "INSIDE", sasl=False)
    outside = tls_settings(given, "OUTSIDE", sasl=False)
    assert (inside.own, inside.versions, inside.client_auth) == ("/inside.pem", ("TLSv1.2",), "required")
    assert (outside.own, outside.versions) == ("/k.pem", ("TLSv1.2", "TLSv1.3"))


def test_a_sasl_listener_asks_for_certificates_only_by_its_own_setting() -> None:
    given = {**GIVEN, "ssl.client.auth": "required"}
    assert tls_settings(given, "S", sasl=True).client_auth == "none"
    assert tls_settings({**given, "listener.name.s.ssl.client.auth": "requested"}, "S", sasl=True).client_auth == (
        "requested"
    )


def test_keys_as_text_are_shown_nowhere() -> None:
    given = {"ssl.keystore.type": "PEM", "ssl.keystore.key": SECRET, "ssl.keystore.certificate.chain": "chain"}
    settings = tls_settings(given, "S", sasl=False)
    assert "hidden" in settings.own
    assert "hidden" not in repr(settings)


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"ssl.keystore.location": None}, "has no certificate"),
        ({"ssl.keystore.type": None}, r"/k\.pem looks like PEM: set ssl\.keystore\.type=PEM"),
        ({"ssl.keystore.type": None, "ssl.keystore.location": "/k"}, "keytool -importkeystore -srckeystore /k "),
        ({"ssl.keystore.type": "PKCS12"}, "openssl pkcs12 -in /k.pem"),
        ({"ssl.truststore.location": "/t.jks"}, "keytool -list -rfc -keystore /t.jks"),
        ({"ssl.keystore.password": "x"}, "use ssl.key.password"),
        ({"ssl.keystore.key": SECRET}, "must be set together"),
        (
            {"ssl.truststore.type": "PEM", "ssl.truststore.location": "/t", "ssl.truststore.certificates": "x"},
            "exclude",
        ),
        ({"ssl.protocol": "TLSv1.2", "ssl.enabled.protocols": "TLSv1.3"}, "no TLS version in common"),
    ],
)
def test_invalid_tls_settings_are_rejected_without_showing_secrets(change: dict[str, str | None], words: str) -> None:
    given = {key: text for key, text in {**GIVEN, **change}.items() if text is not None}
    with pytest.raises(ConfigError, match=words) as caught:
        tls_settings(given, "S", sasl=False)
    assert "hidden" not in str(caught.value)


def test_only_tls_listeners_get_a_tls_config() -> None:
    texts = {"log.dirs": "/x", "listeners": "PLAINTEXT://:1,SSL://:2,SASL_SSL://:3", **GIVEN}
    texts |= {"sasl.enabled.mechanisms": "SCRAM-SHA-256"}
    configs = parse_node_config(texts)
    assert {name: each.identifies for name, each in configs.tls.items()} == {"SSL": True, "SASL_SSL": False}
    assert list(configs.sasl) == ["SASL_SSL"]
