"""Settings of SASL listeners: the most particular one counts, and what cannot be stops the start."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ConfigError
from moldau.core.config.node_config import parse_node_config
from moldau.core.config.sasl_config import is_secret, listener_options, sasl_settings

JAAS = 'org.apache.kafka.common.security.plain.PlainLoginModule required user_alice="hidden";'
GIVEN = {
    "sasl.enabled.mechanisms": "SCRAM-SHA-256",
    "connections.max.reauth.ms": "1",
    "listener.name.inside.sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-512",
    "listener.name.inside.connections.max.reauth.ms": "2",
    "listener.name.inside.scram-sha-512.connections.max.reauth.ms": "3",
    "listener.name.inside.plain.sasl.jaas.config": JAAS,
}


def test_listener_specific_sasl_settings_override_general_ones() -> None:
    inside = sasl_settings(GIVEN, "INSIDE")
    assert inside.mechanisms == ("PLAIN", "SCRAM-SHA-512")
    assert inside.reauth_max_ms == {"PLAIN": 2, "SCRAM-SHA-512": 3}
    assert inside.plain_users == {"alice": "hidden"}
    assert "hidden" not in repr(inside)
    outside = sasl_settings(GIVEN, "OUTSIDE")
    assert (outside.mechanisms, outside.reauth_max_ms) == (("SCRAM-SHA-256",), {"SCRAM-SHA-256": 1})
    assert set(listener_options(GIVEN)) == {key for key in GIVEN if key.startswith("listener.name.")}


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"listener.name.inside.sasl.enabled.mechanisms": "GSSAPI"}, "this release supports PLAIN"),
        ({"listener.name.inside.sasl.enabled.mechanisms": ""}, "this release supports PLAIN"),
        ({"listener.name.inside.plain.sasl.jaas.config": "x hidden"}, "configuration must have one login module"),
        (
            {
                "listener.name.inside.sasl.enabled.mechanisms": "PLAIN",
                "listener.name.inside.plain.sasl.jaas.config": None,
            },
            "is not set",
        ),
        ({"connections.max.reauth.ms": "x", "listener.name.inside.connections.max.reauth.ms": None}, "Not a number"),
    ],
)
def test_invalid_sasl_settings_are_rejected_without_showing_secrets(change: dict[str, str | None], words: str) -> None:
    given = {key: text for key, text in {**GIVEN, **change}.items() if text is not None}
    with pytest.raises(ConfigError, match=words) as caught:
        sasl_settings(given, "INSIDE")
    assert "hidden" not in str(caught.value)


def test_only_sasl_listeners_are_validated() -> None:
    texts = {
        "log.dirs": "/x",
        "listeners": "A://:1,INSIDE://:2",
        "listener.security.protocol.map": "INSIDE:SASL_PLAINTEXT,A:PLAINTEXT",
    }
    assert list(parse_node_config({**GIVEN, **texts}).sasl) == ["INSIDE"]
    with pytest.raises(ConfigError, match="GSSAPI"):
        parse_node_config(texts)


def test_jaas_configs_passwords_and_keys_are_secret() -> None:
    assert is_secret("listener.name.inside.plain.sasl.jaas.config")
    assert is_secret("ssl.key.password")
    assert is_secret("ssl.keystore.key")
    assert not is_secret("sasl.enabled.mechanisms")
