"""`moldau cert`: files with the right modes, which OpenSSL takes, and what is refused."""

from __future__ import annotations

import ssl
import sys
from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.core.base.extras import install_command
from moldau.security.tls import certificates, x509


def cert(directory: Path, *arguments: str) -> int:
    return run(["cert", *arguments, "--dir", str(directory)])


def test_a_ca_issues_and_renews_a_usable_certificate(tmp_path: Path) -> None:
    site = tmp_path / "site"
    assert cert(site, "ca") == Exit.OK
    assert cert(site, "issue", "broker", "--host", "localhost", "--host", "::1") == Exit.OK
    modes = {path.name: path.stat().st_mode & 0o777 for path in site.iterdir()}
    assert modes == {"ca.key": 0o600, "ca.pem": 0o644, "broker.pem": 0o600}
    before = (site / "broker.pem").read_bytes()
    assert cert(site, "rotate", "--days", "7") == Exit.OK
    after = (site / "broker.pem").read_bytes()
    assert before != after
    assert certificates.hosts_of(after) == ["localhost", "::1"]
    assert x509.in_pem(after)[0].subject == "CN=broker"
    ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(site / "broker.pem")


def test_invalid_names_hosts_and_lifetimes_are_rejected(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert cert(tmp_path, "issue", "x") == Exit.NOT_FOUND
    assert "moldau cert ca" in capsys.readouterr().err
    assert cert(tmp_path, "ca") == Exit.OK
    assert cert(tmp_path, "ca") == Exit.USAGE
    for name in ("ca", "../x", ".x"):
        assert cert(tmp_path, "issue", name) == Exit.USAGE
    assert cert(tmp_path, "issue", "x") == Exit.OK
    assert cert(tmp_path, "issue", "x") == Exit.USAGE
    assert "moldau cert rotate x" in capsys.readouterr().err
    for host in ("", "\udcff", "x" * 64):
        assert cert(tmp_path, "issue", "y", "--host", host) == Exit.USAGE
        assert "is neither a name nor an address" in capsys.readouterr().err
    assert cert(tmp_path, "issue", "y", "--days", "99999999999") == Exit.USAGE


def test_without_the_package_it_says_how_to_get_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.delattr("moldau.security.tls.certificates")
    monkeypatch.setitem(sys.modules, "moldau.security.tls.certificates", None)
    assert cert(tmp_path, "ca") == Exit.ERROR
    assert install_command("security") in capsys.readouterr().err
