"""A minimal HTTP server for health probes and metric scrapes, on the broker's event loop.

It supports GET and HEAD with one request per connection, and reads no body. Connections, request size and total time
are limited. Unlike a general-purpose web server, it generates a long response in short time slices, so that Kafka
requests are not delayed. Generation pauses while the client is not reading.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple
from wsgiref.handlers import format_date_time

from moldau.core.base.pending import Pending
from moldau.core.server.metrics.families import BodyPiece

log = logging.getLogger("moldau.server")

HEAD_MAX = 8 * 1024
CONNECTIONS_MAX = 32
STREAMED_RESPONSES_MAX = 4
TIME_LIMIT_S = 30.0
# A response is generated for SLICE_S at a time, with pauses of at least PAUSE_S.
SLICE_S = 0.0004
PAUSE_S = 0.001
# `http.HTTPStatus` has these too, but the broker does not import the `http` package.
_REASONS = {
    200: "OK",
    400: "Bad Request",
    404: "Not Found",
    405: "Method Not Allowed",
    431: "Request Header Fields Too Large",
    503: "Service Unavailable",
}


PLAIN = "text/plain; charset=utf-8"


class MonitoringResponse(NamedTuple):
    """An HTTP response. `body` is text, or an iterator that generates the text in pieces.

    Generating one piece must take well under a millisecond.
    """

    status: int
    body: str | Iterator[BodyPiece]
    content_type: str = PLAIN


Route = Callable[[], MonitoringResponse]


class MonitoringHttpServer:
    """The HTTP listener and its connections. `routes` maps each path to its handler."""

    def __init__(self, loop: asyncio.AbstractEventLoop, routes: Mapping[str, Route]) -> None:
        self.loop = loop
        self.routes = routes
        self.long_pages = 0
        self.connections: set[MonitoringHttpConnection] = set()
        self._server: asyncio.Server | None = None

    async def listen(self, host: str, port: int) -> int:
        """Start listening and return the port. Raise OSError if the address cannot be bound."""
        self._server = await self.loop.create_server(lambda: MonitoringHttpConnection(self), host or None, port)
        bound_port: int = self._server.sockets[0].getsockname()[1]
        return bound_port

    def page(self, path: str) -> MonitoringResponse:
        """Return the response for a path, or 503 if too many responses are already being streamed."""
        route = self.routes.get(path)
        if route is None:
            return MonitoringResponse(404, f"not found; the paths are {', '.join(sorted(self.routes))}\n")
        page = route()
        if not isinstance(page.body, str) and self.long_pages >= STREAMED_RESPONSES_MAX:
            return MonitoringResponse(503, "too many requests in progress; try again\n")
        return page

    def close(self) -> None:
        """Stop listening and abort all connections."""
        if self._server is not None:
            self._server.close()
        for connection in list(self.connections):
            connection.abort()


class MonitoringHttpConnection(asyncio.Protocol):
    """One HTTP connection, which reads one request, responds and closes."""

    __slots__ = ("_chunked", "_head", "_next", "_pieces", "_ready", "_server", "_timeout", "_transport", "_waiting")

    def __init__(self, server: MonitoringHttpServer) -> None:
        self._server = server
        self._transport: asyncio.Transport
        self._head = b""
        self._ready = True  # the transport accepts more data
        self._pieces: Iterator[BodyPiece] | None = None
        self._waiting: Pending[Any] | None = None  # what the next piece waits for
        self._chunked = False
        self._next: asyncio.Handle | None = None
        self._timeout: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport  # type: ignore[assignment]
        if len(self._server.connections) >= CONNECTIONS_MAX:
            self._transport.abort()
            return
        self._server.connections.add(self)
        self._timeout = self._server.loop.call_later(TIME_LIMIT_S, self.abort)

    def data_received(self, data: bytes) -> None:
        if self._transport.is_closing() or self._pieces is not None:
            return
        self._head += data
        end = self._head.find(b"\r\n\r\n")
        if end >= 0:
            self._answer(self._head[:end])
        elif len(self._head) > HEAD_MAX:
            self._send(MonitoringResponse(431, "the request is too long\n"))

    def eof_received(self) -> bool:
        # Keep the connection open for the response, because a client may half-close it after sending its request.
        return self._pieces is not None or self._transport.is_closing()

    def connection_lost(self, _error: Exception | None) -> None:
        for handle in (self._timeout, self._next):
            if handle is not None:
                handle.cancel()
        self._end_pieces()
        self._server.connections.discard(self)

    def pause_writing(self) -> None:
        self._ready = False

    def resume_writing(self) -> None:
        self._ready = True
        if self._pieces is not None and self._next is None and self._waiting is None:
            self._continue()

    def abort(self) -> None:
        self._transport.abort()

    def _answer(self, head: bytes) -> None:
        """Parse the HTTP request line and send the response."""
        request = head.partition(b"\r\n")[0].split(b" ")
        if len(head) > HEAD_MAX or len(request) != 3 or request[2] not in (b"HTTP/1.0", b"HTTP/1.1"):
            self._send(MonitoringResponse(400, "not an HTTP/1.0 or HTTP/1.1 request\n"))
            return
        method, target, version = request
        if method not in (b"GET", b"HEAD"):
            self._send(MonitoringResponse(405, "only GET and HEAD are supported\n"))
            return
        try:
            page = self._server.page(target.partition(b"?")[0].decode("ascii", "replace"))
        except Exception:
            log.exception("an HTTP request failed")
            page = MonitoringResponse(503, "internal error; see the broker's log\n")
        self._send(page, chunked=version == b"HTTP/1.1", body=method == b"GET")

    def _send(self, page: MonitoringResponse, *, chunked: bool = False, body: bool = True) -> None:
        """Send a text response and close the connection, or start streaming a generated response."""
        head = (
            f"HTTP/1.1 {page.status} {_REASONS[page.status]}\r\nContent-Type: {page.content_type}\r\n"
            f"Date: {format_date_time(time.time())}\r\nCache-Control: no-store\r\nConnection: close\r\n"
        )
        if page.status == 405:
            head += "Allow: GET, HEAD\r\n"
        if isinstance(page.body, str):
            content = page.body.encode()
            head += f"Content-Length: {len(content)}\r\n\r\n"
            self._transport.write(head.encode() + (content if body else b""))
            self._transport.close()
            return
        head += "Transfer-Encoding: chunked\r\n\r\n" if chunked else "\r\n"
        self._transport.write(head.encode())
        if not body:
            self._transport.close()
            return
        self._chunked = chunked
        self._pieces = page.body
        self._server.long_pages += 1
        self._continue()

    def _continue(self) -> None:
        """Generate the response for one time slice, then yield to the loop."""
        self._next = None
        pieces = self._pieces
        if pieces is None or self._transport.is_closing():
            return
        texts: list[str] = []
        done = False
        until = time.perf_counter() + SLICE_S
        try:
            while time.perf_counter() < until:
                piece = next(pieces, None)
                if piece is None:
                    done = True
                    break
                if isinstance(piece, str):
                    texts.append(piece)
                elif not piece.done:
                    self._waiting = piece
                    break
        except Exception:
            log.exception("an HTTP response failed after it was partly sent")
            self.abort()  # a truncated response must not look complete
            return
        data = "".join(texts).encode()
        if data:
            self._transport.write(b"%x\r\n%b\r\n" % (len(data), data) if self._chunked else data)
        if done:
            if self._chunked:
                self._transport.write(b"0\r\n\r\n")
            self._end_pieces()
            self._transport.close()
        elif self._waiting is not None:
            self._waiting.then(self._waited)
        elif self._ready:
            self._next = self._server.loop.call_later(PAUSE_S, self._continue)

    def _waited(self, _value: Any) -> None:
        """Resume generating the response once the awaited result has arrived."""
        self._waiting = None
        if self._ready:
            self._next = self._server.loop.call_soon(self._continue)

    def _end_pieces(self) -> None:
        """Stop generating a streamed response, so that it no longer counts against the limit on such responses."""
        if self._waiting is not None:
            self._waiting.abandon()
            self._waiting = None
        if self._pieces is not None:
            self._pieces = None
            self._server.long_pages -= 1
