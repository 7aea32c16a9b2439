"""Serves HTTP/1.1 connections for the HTTP and OTLP listeners.

A request is authenticated, decompressed, decoded by a `BodyFormat` and queued. It gets status 200 only after its
records are committed.

If the queue is full, the status is 429. If the connector is paused or the commit takes too long, it is 503. A commit
that is in progress may still succeed after a 503, so resending can cause duplicates.
"""

from __future__ import annotations

import asyncio
import hmac
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any, NamedTuple

import h11

from moldau.connect.listeners.connection import Connection
from moldau.connect.listeners.event_values import EventValues, Items
from moldau.connect.listeners.limits import Malformed, TooLarge, gunzip, too_large
from moldau.connect.listeners.server import Server

_HEAD_BYTES = 32 << 10
_LINGER_S = 2.0
_RETRY_AFTER = (("retry-after", "1"),)
_GZIP = ("gzip", "x-gzip", "deflate")
_NOT_HTTP2 = (
    "this port expects HTTP/1.1, not gRPC or HTTP/2; set OTEL_EXPORTER_OTLP_PROTOCOL=http/protobuf, "
    "or send to a grpc:// address in the `listeners` of an OtlpSource"
)


class Request(NamedTuple):
    """The request details that a `BodyFormat` needs. `media_type` is lowercase and has no parameters."""

    path: str
    media_type: str
    sender: str
    charset: str = ""


class Rejected(Exception):
    """Raised to answer a request with an HTTP error status."""

    def __init__(self, status: int, why: str, headers: Sequence[tuple[str, str]] = ()) -> None:
        super().__init__(why)
        self.status = status
        self.headers = headers


@dataclass(frozen=True)
class BodyFormat(ABC):
    """Decodes a listener's request bodies, and builds its responses as (media type, body)."""

    values: EventValues
    own_fields: Callable[[str], dict[str, Any]]
    request_bytes: int
    records_bytes: int  # the size limit for all records of one request

    @abstractmethod
    def check_request(self, request: Request) -> None:
        """Raise Rejected if the request's path or media type is not supported. The body is not read yet."""

    @abstractmethod
    def items_of(self, request: Request, body: bytes) -> Items:
        """Decode a request body into record values. Raise Malformed if the body is invalid."""

    @abstractmethod
    def success(self, request: Request, items: Items, /) -> tuple[str, bytes]:
        """Return the media type and body of the response to an accepted request."""

    @abstractmethod
    def failure(self, request: Request, why: str, /) -> tuple[str, bytes]:
        """Return the media type and body of an error response that gives the reason `why`."""


