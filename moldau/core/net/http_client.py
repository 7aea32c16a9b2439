"""A small blocking HTTP client for the schema registry, Connect, token endpoints and other stream processes.

It follows no redirects and uses no proxies, so credentials go only to the configured address.
"""

from __future__ import annotations

import base64
import ssl
import threading
from collections.abc import Mapping
from email.message import Message
from http.client import HTTPConnection, HTTPException, HTTPSConnection, IncompleteRead
from typing import NamedTuple

from moldau.core.base.errors import MoldauError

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


def basic_authorization(user: str, password: str) -> str:
    return f"Basic {base64.b64encode(f'{user}:{password}'.encode()).decode()}"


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
        self._host = host
        self._port = port
        self._tls = tls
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
            connection = reused or self._connect()
            response = None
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
