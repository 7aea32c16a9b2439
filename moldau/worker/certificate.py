"""Loads the TLS certificate of an HTTP server, and reloads it when its files change."""

from __future__ import annotations

import ssl
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from moldau.client.net.http_client import current_cas
from moldau.client.net.tls_files import tls_files
from moldau.core.base.errors import ConfigError
from moldau.security.tls.reloading import Reloading, ReloadingContext
from moldau.security.tls.trust import https_context


def peer_context(certificate: str, cas: Mapping[str, str]) -> ssl.SSLContext:
    """Return a TLS client context for connecting to other instances of this server.

    It trusts the given CAs, the system's CAs, and the server's own certificate and CA. Raise ConfigError if the CAs
    cannot be loaded.
    """
    path = Path(certificate)
    own_files = (path / "tls.crt", path / "ca.crt", path) if certificate else ()

    def load() -> ssl.SSLContext:
        context = https_context(current_cas(cas))
        for file in own_files:
            with suppress(OSError):  # only some of these candidate files exist
                context.load_verify_locations(file)
        return context

    return ReloadingContext([*tls_files(cas), *map(str, own_files)], load)


class ReloadingCertificate:
    """A server's TLS certificate, which is reloaded when its files change.

    `path` is a PEM file with the key and the certificate, or a directory with tls.key and tls.crt. With the PEM file
    `client_ca`, clients need a certificate from one of its CAs. The constructor raises ConfigError for invalid files.
    """

    def __init__(self, path: str, password: str = "", client_ca: str | None = None) -> None:
        self._path = path
        self._password = password
        self._client_ca = client_ca
        is_pair = Path(path).is_dir()
        self._chain = Path(path, "tls.crt") if is_pair else Path(path)
        self._key = Path(path, "tls.key") if is_pair else None
        self._contexts = Reloading(map(str, filter(None, (self._chain, self._key, client_ca))), self._read)

    def context(self) -> ssl.SSLContext:
        """Return the context for the next connection. If changed files are invalid, keep the previous context."""
        return self._contexts.get()

    def _read(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)  # TLS 1.2 and 1.3
        try:
            context.load_cert_chain(self._chain, self._key, password=lambda: self._password)
        except ssl.SSLError as error:
            why = (error.reason or "the private key or the certificate is missing, or the password is wrong").lower()
            raise ConfigError(f"certificate {self._path} cannot be used: {why.replace('_', ' ')}") from None
        except OSError as error:
            raise ConfigError(f"certificate {self._path}: {error.strerror}") from None
        if self._client_ca is not None:
            try:
                context.load_verify_locations(self._client_ca)
            except OSError as error:
                raise ConfigError(f"ssl.truststore.location {self._client_ca}: {error.strerror}") from None
            context.verify_mode = ssl.CERT_REQUIRED
        return context