@dataclass(frozen=True)
class HttpProtocol:
    """Serves a listener's HTTP connections. If `tokens` is empty, requests need no authentication."""

    format: BodyFormat
    tokens: Sequence[bytes]
    request_bytes: int
    ack_timeout_s: float

    async def serve(self, server: Server, connection: Connection) -> None:
        parser = h11.Connection(h11.SERVER, _HEAD_BYTES)
        while await self._exchange(server, connection, parser):
            parser.start_next_cycle()
            connection.completed()

    def authenticate(self, authorization: str) -> None:
        """Raise Rejected if the listener has tokens, and this value of the header Authorization has none of them."""
        scheme, _, token = authorization.partition(" ")
        matches = [hmac.compare_digest(token.strip().encode("latin-1", "replace"), valid) for valid in self.tokens]
        if self.tokens and (scheme.lower() != "bearer" or not any(matches)):
            why = "the request needs the header `Authorization: Bearer TOKEN` with a valid token"
            raise Rejected(401, why, [("www-authenticate", "Bearer")])

    async def _exchange(self, server: Server, connection: Connection, parser: h11.Connection) -> bool:
        """Read one request, store its records and respond. Return whether the connection can be used again."""
        request = Request("", "", connection.sender)
        status = 200
        headers: Sequence[tuple[str, str]] = ()
        head = None
        try:
            head = await _next_event(connection, parser)
            if not isinstance(head, h11.Request):
                return False
            if head.method == b"PRI":
                # Respond in HTTP/1.1. After a GOAWAY frame, gRPC senders would reconnect without a pause.
                raise Rejected(505, _NOT_HTTP2)
            fields = {name.decode(): value.decode("latin-1") for name, value in head.headers}
            media_type = fields.get("content-type", "").partition(";")[0].strip().lower()
            charset = fields.get("content-type", "").lower().partition("charset=")[2].partition(";")[0].strip(' "')
            request = Request(head.target.decode("latin-1").partition("?")[0], media_type, connection.sender, charset)
            self._check(server, head.method, request, fields)
            is_gzip = fields.get("content-encoding", "").lower() in _GZIP
            items = await self.store(server, connection, request, await self._body(connection, parser), is_gzip)
            media_type, body = self.format.success(request, items)
        except (Rejected, Malformed, h11.RemoteProtocolError) as error:
            status, headers = status_of(error), getattr(error, "headers", ())
            why = "it is not a valid HTTP/1.1 request" if isinstance(error, h11.RemoteProtocolError) else str(error)
            event = "deferred_requests" if status in (429, 503) else "rejected_requests"
            server.report(event, f"a request of {connection.sender} gets status {status}: {why}", cause=status)
            media_type, body = self.format.failure(request, why)
            if isinstance(head, h11.Request) and head.method == b"HEAD":
                body = b""
        connection.hold(0)
        is_complete = parser.their_state in (h11.DONE, h11.MUST_CLOSE)
        headers = [*headers, ("content-type", media_type), ("content-length", str(len(body)))]
        if not is_complete or server.is_draining:
            headers.append(("connection", "close"))
        response = h11.Response(status_code=status, headers=headers, reason=HTTPStatus(status).phrase)
        await connection.write(parser.send(response) + (parser.send(h11.Data(body)) if body else b""))
        parser.send(h11.EndOfMessage())
        if not is_complete:
            await linger(connection)
        return parser.our_state is h11.DONE and parser.their_state is h11.DONE

    def _check(self, server: Server, method: bytes, request: Request, headers: dict[str, str]) -> None:
        """Check a request's token, method and headers, and that the queue has room, before the body is read.

        Raise Rejected or TooLarge if the request cannot be accepted.
        """
        if self.tokens:
            self.authenticate(headers.get("authorization", ""))
        elif "origin" in headers:  # Reject browsers. Otherwise any web page could write to a listener on localhost.
            raise Rejected(403, "a request from a browser needs a token")
        if method not in (b"POST", b"PUT"):
            why = "send records with POST; Python's HTTPHandler needs method='POST'"
            raise Rejected(405, why, [("allow", "POST, PUT")])
        self.format.check_request(request)
        if headers.get("content-encoding", "").lower() not in ("", "identity", *_GZIP):
            raise Rejected(415, "Content-Encoding must be gzip or deflate", [("accept-encoding", "gzip, deflate")])
        if "content-length" in headers and "transfer-encoding" in headers:
            raise Rejected(400, "the request has both Content-Length and Transfer-Encoding")
        if int(headers.get("content-length", 0)) > self.request_bytes:
            raise too_large(self.request_bytes)
        require_room(server)

    async def _body(self, connection: Connection, parser: h11.Connection) -> bytearray:
        """Read a request's whole body. Raise TooLarge if it exceeds `request.max.bytes`."""
        if parser.they_are_waiting_for_100_continue:
            await connection.write(parser.send(h11.InformationalResponse(status_code=100, headers=[])))
        body = bytearray()
        chunks = 0
        while isinstance(event := await _next_event(connection, parser), h11.Data):
            body += event.data
            if len(body) > self.request_bytes:
                raise too_large(self.request_bytes)
            connection.hold(len(body))
            # Yield to other connections regularly, because one read can contain thousands of tiny chunks.
            if (chunks := chunks + 1) % 256 == 0:
                await asyncio.sleep(0)
        return body

    async def store(
        self, server: Server, connection: Connection, request: Request, body: bytearray, is_gzip: bool
    ) -> Items:
        """Decode a request body, queue its records, and wait until they are committed.

        Raise Rejected if the queue cannot take the records, or if the commit takes too long.
        """

        def decode() -> Items:
            data = bytes(body)
            body.clear()
            return self.format.items_of(request, bytes(gunzip(data, self.request_bytes)) if is_gzip else data)

        async with server.decoding:
            require_room(server)
            if not (items := await server.decoded(decode)).accepted:
                return items
            entry, committed = server.put_awaited(items.accepted, request.sender)
        connection.hold(0)
        try:
            async with asyncio.timeout(self.ack_timeout_s):
                await committed.wait()
        except TimeoutError:
            if server.queue.withdraw(entry):
                why = f"the records were not committed within ack.timeout.ms={self.ack_timeout_s * 1000:.0f}"
                raise Rejected(503, f"{why}; send it again", _RETRY_AFTER) from None
        except asyncio.CancelledError:
            server.queue.withdraw(entry)  # The sender gets no response, so it will resend the records.
            raise
        return items


def require_room(server: Server) -> None:
    """Raise Rejected if the connector is paused or its queue is full."""
    if server.is_paused():
        raise Rejected(503, "the connector is paused; send the request again later", _RETRY_AFTER)
    if not server.queue.has_room:
        raise Rejected(429, "the queue is full; send the request again later", _RETRY_AFTER)


def status_of(error: Rejected | Malformed | h11.RemoteProtocolError) -> int:
    """Return the HTTP status for a failed request."""
    if isinstance(error, Malformed):
        return 413 if isinstance(error, TooLarge) else 400
    return error.status if isinstance(error, Rejected) else error.error_status_hint


async def _next_event(connection: Connection, parser: h11.Connection) -> object:
    """Return the HTTP parser's next event, reading from the connection as needed."""
    while (event := parser.next_event()) is h11.NEED_DATA:
        is_idle = parser.their_state is h11.IDLE and not parser.trailing_data[0]
        data = await connection.read(timed=not is_idle)
        if not data and not is_idle:
            # Send no response. A sender retries after a disconnect, but drops its records after a 400.
            raise ConnectionAbortedError("its request is incomplete")
        parser.receive_data(data)
    return event


async def linger(connection: Connection) -> None:
    """Read and discard the rest of a request for a short time before the connection is closed.

    Closing with unread data would reset the connection, and the sender would not see the response.
    """
    connection.end_writing()
    with suppress(TimeoutError):
        async with asyncio.timeout(_LINGER_S):
            while await connection.read():
                pass
