"""A small blocking HTTP client for the schema registry, Connect, token endpoints and other stream processes.

It follows no redirects and uses no proxies, so credentials go only to the configured address.
"""

from __future__ import annotations

import base64
import os
import ssl
import threading
from collections.abc import Mapping
from email.message import Message
from http.client import HTTPConnection, HTTPException, HTTPSConnection, IncompleteRead
from typing import NamedTuple, TypedDict
from urllib.parse import unquote, urlsplit

from moldau.client.net.tls_files import SYSTEM_CAS, tls_files, with_current_pem
from moldau.core.base.errors import ConfigError, MoldauError
from moldau.security.tls.reloading import ReloadingContext
from moldau.security.tls.trust import client_context

_TRUNCATED = "the connection closed before the end of the response"
_UNTRUSTED = range(18, 22)  # OpenSSL's codes for a certificate chain that ends at no trusted CA


class HttpFailure(MoldauError):
    """No complete response arrived. The message is only the reason; the caller adds which server it was."""

    def __init__(self, reason: str, *, was_sent: bool = True, is_untrusted: bool = False) -> None:
        super().__init__(reason)
        self.was_sent = was_sent  # False guarantees that the server has not executed the request
        self.is_untrusted = is_untrusted


class HttpResponse(NamedTuple):
    status: int
    body: bytes
    headers: Message


class TrustedCas(TypedDict):
    """The CAs to trust, as keyword arguments for `trusting` and the REST clients.

    `ca_file` is a PEM file or a directory, and `ca_pem` is PEM text.
    """

    ca_file: str | None
    ca_pem: str | None


class BaseUrl(NamedTuple):
    """The address of a REST API. `url` has no credentials; they are in `authorization`, a header value or empty."""

    url: str
    host: str
    port: int
    is_https: bool
    path: str
    authorization: str


def parse_base_url(url: str, what: str) -> BaseUrl:
    """Parse `[http[s]://][USER:PASSWORD@]HOST[:PORT][/PATH]`, or raise ConfigError.

    `what` names the URL in the error message.
    """
    try:
        parts = urlsplit(url if "//" in url else f"http://{url}")
        host, is_https = parts.hostname or "", parts.scheme == "https"
        port = parts.port or (443 if is_https else 80)
    except ValueError as error:
        raise ConfigError(f"{what} is not a URL: {error}") from None
    if parts.scheme not in ("http", "https") or not host or parts.query or parts.fragment:
        raise ConfigError(f"{what} is not http://HOST:PORT or https://HOST:PORT")
    name, path = f"[{host}]" if ":" in host else host, parts.path.rstrip("/")
    login = basic_authorization(unquote(parts.username), unquote(parts.password or "")) if parts.username else ""
    return BaseUrl(f"{parts.scheme}://{name}:{port}{path}", host, port, is_https, path, login)


def basic_authorization(user: str, password: str) -> str:
    return f"Basic {base64.b64encode(f'{user}:{password}'.encode()).decode()}"


def authorization_header(base: BaseUrl, user: str = "", password: str = "", token: str = "") -> dict[str, str]:
    """Return the Authorization header, using the first available of `token`, `user` and the URL's credentials.

    Raise ConfigError if the token has control characters.
    """
    if not token.isprintable():
        raise ConfigError(f"the token for {base.url} has control characters")
    value = f"Bearer {token}" if token else basic_authorization(user, password) if user else base.authorization
    return {"Authorization": value} if value else {}


def trusting(ca_file: str | None, ca_pem: str | None = None) -> ssl.SSLContext:
    """Return a TLS context that trusts these CAs and the system's, and reloads the files when they change.

    Do not modify the context. Raise ConfigError if the CAs cannot be loaded.
    """
    return ReloadingContext(trust_files(ca_file, ca_pem), lambda: load_trust(ca_file, ca_pem))


def load_trust(ca_file: str | None, ca_pem: str | None = None) -> ssl.SSLContext:
    """Return a TLS context that trusts these CAs and the system's, or raise ConfigError.

    The system's CAs are included because an HTTP service does not always use the cluster's CA.
    """
    context = client_context()
    add_trust(context, ca_file, ca_pem)
    return context


