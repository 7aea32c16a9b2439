"""Keys and certificates as people lay them down, replaced while a listener uses them."""

from __future__ import annotations

from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization

from moldau.core.base.errors import ConfigError
from moldau.worker.certificate import ReloadingCertificate
from tests.support.security.certificates import issued


def test_a_changed_certificate_is_reloaded_only_when_it_is_complete(tmp_path: Path) -> None:
    file = tmp_path / "both.pem"
    first = issued("first", "localhost")
    second = issued("second", "localhost")
    file.write_bytes(first.key + first.certificate)
    certificate = ReloadingCertificate(str(file))
    before = certificate.context()
    assert certificate.context() is before
    file.write_bytes(b"half of it")
    assert certificate.context() is before
    file.unlink()
    assert certificate.context() is before
    file.write_bytes(second.key + second.certificate)
    assert certificate.context() is not before


def test_a_directory_needs_a_matching_key_and_certificate(tmp_path: Path) -> None:
    pair = issued("pair", "localhost")
    (tmp_path / "tls.key").write_bytes(pair.key)
    with pytest.raises(ConfigError, match="No such file"):
        ReloadingCertificate(str(tmp_path))
    (tmp_path / "tls.crt").write_bytes(pair.certificate)
    assert ReloadingCertificate(str(tmp_path)).context()
    (tmp_path / "tls.key").write_bytes(issued("other", "localhost").key)
    with pytest.raises(ConfigError, match="key values mismatch"):
        ReloadingCertificate(str(tmp_path))


def test_an_encrypted_key_needs_its_password(tmp_path: Path) -> None:
    pair = issued("pair", "localhost")
    key = serialization.load_pem_private_key(pair.key, None)
    form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    locked = key.private_bytes(*form, serialization.BestAvailableEncryption(b"secret"))
    (tmp_path / "both.pem").write_bytes(locked + pair.certificate)
    assert ReloadingCertificate(str(tmp_path / "both.pem"), "secret").context()
    for password in ("", "wrong"):
        with pytest.raises(ConfigError, match="password"):
            ReloadingCertificate(str(tmp_path / "both.pem"), password)
