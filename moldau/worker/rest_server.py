"""The HTTP server of the schema registry, Connect and stream programs: uvicorn and Starlette on a background thread.

Connections, concurrent requests, body size and client inactivity are bounded. Cross-origin requests and unknown host
names (DNS rebinding) are rejected, so a web page cannot reach the server through a browser.

Connections are accepted here and handed to uvicorn's protocol class. `uvicorn.Server` cannot limit connections or
reload a certificate, and it logs through process-wide loggers that a user's program may use itself.
"""

from __future__ import annotations

import asyncio
import ipaddress
import logging
import re
import socket
import ssl
import threading
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from email.utils import formatdate
from queue import SimpleQueue
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import h11
import msgspec
import uvicorn
from starlette import requests
from starlette.datastructures import Headers
from starlette.responses import Response, StreamingResponse
from starlette.types import Receive, Scope, Send
from uvicorn.protocols.http.h11_impl import H11Protocol
from uvicorn.server import ServerState

from moldau.worker.rest import JSON_DEPTH_MAX, REQUESTS_MAX, RestError, RestRequest, RestResponse, RestRoute, find_route

try:
    from uvloop import new_event_loop
except ImportError:
    from asyncio import SelectorEventLoop as new_event_loop  # type: ignore[assignment]  # noqa: N813

logger = logging.getLogger("moldau.worker")

BODY_MAX = 1 << 20
HEADERS_MAX = 1 << 16  # bytes
# Larger responses are written in chunks of this size. Each chunk that the client reads resets its inactivity timeout.
CHUNK_SIZE = 1 << 16
# The most open connections. Above half this number, keep-alive is off: each connection closes after its next response.
CONNECTIONS_MAX = 1000
INACTIVITY_S = 30
SHUTDOWN_S = 3.0  # how long a shutdown waits for requests in progress
BACKLOG = 2048
METHODS = ("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE")
_HEAD_END = re.compile(rb"\n(\r?\n)")

# Log only uvicorn's errors. It would warn about every malformed request, and about the HTTP/2 upgrade that Java's
# client always offers.
_uvicorn_logger = logging.Logger(logger.name, logging.ERROR)
_uvicorn_logger.parent = logger


def listen(host: str, port: int) -> socket.socket:
    """Return a listening socket, to which clients can connect even before the server runs.

    Raise OSError if the address cannot be bound.
    """
    listening = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
    try:
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # accepted connections inherit this option
        listening.bind((host, port))
        listening.listen(BACKLOG)
    except OSError:
        listening.close()
        raise
    return listening


