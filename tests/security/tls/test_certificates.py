"""What an authority issues: for whom, how long, and that OpenSSL takes it."""

from __future__ import annotations

import ssl
from datetime import UTC, datetime
from pathlib import Path

import pytest

from moldau.security.tls import certificates, x509

NOW = datetime(2030, 1, 1, tzinfo=UTC)


def test_an_issued_certificate_has_its_names_and_expiry_and_loads_in_tls(tmp_path: Path) -> None:
    root = certificates.authority("our authority", NOW, 3650)
    made = certificates.issue(root, "broker", ["localhost", "bücher.example", "10.0.0.1"], NOW, 90)
    (read,) = x509.in_pem(made.certificate)
    assert read.subject == "CN=broker"
    assert certificates.name_of(made.certificate) == "broker"
    assert read.ends_at == NOW.timestamp() + 90 * 86400
    assert certificates.hosts_of(made.certificate) == ["localhost", "xn--bcher-kva.example", "10.0.0.1"]
    assert certificates.hosts_of(certificates.issue(root, "alice", [], NOW, 90).certificate) == []
    (tmp_path / "broker.pem").write_bytes(made.key + made.certificate)
    ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(tmp_path / "broker.pem")


def test_only_an_authority_of_ours_issues() -> None:
    with pytest.raises(ValueError, match="PEM"):
        certificates.issue(certificates.KeyAndCertificate(b"", b""), "x", [], NOW, 1)
