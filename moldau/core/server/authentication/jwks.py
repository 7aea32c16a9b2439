"""Fetches the keys that sign OAuth tokens (JWKS) from a file or over HTTPS.

The fetch blocks, and is limited in time and size. It uses no redirects, proxies or cookies, because only the configured
address is trusted. `HttpClient` is not used, because it has no deadline for the whole response.
"""

from __future__ import annotations

import socket
import threading
from pathlib import Path
from urllib.parse import unquote, urlsplit

from moldau.core.base.errors import ConfigError

BYTES_MAX = 1 << 20
OK = 200
INCOMPLETE = "the response was incomplete or timed out"


class JwksFetchError(Exception):
    """The keys could not be fetched. The message never quotes the server's response."""


def fetch_jwks(url: str, timeout_ms: int, ca_path: str = "") -> bytes:
    """Return the key set at an https:// or file:// URL, or raise JwksFetchError.

    `ca_path` is a PEM file of trusted CAs. If it is empty, the system's CAs are trusted.
    """
    parts = urlsplit(url)
    try:
        if parts.scheme == "file":
            with Path(unquote(parts.path)).open("rb") as file:
                return _bounded(file.read(BYTES_MAX + 1))
        return _get(url, timeout_ms / 1000, ca_path)
    except ConfigError as error:
        raise JwksFetchError(str(error)) from None
    except OSError as error:  # includes TLS errors
        raise JwksFetchError(f"{error.strerror or type(error).__name__}") from None


def _get(url: str, timeout_s: float, ca_path: str) -> bytes:
    """Return the body of an HTTPS GET. The whole response must arrive within `timeout_s`."""
    from http.client import HTTPException, HTTPSConnection

    from moldau.security.tls.trust import https_context

    parts = urlsplit(url)
    context = https_context({"ssl.truststore.location": ca_path})
    connection = HTTPSConnection(parts.hostname or "", parts.port, timeout=timeout_s, context=context)
    try:
        connection.connect()
    except OSError:
        connection.close()
        raise
    # A socket timeout applies to each read, so a server that trickles bytes could block forever.
    expired = threading.Event()
    guard = threading.Timer(timeout_s, _interrupt, [connection.sock, expired])
    guard.daemon = True
    guard.start()
    try:
        target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
        connection.request("GET", target, headers={"Accept": "application/json", "User-Agent": "moldau"})
        with connection.getresponse() as answer:  # close the response too, or it would keep the socket open
            if answer.status != OK:
                raise JwksFetchError(f"the server responded with status {answer.status}")
            data = _bounded(answer.read(BYTES_MAX + 1))
            if answer.length or expired.is_set():  # without Content-Length, an interrupted response looks complete
                raise JwksFetchError(INCOMPLETE)
            return data
    except (HTTPException, OSError) as error:
        # An interrupted read fails in different ways: "Broken pipe" with a recent OpenSSL, for example.
        if expired.is_set() or isinstance(error, TimeoutError):
            raise JwksFetchError(INCOMPLETE) from None
        if isinstance(error, OSError):
            raise
        raise JwksFetchError(f"invalid or incomplete HTTP response: {type(error).__name__}") from None
    finally:
        guard.cancel()
        connection.close()


def _interrupt(connection: socket.socket, expired: threading.Event) -> None:
    """Shut down a connection that another thread is reading, so that the read returns."""
    expired.set()
    try:
        # Call the base class, because SSLSocket.shutdown would discard the TLS state that the reader still uses.
        socket.socket.shutdown(connection, socket.SHUT_RDWR)
    except OSError:
        pass  # already closed


def _bounded(data: bytes) -> bytes:
    if len(data) > BYTES_MAX:
        raise JwksFetchError(f"the key set is larger than {BYTES_MAX} bytes")
    return data
