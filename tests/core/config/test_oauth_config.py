"""What a listener asks of tokens, and what cannot be."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ConfigError
from moldau.core.base.options import table
from moldau.core.config.oauth_config import (
    CALLBACK_HANDLER_KEY,
    JWKS_URL_KEY,
    SIGNED_HANDLERS,
    UNSIGNED_HANDLER,
    OAuthConfig,
)
from moldau.core.config.sasl_config import listener_options, sasl_settings

BASE = {"sasl.enabled.mechanisms": "OAUTHBEARER", JWKS_URL_KEY: "https://login.example.org/keys"}
MODULE = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required"
JAAS = "listener.name.inside.oauthbearer.sasl.jaas.config"


def test_a_required_tenant_claim_need_not_be_named() -> None:
    bearer = sasl_settings({**BASE, "moldau.oauthbearer.tenant.claim.required": "true"}, "INSIDE").bearer
    assert bearer is not None
    assert (bearer.wanted.tenant_claim, bearer.wanted.tenant_required) == ("", True)


def test_listener_specific_oauth_settings_override_general_ones() -> None:
    given = {
        **BASE,
        "sasl.oauthbearer.expected.audience": "a, b",
        "sasl.oauthbearer.expected.issuer": "i",
        "listener.name.inside.sasl.oauthbearer.expected.issuer": "j",
        "listener.name.inside.oauthbearer.sasl.oauthbearer.sub.claim.name": "name",
        "listener.name.inside.oauthbearer.sasl.oauthbearer.jwks.endpoint.url": "file:///keys",
        JAAS: f'{MODULE} ssl.truststore.location="/ca.pem" ssl.truststore.type="PEM";',
    }
    assert set(listener_options(given)) == {key for key in given if key.startswith("listener.name.")}
    inside, outside = (sasl_settings(given, name).bearer for name in ("INSIDE", "OUTSIDE"))
    assert inside is not None
    assert outside is not None
    assert inside.wanted[:4] == ("j", ("a", "b"), "name", 30_000)
    assert (inside.config.keys_url, inside.ca_path, inside.unsigned) == ("file:///keys", "/ca.pem", False)
    assert (outside.wanted.issuer, outside.config.keys_url, outside.ca_path) == ("i", BASE[JWKS_URL_KEY], "")


@pytest.mark.parametrize(
    ("changed", "words"),
    [
        ({JWKS_URL_KEY: ""}, "sasl.oauthbearer.jwks.endpoint.url is not set"),
        ({JWKS_URL_KEY: "", CALLBACK_HANDLER_KEY: SIGNED_HANDLERS[0]}, "is not set"),
        ({JWKS_URL_KEY: "http://login.example.org/keys"}, "must be https"),
        ({JWKS_URL_KEY: "ftp://login.example.org/keys"}, "must be https"),
        ({JWKS_URL_KEY: "https://me:hidden@login.example.org/keys"}, "must be https"),
        ({JWKS_URL_KEY: "file://elsewhere/keys"}, "must be https"),
        ({CALLBACK_HANDLER_KEY: "com.example.Mine"}, "must be one of"),
        ({JAAS: "PlainLoginModule required;"}, "uses PlainLoginModule"),
        ({JAAS: f'{MODULE} ssl.truststore.location="/ca.jks";'}, "must be a PEM file"),
    ],
)
def test_invalid_oauth_settings_are_rejected_without_showing_secrets(changed: dict[str, str], words: str) -> None:
    with pytest.raises(ConfigError, match=words) as caught:
        sasl_settings({**BASE, **changed}, "INSIDE")
    assert "hidden" not in str(caught.value)


def test_the_unsigned_handler_class_enables_unsigned_tokens() -> None:
    settings = sasl_settings({**BASE, JWKS_URL_KEY: "", CALLBACK_HANDLER_KEY: UNSIGNED_HANDLER}, "INSIDE")
    assert settings.bearer is not None
    assert settings.bearer.unsigned
    assert "Unsecured" in UNSIGNED_HANDLER
    assert CALLBACK_HANDLER_KEY in table(OAuthConfig)