class RestServer:
    """An HTTP server that serves `routes` in a background thread, from `start` until `close`.

    The constructor raises OSError if it cannot listen. `names` lists the host names to accept besides IP addresses and
    this machine's name. "*" accepts all, and is meant for routes that require credentials. `tls` is called for each new
    connection, so that it can return a renewed certificate. `requests_max` limits the concurrent requests.
    """

    def __init__(
        self,
        host: str,
        port: int,
        routes: Sequence[RestRoute],
        *,
        keep_alive: bool = False,
        names: Collection[str] = (),
        tls: Callable[[], ssl.SSLContext] | None = None,
        json_depth_max: int = JSON_DEPTH_MAX,
        requests_max: int = REQUESTS_MAX,
    ) -> None:
        self._socket = listen(host, port)
        bound, port = self._socket.getsockname()[:2]
        self.address = f"[{bound}]:{port}" if ":" in bound else f"{bound}:{port}"
        self.url = f"{'https' if tls else 'http'}://{self.address}"
        self._tls = tls
        self._keep_alive = keep_alive
        self._connections_max = CONNECTIONS_MAX if keep_alive else requests_max
        self._connections: set[asyncio.Task[None]] = set()  # including those in the TLS handshake
        names = {"", "localhost", host, socket.gethostname().lower(), *map(str.lower, names)}
        self._app = _RestApplication(tuple(routes), names, json_depth_max, requests_max, self._may_keep_alive)
        self._config = uvicorn.Config(
            self._app,
            ws="none",
            lifespan="off",
            log_config=None,
            access_log=False,
            proxy_headers=False,
            timeout_keep_alive=INACTIVITY_S,
        )
        self._state = ServerState()
        self._stop: Future[None] = Future()
        self._thread = threading.Thread(target=self._run_loop, name="http", daemon=True)

    def start(self) -> None:
        self._config.load()
        self._thread.start()

    def close(self) -> None:
        """Stop accepting requests, and wait briefly for those in progress."""
        if not self._stop.done():
            self._stop.set_result(None)
        if self._thread.is_alive():
            self._thread.join()
        self._socket.close()
        self._app.threads.close()

    def _may_keep_alive(self) -> bool:
        return self._keep_alive and len(self._connections) <= self._connections_max // 2

    def _run_loop(self) -> None:
        with asyncio.Runner(loop_factory=new_event_loop) as runner:
            runner.run(self._run())

    async def _run(self) -> None:
        """Accept connections until `close` is called, and then wait briefly for running requests."""
        loop = asyncio.get_running_loop()
        self._socket.setblocking(False)
        loop.add_reader(self._socket.fileno(), self._accept)
        await asyncio.wrap_future(self._stop)
        loop.remove_reader(self._socket.fileno())
        self._socket.close()
        for connection in list(self._state.connections):
            if not connection.transport.is_closing():
                connection.shutdown()
        if self._state.tasks:
            await asyncio.wait(self._state.tasks, timeout=SHUTDOWN_S)
        if self._connections:  # wait only briefly, because an idle TLS client never confirms the close
            await asyncio.wait(self._connections, timeout=0.1)

    def _accept(self) -> None:
        try:
            accepted, _ = self._socket.accept()
        except OSError:
            return
        if len(self._connections) >= self._connections_max:
            accepted.close()
            return
        task = asyncio.create_task(self._serve(accepted))
        self._connections.add(task)
        task.add_done_callback(self._connections.discard)

    async def _serve(self, accepted: socket.socket) -> None:
        tls: dict[str, Any] = {"ssl": self._tls(), "ssl_handshake_timeout": INACTIVITY_S} if self._tls else {}
        connection = _HttpConnection(self._config, self._state)
        try:
            await asyncio.get_running_loop().connect_accepted_socket(lambda: connection, accepted, **tls)
            await connection.closed.wait()
        except OSError:
            logger.debug("a connection failed before its first request", exc_info=True)
        finally:
            connection.abort()


class _StrictParser(h11.Connection):
    """An HTTP parser that also rejects oversized headers, and requests that a proxy might read differently."""

    def receive_data(self, data: bytes) -> None:
        """Feed data to the parser, adding an empty Host header to a request that has none.

        h11 would reject such requests, but health checks and scripts send them.
        """
        if self.their_state is h11.IDLE:
            earlier = self.trailing_data[0]
            end = _HEAD_END.search(earlier + data)
            if end and end.start(1) >= len(earlier) and b"\nhost:" not in end.string[: end.start()].lower():
                place = end.start(1) - len(earlier)
                data = data[:place] + b"Host: \r\n" + data[place:]
        super().receive_data(data)

    def next_event(self) -> Any:
        """Parse the next HTTP event. Reject oversized headers, and requests that a proxy might read differently."""
        event = super().next_event()
        if type(event) is h11.Request:
            headers = dict(event.headers)
            if (
                sum(len(name) + len(value) for name, value in event.headers) > HEADERS_MAX
                or (b"transfer-encoding" in headers and b"content-length" in headers)
                or b" " in headers.get(b"host", b"")
            ):
                raise h11.RemoteProtocolError("invalid headers")
        elif type(event) is h11.EndOfMessage and event.headers:
            raise h11.RemoteProtocolError("trailers are not supported")
        return event


