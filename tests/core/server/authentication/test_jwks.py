"""Fetching keys: over TLS from whom we trust, or from a file; bounded."""

from __future__ import annotations

import ssl
from pathlib import Path

import pytest

from moldau.core.server.authentication import jwks
from moldau.core.server.authentication.jwks import JwksFetchError, fetch_jwks
from tests.support.security.certificates import bare_authority
from tests.support.security.jwks_server import KeyServer
from tests.support.security.tls import strict_context


def test_a_key_set_is_read_from_a_file_url(tmp_path: Path) -> None:
    (tmp_path / "my keys").write_bytes(b"{}")
    assert fetch_jwks(f"file://{tmp_path}/my%20keys", 1000) == b"{}"
    with pytest.raises(JwksFetchError, match="No such file"):
        fetch_jwks(f"file://{tmp_path}/other", 1000)


def test_a_key_set_over_tls_needs_a_trusted_server_and_a_bounded_size(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with KeyServer(tmp_path, b'{"keys": []}') as server:
        assert fetch_jwks(server.url, 60_000, server.ca_path) == b'{"keys": []}'
        with pytest.raises(JwksFetchError, match=r"(?i)cert"):
            fetch_jwks(server.url, 60_000)  # the system does not know its authority
        with pytest.raises(JwksFetchError, match="responded with status 302"):
            fetch_jwks(server.url + "/moved", 60_000, server.ca_path)
        monkeypatch.setattr(jwks, "BYTES_MAX", 5)
        with pytest.raises(JwksFetchError, match="larger than 5 bytes"):
            fetch_jwks(server.url, 60_000, server.ca_path)


def test_an_endless_response_times_out(tmp_path: Path) -> None:
    with KeyServer(tmp_path, b"") as server:

        def left_after(timeout_ms: int) -> str:
            with pytest.raises(JwksFetchError) as left:
                fetch_jwks(server.url + "/slow", timeout_ms, server.ca_path)
            return str(left.value)

        # Where the machine stalls, the shortest time may be over before the server has begun.
        assert any("or timed out" in left_after(timeout_ms) for timeout_ms in (500, 5_000, 20_000))


def test_a_ca_without_key_usage_is_trusted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Python 3.13 refuses it by default."""
    monkeypatch.setattr(ssl, "create_default_context", strict_context)
    with KeyServer(tmp_path, b"{}", bare_authority()) as server:
        assert fetch_jwks(server.url, 60_000, server.ca_path) == b"{}"
