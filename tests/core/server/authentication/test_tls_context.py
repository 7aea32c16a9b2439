"""Contexts are made of whole PEM texts; what is wrong with one is said without showing it."""

from __future__ import annotations

import re
import ssl
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization

from moldau.core.base.errors import ConfigError
from moldau.core.config.tls_config import tls_settings
from moldau.core.server.authentication.tls_context import (
    SUITES_OF_1_3,
    make_client_context,
    make_context,
    openssl_name,
    read,
)
from tests.support import requirements
from tests.support.security.certificates import OURS, authority, issued

SETTINGS = tls_settings({"ssl.keystore.type": "PEM", "ssl.keystore.location": "/k"}, "S", sasl=False)
BROKER = issued("broker", "localhost")
OWN = BROKER.key + BROKER.certificate


def locked(password: bytes) -> bytes:
    """The broker's key under a password, and its certificate."""
    key = serialization.load_pem_private_key(BROKER.key, None)
    form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    return key.private_bytes(*form, serialization.BestAvailableEncryption(password)) + BROKER.certificate


def test_tls_versions_follow_the_settings_and_renegotiation_is_off() -> None:
    context = make_context(SETTINGS, OWN, b"")
    assert (context.minimum_version, context.maximum_version) == (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3)
    assert context.options & ssl.OP_NO_RENEGOTIATION
    only = make_context(replace(SETTINGS, versions=("TLSv1.3",)), OWN, b"")
    assert only.minimum_version is ssl.TLSVersion.TLSv1_3


def test_required_client_auth_needs_a_usable_truststore() -> None:
    asked = replace(SETTINGS, client_auth="required")
    assert make_context(asked, OWN, authority(OURS).certificate).verify_mode is ssl.CERT_REQUIRED
    with pytest.raises(ConfigError, match=r"ssl\.truststore\.location is not set"):
        make_context(asked, OWN, b"")
    with pytest.raises(ConfigError, match="trusted certificates cannot be used"):
        make_context(asked, OWN, b"no certificate")


def test_an_encrypted_key_needs_its_password() -> None:
    assert make_context(replace(SETTINGS, key_password="word"), locked(b"word"), b"")
    for wrong in ("", "other"):
        with pytest.raises(ConfigError, match=r"ssl\.key\.password does not decrypt it"):
            make_context(replace(SETTINGS, key_password=wrong), locked(b"word"), b"")


def test_a_mounted_secret_is_read_as_one(tmp_path: Path) -> None:
    """As Kubernetes mounts it: links to files behind a link, which is what changes."""
    mounted = tmp_path / "mounted"
    mounted.mkdir()
    for number, made in enumerate([BROKER, issued("other", "x")]):
        behind = mounted / f"..{number}"
        behind.mkdir()
        (behind / "tls.key").write_bytes(made.key)
        (behind / "tls.crt").write_bytes(made.certificate)
    for name in ("tls.key", "tls.crt"):
        (mounted / name).symlink_to(f"..data/{name}")
    with pytest.raises(ConfigError, match="No such file"):
        read(str(mounted))
    for number, made in enumerate([BROKER, issued("other", "x")]):
        (tmp_path / "new").symlink_to(f"..{number}")
        (tmp_path / "new").rename(mounted / "..data")
        assert read(str(mounted)) == made.key + b"\n" + made.certificate
        assert make_context(SETTINGS, read(str(mounted)), b"")


def test_trusted_certificates_with_comments_in_any_language() -> None:
    """As `keytool -list -rfc` writes them, and the bundles of browsers' authorities."""
    trusted = "Date de création : 22 déc. 2026\n".encode() + authority(OURS).certificate
    assert make_context(replace(SETTINGS, client_auth="required"), OWN, trusted).get_ca_certs()


@pytest.mark.parametrize(
    ("own", "why"),
    [
        (b"", "there is no private key"),
        (BROKER.certificate, "there is no private key"),
        (BROKER.key, "there is no certificate"),
        (issued("other", "x").key + BROKER.certificate, "key values mismatch"),
    ],
)
def test_a_missing_or_mismatched_key_is_rejected(own: bytes, why: str) -> None:
    with pytest.raises(ConfigError, match=f"the key and certificate cannot be used: {why}"):
        make_context(SETTINGS, own, b"")


def test_a_key_is_read_from_a_path_or_from_the_text_itself(tmp_path: Path) -> None:
    path = tmp_path / "k.pem"
    path.write_bytes(OWN)
    assert read(str(path)) == read(OWN.decode()) == OWN
    with pytest.raises(ConfigError, match="No such file"):
        read(str(tmp_path / "none"))


@pytest.mark.parametrize("text", [OWN, locked(b"word")])
def test_pem_text_on_one_line_is_accepted(text: bytes) -> None:
    """As variables of a container hold it, and lines of a properties file that go on behind a backslash."""
    own = read(text.decode().replace("\n", " "))
    assert make_context(replace(SETTINGS, key_password="word"), own, b"")


def test_an_empty_location_reads_as_no_bytes() -> None:
    assert read("") == b""


@pytest.mark.external
def test_iana_cipher_names_map_to_openssl_names() -> None:
    """Every pair that OpenSSL itself names both ways, but for those that no broker would offer."""
    offered = "ALL:!aNULL:!aDSS:!ARIA:!CAMELLIA:!AESCCM8"
    command = [requirements.need("openssl"), "ciphers", "-stdname", offered]
    listed = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    pairs = [(line.split()[0], line.split()[2]) for line in listed.splitlines()]
    common = [pair for pair in pairs if not re.search("PSK|SRP", pair[0]) and pair[0] not in SUITES_OF_1_3]
    assert len(common) > 20
    assert [openssl_name(name) for name, _ in common] == [name for _, name in common]


def test_only_the_named_cipher_suites_are_offered() -> None:
    name = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"
    older = make_context(replace(SETTINGS, cipher_suites=(name,)), OWN, b"")
    assert older.maximum_version is ssl.TLSVersion.TLSv1_2
    assert "ECDHE-ECDSA-AES128-GCM-SHA256" in [each["name"] for each in older.get_ciphers()]
    assert "ECDHE-RSA-AES128-GCM-SHA256" not in [each["name"] for each in older.get_ciphers()]
    newer = make_context(replace(SETTINGS, cipher_suites=("TLS_AES_256_GCM_SHA384",)), OWN, b"")
    assert newer.minimum_version is ssl.TLSVersion.TLSv1_3
    with pytest.raises(ConfigError, match="not supported"):
        make_context(replace(SETTINGS, cipher_suites=("TLS_NO_SUCH",)), OWN, b"")
    with pytest.raises(ConfigError, match="no suite for the versions"):
        make_context(replace(SETTINGS, cipher_suites=(name,), versions=("TLSv1.3",)), OWN, b"")


def test_the_client_context_follows_the_trust_and_hostname_settings() -> None:
    context = make_client_context(replace(SETTINGS, own="", trusted=OWN.decode(), checks_names=False))
    assert not context.check_hostname
    assert context.verify_mode is ssl.CERT_REQUIRED
    assert make_client_context(replace(SETTINGS, own=OWN.decode(), trusted="")).check_hostname
    with pytest.raises(ConfigError, match="cannot be used"):
        make_client_context(replace(SETTINGS, own="-----BEGIN nonsense", trusted=""))
