"""The TLS certificate of an HTTP server, reloaded when its files change."""

from __future__ import annotations

import logging
import ssl
from contextlib import suppress
from pathlib import Path

from moldau.client.net.http_client import trusting
from moldau.core.base.errors import ConfigError

logger = logging.getLogger("moldau.worker")


def peer_context(certificate: str, ca_file: str | None) -> ssl.SSLContext:
    """Verifies other instances of a server: by `ca_file`, the system's CAs, or the server's own certificate and CA.

    Raises ConfigError.
    """
    context = trusting(ca_file)
    own = Path(certificate)
    for each in (own / "tls.crt", own / "ca.crt", own) if certificate else ():
        with suppress(OSError):  # it is either a file or a directory, and ca.crt is optional
            context.load_verify_locations(each)
    return context


class ReloadingCertificate:
    """A PEM file with key and certificate, or a directory with tls.key and tls.crt. Raises ConfigError."""

    def __init__(self, path: str, password: str = "") -> None:
        self._path = path
        self._password = password
        is_pair = Path(path).is_dir()
        self._chain = Path(path, "tls.crt") if is_pair else Path(path)
        self._key = Path(path, "tls.key") if is_pair else None
        self._seen = self._file_stamps()  # before reading, so that a concurrent change is noticed next time
        self._context = self._read()

    def context(self) -> ssl.SSLContext:
        """The context for the next connection. If the changed files are invalid, the previous one is kept."""
        stamps = self._file_stamps()
        if stamps != self._seen:
            self._seen = stamps
            try:
                self._context = self._read()
            except ConfigError as error:
                logger.error("%s; the previous certificate stays in use", error)
            else:
                logger.info("%s was renewed", self._path)
        return self._context

    def _read(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)  # TLS 1.2 and 1.3
        try:
            context.load_cert_chain(self._chain, self._key, password=lambda: self._password)
        except ssl.SSLError as error:
            why = (error.reason or "it holds no key with its certificate, or the key has another password").lower()
            raise ConfigError(f"certificate {self._path} cannot be used: {why.replace('_', ' ')}") from None
        except OSError as error:
            raise ConfigError(f"certificate {self._path}: {error.strerror}") from None
        return context

    def _file_stamps(self) -> list[tuple[int, int, int] | None]:
        stamps: list[tuple[int, int, int] | None] = []
        for each in filter(None, (self._chain, self._key)):
            try:
                found = each.stat()
            except OSError:
                stamps.append(None)
            else:
                stamps.append((found.st_mtime_ns, found.st_ino, found.st_size))
        return stamps
