"""One client connection to another node: framing, version negotiation and deadlines.

Requests are pipelined and responses arrive in order. Each response has its own memory, so the records in it stay valid.
`NetworkClient` decides when to connect and how to log in.
"""

from __future__ import annotations

import asyncio
import logging
import os
import ssl
import struct
from collections import deque
from collections.abc import Callable, Mapping
from functools import cache
from typing import Any, NamedTuple, cast

from moldau.core.base.errors import CorruptData
from moldau.core.base.options import KIB, MIB
from moldau.core.net.node_client import RequestFailure, RequestOutcome
from moldau.core.protocol import fetch_fast_path
from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.api_spec import ApiSpec
from moldau.core.protocol.codec import decoder, encoder
from moldau.core.protocol.encoder_generator import CannotEncode
from moldau.core.protocol.framing import parse_response_header, request_frame
from moldau.core.protocol.messages.fetch import FetchRequest
from moldau.core.protocol.schema import schema_of

log = logging.getLogger("moldau.links")

SHARED_BYTES = 64 * KIB  # responses up to this size are read into one shared buffer
RESPONSE_MAX = 256 * MIB
_SIZE = struct.Struct(">i")


class _NegotiatedApi(NamedTuple):
    api: ApiSpec
    version: int
    encode: Callable[[Any], bytes]
    decode: Callable[[Any, int, int], tuple[Any, int]]
    flexible_request: bool
    flexible_response: bool


class _InFlightRequest(NamedTuple):
    """A request that awaits its response. `deadline` is in loop time."""

    correlation_id: int
    spoken: _NegotiatedApi
    then: Callable[[RequestOutcome], None]
    deadline: float


@cache
def _negotiated_api(key: int, version: int) -> _NegotiatedApi:
    """Return the request encoder, the response decoder and the header formats for one version of an API."""
    api = APIS[key]
    encode = fetch_fast_path.encoder(version) if api.request is FetchRequest else encoder(api.request, version)
    flexible = api.flexible_request(version), api.flexible_response(version)
    return _NegotiatedApi(api, version, encode, decoder(api.response, version), *flexible)


