"""Properties files as the login of a mirror."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from moldau.client.mirrors.source_login import login_settings
from moldau.core.base.errors import ConfigError

SASL = "security.protocol=SASL_SSL\nsasl.password=marked\n"


def read(directory: Path, text: str) -> dict[str, str]:
    (directory / "old.properties").write_text(text)
    return login_settings(directory / "old.properties")


def test_only_the_connection_settings_of_a_managed_service_are_taken(tmp_path: Path) -> None:
    others = "bootstrap.servers=SASL_SSL://old:9093\nsession.timeout.ms=45000\nbasic.auth.user.info=a:b"
    settings = read(tmp_path, f"{SASL}sasl.mechanisms=PLAIN\nsasl.username=key\n{others}")
    assert settings["bootstrap.servers"] == "old:9093"
    assert json.loads(settings["login"]).keys() == {
        "security.protocol",
        "sasl.mechanism",
        "sasl.username",
        "sasl.password",
    }


def test_a_file_without_security_removes_the_login(tmp_path: Path) -> None:
    assert read(tmp_path, "security.protocol=PLAINTEXT") == {"login": ""}


def test_values_are_trimmed_except_for_librdkafkas_password(tmp_path: Path) -> None:
    text = "security.protocol=SASL_SSL \nsasl.mechanism=PLAIN\t\nsasl.username=key \nsasl.password=word "
    assert set(json.loads(read(tmp_path, text)["login"]).values()) == {"SASL_SSL", "PLAIN", "key", "word "}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("client.id=marked", "no connection setting"),
        ("sasl.password='marked' ", "sasl.password is in quotes"),
        ('security.protocol="SSL"', "security.protocol is in quotes"),
        ("sasl.password=marked", "needs security.protocol"),
        (f"{SASL}sasl.mechanism=GSSAPI", "must be PLAIN, SCRAM"),
        (f"{SASL}sasl.mechanism=PLAIN", "needs sasl.username"),
        (f"{SASL}sasl.oauthbearer.token.endpoint.url=file:token", "reads no token file"),
        (f"{SASL}ssl.ca.location=missing.pem", "missing.pem: No such file"),
        (f"{SASL}ssl.keystore.type=PKCS12\nssl.keystore.location=a.p12", "openssl pkcs12"),
        ("security.protocol=SSL\nssl.ca.pem=marked", "a certificate, the key"),
    ],
)
def test_an_unusable_file_is_explained_without_its_secrets(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message) as raised:
        read(tmp_path, text)
    assert "marked" not in str(raised.value)
