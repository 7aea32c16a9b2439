"""The TLS certificate of an HTTP server, reloaded when its files change."""

from __future__ import annotations

import logging
import ssl
from pathlib import Path

from moldau.core.base.errors import ConfigError

logger = logging.getLogger("moldau.worker")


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
