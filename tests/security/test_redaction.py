"""Secrets in texts."""

from __future__ import annotations

import pytest

from moldau.core.base.options import HIDDEN
from moldau.security.redaction import Redactor, secrets_in

PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule required"


@pytest.mark.parametrize(
    "text",
    [
        "ssl.key.password=hunter2",
        'sasl.password = "hunter2 hunter2"',
        '{"db.password": "hunter2", "x": 1}',
        '"{\\"password\\": \\"hunter2\\"}"',
        f'sasl.jaas.config={PLAIN} username="alice" password="hunter2" user_bob="hunter2";',
        f"plain.sasl.jaas.config: {PLAIN} user_bob=hunter2",
        "connecting to postgresql://shop:hunter2@db/shop",
        "Authorization: Basic hunter2==",
        "'authorization': 'Bearer hunter2'",
        "token eyJhbGciOiJIUzI1NiJ9.hunter2.hunter2",
        "-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----",
        "-----BEGIN EC PRIVATE KEY-----\nhunter2",
        "AWS_SECRET_ACCESS_KEY=hunter2",
        "moldau serve --admin-password hunter2",
        "api_key: 'hunter2'",
    ],
)
def test_text_that_looks_like_a_secret_is_hidden(text: str) -> None:
    shown = Redactor(())(text)
    assert "hunter2" not in shown
    assert HIDDEN in shown


def test_known_secrets_are_redacted_anywhere_in_a_text() -> None:
    settings = {
        "listener.name.x.plain.sasl.jaas.config": f'{PLAIN} username="admin" password="a;b\\"c" user_eve="letmein";',
        "sasl.jaas.config": 'a.OAuthBearerLoginModule required clientId="me" clientSecret="hush-hush";',
        "ssl.keystore.key": "-----BEGIN PRIVATE KEY-----\nMIIEvQ\n-----END PRIVATE KEY-----",
        "delegation.token.max.lifetime.ms": "604800000",
        "log.dirs": "/data",
        "password": "x",
    }
    redactor = Redactor(secrets_in(settings))
    assert redactor("me: hush-hush") == f"me: {HIDDEN}"
    assert redactor('admin said a;b"c and letmein MIIEvQ') == f"admin said {HIDDEN} and {HIDDEN} {HIDDEN}"
    assert redactor("x in /data for 604800000") == "x in /data for 604800000"


def test_text_without_secrets_is_unchanged() -> None:
    text = "topic orders-0: 5 records, http://localhost:8083/connectors, group token-readers is stable"
    assert Redactor(())(text) == text