class _HttpConnection(H11Protocol):
    """A uvicorn connection that disconnects inactive clients, and reports malformed requests in JSON."""

    def __init__(self, config: uvicorn.Config, state: ServerState) -> None:
        super().__init__(config, state, {})
        self.conn = _StrictParser(h11.SERVER, HEADERS_MAX)
        self.logger = _uvicorn_logger
        self.access_log = False
        self.closed = asyncio.Event()
        self._active_s = self.loop.time()
        self._timer = self.loop.call_later(INACTIVITY_S, self._check_activity)

    def abort(self) -> None:
        self._timer.cancel()
        if self.cycle is not None:
            self.cycle.disconnected = True
        if self.transport is not None and not self.closed.is_set():
            self.transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self.closed.set()

    def data_received(self, data: bytes) -> None:
        self._active_s = self.loop.time()
        if not self.transport.is_closing():
            super().data_received(data)

    def pause_writing(self) -> None:
        self._active_s = self.loop.time()
        super().pause_writing()

    def on_response_complete(self) -> None:
        self._active_s = self.loop.time()
        super().on_response_complete()

    def eof_received(self) -> Any:
        """Stay open for the response if the client half-closes after its request, as `nc` does."""
        if self.scheme == "https" or not self._is_responding() or self.cycle.more_body:
            return False
        self.cycle.keep_alive = False
        return True

    def send_400_response(self, msg: str) -> None:
        body = msgspec.json.encode({"error_code": 400, "message": msg})
        head = b"HTTP/1.1 400 Bad Request\r\ncontent-type: application/json\r\nconnection: close\r\ncontent-length: %d"
        if self.cycle is not None:
            self.cycle.disconnected = True  # the application must not respond too
        self.transport.write(head % len(body) + b"\r\n\r\n" + body)
        self.transport.close()

    def _is_responding(self) -> bool:
        return self.cycle is not None and not (self.cycle.response_complete or self.cycle.disconnected)

    def _check_activity(self) -> None:
        """Abort the connection if the client has been inactive too long, and otherwise schedule the next check."""
        is_our_turn = self._is_responding() and not self.flow.write_paused
        left_s = INACTIVITY_S if is_our_turn else self._active_s + INACTIVITY_S - self.loop.time()
        if left_s > 0:
            self._timer = self.loop.call_later(left_s, self._check_activity)
        else:
            self.abort()


@dataclass(eq=False, repr=False)
class _RestApplication:
    """The ASGI application. A request holds one of the slots from reading its body to writing its response."""

    _routes: Sequence[RestRoute]
    _names: Collection[str]
    _json_depth_max: int
    _requests_max: int
    _may_keep_alive: Callable[[], bool]

    def __post_init__(self) -> None:
        self._slots = asyncio.Semaphore(self._requests_max)
        self.threads = _HandlerThreads()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            async with self._slots:
                response = await self._respond(requests.Request(scope, receive))
                await response(scope, receive, send)
        except requests.ClientDisconnect:
            pass
        except asyncio.CancelledError:
            # The server is stopping. Yield once so that the connection is aborted first, or uvicorn logs an error.
            await asyncio.sleep(0)

    async def _respond(self, incoming: requests.Request) -> Response:
        """Validate a request, run its handler in a thread, and return the response or a JSON error."""
        method = incoming.method
        query = incoming.scope["query_string"].decode()
        headers = _merged_headers(incoming)
        path = incoming.scope["raw_path"].decode()
        target = ("/" + path.lstrip("/") if path.startswith("//") else path) + (f"?{query}" if query else "")
        has_unread_body = headers.get("Content-Length", "0") != "0" or "Transfer-Encoding" in headers
        try:
            if method not in METHODS:
                raise RestError(501, f"the method {method} is not supported")
            self._check_origin(headers)
            handler, parameters = find_route(self._routes, method, urlsplit(target).path)
            body = await _read_body(incoming) if has_unread_body else b""
            has_unread_body = False
            pairs = parse_qsl(query, keep_blank_values=True)
            request = RestRequest(
                path=parameters,
                query=dict(pairs),
                body=body,
                query_pairs=pairs,
                headers=headers,
                method=method,
                target=target,
                json_depth_max=self._json_depth_max,
            )
            reply = await self.threads.run(lambda: _encoded(handler(request)))
        except RestError as error:
            reply = _error_reply(error.status, str(error))
        except requests.ClientDisconnect:
            raise
        except Exception:
            logger.exception("%s %s failed", method, target)
            reply = _error_reply(500, "internal error: see the worker's log")
        return _response(reply, close=has_unread_body or not self._may_keep_alive())

    def _check_origin(self, headers: Headers) -> None:
        """Raise RestError for an unknown host name or a cross-origin request."""
        host = headers.get("Host", "")
        name = urlsplit(f"//{host}").hostname or ""
        if not (name in self._names or "*" in self._names or _is_address(name)):
            raise RestError(403, f"unknown host {name}: use the worker's IP address, or start it with --name {name}")
        origin = headers.get("Origin")
        if origin is not None and urlsplit(origin).netloc != host:
            raise RestError(403, "a web page of another origin may not use this worker")