class NodeConnection(asyncio.BufferedProtocol):
    """The asyncio protocol of one connection. It cannot be reopened."""

    __slots__ = (
        "__weakref__",
        "_buffer",
        "_client_id",
        "_correlation_id",
        "_descriptor",
        "_filled",
        "_frame",
        "_in_flight",
        "_loop",
        "_negotiated",
        "_on_closed",
        "_transport",
        "_view",
        "_watch",
        "_watch_deadline",
        "closed",
        "problem",
        "size_problem",
        "versions",
    )

    def __init__(self, loop: asyncio.AbstractEventLoop, client_id: str, on_closed: Callable[[], None]) -> None:
        self.closed = False
        self.problem = ""  # why the connection was closed, if that is known
        self.size_problem: Callable[[int], str] = lambda _size: ""  # can reject a large response before it is read
        self.versions: Mapping[int, tuple[int, int]] = {}  # the other node's version ranges, by API key
        self._negotiated: dict[type[Any], _NegotiatedApi] = {}  # by request type: the highest common version
        self._loop = loop
        self._client_id = client_id
        self._on_closed = on_closed
        self._transport: asyncio.Transport | None = None
        self._correlation_id = 0
        self._descriptor = -1  # the socket's descriptor, if writes may bypass the transport
        self._in_flight: deque[_InFlightRequest] = deque()
        self._buffer = bytearray(SHARED_BYTES)
        self._view = memoryview(self._buffer)
        self._filled = 0
        # A separate buffer for a response that does not fit into `_buffer`. While `_frame` is set, `_filled` counts the
        # bytes in `_frame`.
        self._frame: bytearray | None = None
        self._watch: asyncio.Handle | None = None
        # The deadline of `_watch`. It is stored separately, because uvloop's handle has no `when()` if the time has
        # already passed.
        self._watch_deadline = 0.0

    @property
    def idle(self) -> bool:
        return not self._in_flight

    @property
    def reserved_bytes(self) -> int:
        """The size of the large response that is being received, or 0."""
        return 0 if self._frame is None else len(self._frame)

    def send(self, request: Any, then: Callable[[RequestOutcome], None], deadline: float) -> None:
        """Send a request with the highest version that both sides support."""
        kind = type(request)
        negotiated = self._negotiated.get(kind)
        if negotiated is None:
            api = APIS[schema_of(kind).key]
            low, high = self.versions.get(api.key, (0, -1))
            version = min(high, api.max_version)
            if version < max(low, api.min_version):
                log.warning("%s is not supported by the other node", api.name)
                self._loop.call_soon(then, RequestFailure.UNSUPPORTED)
                return
            negotiated = self._negotiated[kind] = _negotiated_api(api.key, version)
        self._send(request, negotiated, then, deadline)

    def send_version(self, request: Any, version: int, then: Callable[[RequestOutcome], None], deadline: float) -> None:
        self._send(request, _negotiated_api(schema_of(type(request)).key, version), then, deadline)

    def _send(
        self, request: Any, spoken: _NegotiatedApi, then: Callable[[RequestOutcome], None], deadline: float
    ) -> None:
        """Encode and write a request, and register `then` to receive its response or failure."""
        transport = self._transport
        if transport is None or self.closed:
            self._loop.call_soon(then, RequestFailure.LOST)
            return
        api = spoken.api
        version = spoken.version
        try:
            body = spoken.encode(request)
        except CannotEncode as error:
            log.warning("%s cannot be sent in version %d, the other node's highest: %s", api.name, version, error)
            self._loop.call_soon(then, RequestFailure.UNSUPPORTED)
            return
        correlation_id = self._correlation_id = (self._correlation_id + 1) & 0x7FFF_FFFF
        flexible = spoken.flexible_request
        self._write(transport, request_frame(api.key, version, correlation_id, self._client_id, body, flexible))
        self._in_flight.append(_InFlightRequest(correlation_id, spoken, then, deadline))
        if self._watch is None or deadline < self._watch_deadline:
            self._watch_until(deadline)

    def _write(self, transport: asyncio.Transport, frame: bytes) -> None:
        """Write a frame straight to the socket if possible.

        The transport of uvloop would delay the write until the end of the loop turn.
        """
        if self._descriptor >= 0 and not transport.get_write_buffer_size():
            try:
                sent = os.write(self._descriptor, frame)
            except OSError:  # leave the frame to the transport, which handles a full or broken socket
                sent = 0
            if sent == len(frame):
                return
            frame = frame[sent:]
        transport.write(frame)

    def close(self, why: RequestFailure = RequestFailure.LOST) -> None:
        """Close the connection. Requests in flight fail with `why`."""
        if self.closed:
            return
        self.closed = True
        if self._watch is not None:
            self._watch.cancel()
        if self._transport is not None:
            self._transport.abort()
        awaited = self._in_flight
        self._in_flight = deque()
        for request in awaited:
            self._loop.call_soon(request.then, why)
        self._on_closed()

    # -- deadlines

    def _watch_until(self, deadline: float) -> None:
        """Set the timer that checks for late responses to `deadline`."""
        if self._watch is not None:
            self._watch.cancel()
        self._watch_deadline = deadline
        self._watch = self._loop.call_at(deadline, self._check_deadlines)

    def _check_deadlines(self) -> None:
        """Close the connection if a response is overdue, as Kafka does.

        A missing response may be the only sign that the network path has failed.
        """
        self._watch = None
        if not self._in_flight:
            return
        now = self._loop.time()
        late = [request for request in self._in_flight if request.deadline <= now]
        if not late:
            self._watch_until(min(request.deadline for request in self._in_flight))
            return
        for request in late:
            self._in_flight.remove(request)
            self._loop.call_soon(request.then, RequestFailure.TIMED_OUT)
        self.close()

    # -- transport callbacks

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's transport does not subclass asyncio.Transport
        socket = transport.get_extra_info("socket")
        if socket is not None and transport.get_extra_info("sslcontext") is None:
            self._descriptor = socket.fileno()

    def connection_lost(self, error: Exception | None) -> None:
        self._frame = None
        self._filled = 0
        if isinstance(error, ssl.SSLError):  # TLS 1.3 rejects a client's certificate only after the handshake
            self.problem = f"TLS failed: {error.reason or error}"
        self.close()

    def get_buffer(self, _sizehint: int) -> memoryview:
        if self._frame is not None:
            return memoryview(self._frame)[self._filled :]
        return self._view[self._filled :]

    def buffer_updated(self, nbytes: int) -> None:
        self._filled += nbytes
        if self._frame is None:
            self._split_frames()
        elif self._filled == len(self._frame):
            frame = self._frame
            self._frame = None
            self._filled = 0
            self._receive(frame)

    def _split_frames(self) -> None:
        """Dispatch the complete responses in the buffer.

        An incomplete response moves to the start of the buffer, or to a separate buffer if it is too large.
        """
        start, end = 0, self._filled
        while end - start >= _SIZE.size and not self.closed:
            (size,) = _SIZE.unpack_from(self._buffer, start)
            if not 0 < size <= RESPONSE_MAX or not self._in_flight:
                log.warning("closing a connection: the other node sent data that is not a response")
                self.close()
                return
            body = start + _SIZE.size
            if body + size <= end:
                start = body + size
                self._receive(bytes(self._view[body:start]))
            elif _SIZE.size + size > SHARED_BYTES:
                if problem := self.size_problem(size):
                    self.problem = problem
                    self.close()
                    return
                self._frame = bytearray(size)
                self._frame[: end - body] = self._view[body:end]
                self._filled = end - body
                return
            else:
                break
        if start:
            self._buffer[: end - start] = self._buffer[start:end]
        self._filled = end - start

    def _receive(self, frame: bytes | bytearray) -> None:
        """Decode a response and pass it to the callback of the oldest request in flight."""
        if not self._in_flight:  # the previous response's callback closed the connection
            return
        correlation_id, spoken, then, _ = self._in_flight.popleft()
        try:
            start = parse_response_header(frame, correlation_id, spoken.flexible_response)
            response, _ = spoken.decode(frame, start, len(frame))
        except CorruptData as error:
            log.warning("closing a connection: the response to %s cannot be read: %s", spoken.api.name, error)
            self.problem = f"its response to {spoken.api.name} cannot be read"
            self._loop.call_soon(then, RequestFailure.LOST)
            self.close()
            return
        try:
            then(response)
        except Exception:
            log.exception("the response to %s could not be handled", spoken.api.name)