def add_trust(context: ssl.SSLContext, ca_file: str | None, ca_pem: str | None) -> None:
    """Add the CAs of a PEM file or directory, and of a PEM text, to a TLS context, or raise ConfigError."""
    if ca_file and ca_file != SYSTEM_CAS:
        try:
            context.load_verify_locations(*((None, ca_file) if os.path.isdir(ca_file) else (ca_file, None)))
        except OSError as error:
            reason = "not a PEM file" if isinstance(error, ssl.SSLError) else error.strerror
            raise ConfigError(f"ssl.ca.location: {ca_file}: {reason}") from None
    if ca_pem:
        text = with_current_pem({"ssl.ca.pem": ca_pem})["ssl.ca.pem"]
        try:  # drop non-ASCII characters: PEM comments may have them, but Python rejects them
            context.load_verify_locations(cadata=text.encode("ascii", "ignore").decode())
        except (OSError, ValueError):
            raise ConfigError("ssl.truststore.certificates (ssl.ca.pem) has no certificate in PEM form") from None


def trust_files(ca_file: str | None, ca_pem: str | None = None) -> list[str]:
    """Return the files that these CAs come from, so that they can be watched for changes."""
    return tls_files({"ssl.ca.location": ca_file or "", "ssl.ca.pem": ca_pem or ""})


def cluster_cas(settings: Mapping[str, str]) -> TrustedCas:
    """Return the CAs in a cluster's client settings, for clients of the cluster's HTTP services to trust."""
    return {"ca_file": settings.get("ssl.ca.location"), "ca_pem": settings.get("ssl.ca.pem")}


class HttpClient:
    """A thread-safe HTTP client for one server. It keeps up to `idle_max` idle connections until `close`."""

    def __init__(
        self,
        host: str,
        port: int | None,
        tls: ssl.SSLContext | None = None,
        *,
        timeout_s: float,
        response_max: int,
        idle_max: int = 0,
        connect_timeout_s: float | None = None,
    ) -> None:
        self._host, self._port, self._tls = host, port, tls
        self._timeout_s = timeout_s
        self._connect_timeout_s = connect_timeout_s or timeout_s
        self._response_max = response_max
        self._idle_max = idle_max
        self._idle: list[HTTPConnection] = []
        self._lock = threading.Lock()

    def request(self, method: str, target: str, body: bytes | None, headers: Mapping[str, str]) -> HttpResponse:
        """Send a request and return the response. Raise HttpFailure if no complete response arrives.

        If the server has closed an idle connection, the request is sent again on another connection. The server may
        then execute it twice. A repeated DELETE would have a different result, so DELETE always uses a new connection.
        """
        while True:
            with self._lock:
                reused = self._idle.pop() if self._idle and method != "DELETE" else None
            connection, response = reused or self._connect(), None
            try:
                connection.request(method, target, body, dict(headers))
                with connection.getresponse() as response:
                    content = response.read(self._response_max + 1)
            except (HTTPException, OSError, ValueError) as error:
                connection.close()
                if reused and response is None and isinstance(error, ConnectionError):
                    continue
                raise _failure(error, was_sent=True) from None
            if len(content) > self._response_max:
                connection.close()
                raise HttpFailure(f"the response is larger than {self._response_max} bytes")
            if response.length:
                connection.close()
                raise HttpFailure(_TRUNCATED)
            with self._lock:
                if not response.will_close and len(self._idle) < self._idle_max:
                    self._idle.append(connection)
                else:
                    connection.close()
            return HttpResponse(response.status, content, response.headers)

    def close(self) -> None:
        with self._lock:
            while self._idle:
                self._idle.pop().close()

    def _connect(self) -> HTTPConnection:
        try:
            connection = (
                HTTPSConnection(self._host, self._port, timeout=self._connect_timeout_s, context=self._tls)
                if self._tls
                else HTTPConnection(self._host, self._port, timeout=self._connect_timeout_s)
            )
            connection.connect()
            connection.sock.settimeout(self._timeout_s)
        except (HTTPException, OSError, ValueError) as error:
            raise _failure(error, was_sent=False) from None
        return connection


def _failure(error: Exception, *, was_sent: bool) -> HttpFailure:
    """Convert a socket, TLS or HTTP error to an HttpFailure whose message contains no credentials."""
    if isinstance(error, TimeoutError):
        reason = "timed out"
    elif isinstance(error, ssl.SSLError):
        reason = f"TLS failed: {getattr(error, 'verify_message', '') or error.reason or error}"
    elif isinstance(error, OSError):
        reason = error.strerror or str(error)
    elif isinstance(error, ValueError) or not was_sent:
        reason = "the address or a header is invalid"  # the error's own text could show credentials
    else:
        reason = _TRUNCATED if isinstance(error, IncompleteRead) else "the server does not speak HTTP"
    return HttpFailure(reason, was_sent=was_sent, is_untrusted=getattr(error, "verify_code", 0) in _UNTRUSTED)