class _HandlerThreads:
    """Runs blocking handlers on daemon threads. With Starlette's pool, a stuck handler would block process exit."""

    def __init__(self) -> None:
        self._calls: SimpleQueue[tuple[Callable[[], RestResponse], Future[RestResponse]] | None] = SimpleQueue()
        self._started = self._busy = 0

    async def run(self, call: Callable[[], RestResponse]) -> RestResponse:
        if self._busy == self._started:
            threading.Thread(target=self._work, name="http-handler", daemon=True).start()
            self._started += 1
        result: Future[RestResponse] = Future()
        result.set_running_or_notify_cancel()
        self._calls.put((call, result))
        self._busy += 1
        try:
            return await asyncio.wrap_future(result)
        finally:
            self._busy -= 1

    def close(self) -> None:
        for _ in range(self._started):
            self._calls.put(None)

    def _work(self) -> None:
        for call, result in iter(self._calls.get, None):
            try:
                result.set_result(call())
            except Exception as error:  # noqa: BLE001
                result.set_exception(error)
            except BaseException as error:  # noqa: BLE001  # a connector's sys.exit() must not end the event loop
                result.set_exception(RuntimeError(repr(error)))


def _merged_headers(incoming: requests.Request) -> Headers:
    """Return the request's headers, with the values of repeated headers joined by commas."""
    merged: dict[bytes, bytes] = {}
    for name, value in incoming.scope["headers"]:
        merged[name] = merged[name] + b", " + value if name in merged else value
    return Headers(raw=list(merged.items()))


async def _read_body(incoming: requests.Request) -> bytes:
    too_large = RestError(413, f"a body may have at most {BODY_MAX} bytes")
    if int(incoming.headers.get("Content-Length", "0")) > BODY_MAX:
        raise too_large
    body = bytearray()
    try:
        async with asyncio.timeout(INACTIVITY_S) as timeout:
            async for chunk in incoming.stream():
                body += chunk
                if len(body) > BODY_MAX:
                    raise too_large
                timeout.reschedule(asyncio.get_running_loop().time() + INACTIVITY_S)
    except TimeoutError:
        raise RestError(408, f"the rest of the request's body did not arrive within {INACTIVITY_S} s") from None
    return bytes(body)


def _encoded(result: Any) -> RestResponse:
    reply = result if isinstance(result, RestResponse) else RestResponse(result)
    if isinstance(reply.body, bytes):
        return reply
    return reply._replace(body=b"" if reply.body is None else msgspec.json.encode(reply.body))


def _error_reply(status: int, message: str) -> RestResponse:
    return _encoded(RestResponse({"error_code": status, "message": message}, status))


def _response(reply: RestResponse, *, close: bool) -> Response:
    headers = {"Server": "moldau", "Date": formatdate(usegmt=True), "Content-Type": reply.content_type}
    headers |= {**reply.headers, "X-Content-Type-Options": "nosniff"}
    if close:
        headers["Connection"] = "close"
    if len(reply.body) <= CHUNK_SIZE:
        return Response(reply.body, reply.status, headers)

    async def chunks() -> AsyncIterator[bytes]:
        for start in range(0, len(reply.body), CHUNK_SIZE):
            yield reply.body[start : start + CHUNK_SIZE]

    return StreamingResponse(chunks(), reply.status, {**headers, "Content-Length": str(len(reply.body))})


def _is_address(name: str) -> bool:
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True
