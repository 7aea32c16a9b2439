"""The HTTP listener of a worker: JSON routes for status, queries and control, on threads of its own.

Made for tools on the same machine, behind a proxy or under TLS. A request's body, its time and the number of requests
at once are bounded. Web pages of others cannot use it: a browser's request from another origin, or by a name that was
pointed here, is refused. With `keep_alive` a connection serves one request after the other.

Never here: what a route does.
"""

from __future__ import annotations

import ipaddress
import logging
import re
import socket
import ssl
import threading
from collections.abc import Callable, Collection, Mapping, Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple, cast
from urllib.parse import parse_qsl, unquote, urlsplit

import msgspec

logger = logging.getLogger("moldau.worker")

BODY_MAX = 1 << 20
JSON_DEPTH_MAX = 100
JSON_DEPTH_CEILING = 250  # of the setting: routes must copy and compare what they accept within the recursion limit
REQUESTS_MAX = 32
TIME_LIMIT_S = 30.0
CONNECTIONS_MAX = 1000  # that are kept alive; above half of it they close after their next answer

HEAD_MAX = 1 << 16  # bytes of all headers
CHUNK_HEAD_MAX = 256  # bytes of the line before a chunk
REQUEST_WORDS = 3  # method, path, version
SINGLE = ("content-length", "transfer-encoding", "host")  # two of them would mean two things to a proxy and to us

JSON = "application/json"
NO_CONTENT = 204

_NAME = re.compile(r"\{(\w+)\}")


class Refused(Exception):
    """A request that is answered with an error: `{"error_code", "message"}`, as Kafka Connect answers."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class Request(NamedTuple):
    """`path` holds the parts that the route names, `query` the parameters behind the question mark.

    `given`: all parameters in their order, for routes that take one several times. `headers` are found by their names
    in any case; `target` is path and query as they came.
    """

    path: Mapping[str, str]
    query: Mapping[str, str]
    body: bytes
    given: Sequence[tuple[str, str]] = ()
    headers: Mapping[str, str] = {}
    method: str = "GET"
    target: str = "/"
    json_depth_max: int = JSON_DEPTH_MAX

    def json(self) -> Any:
        """The body. Raises Refused where it is no JSON or nested too deeply."""
        too_deep = Refused(400, f"the request's body is nested deeper than {self.json_depth_max} levels")
        try:
            value = msgspec.json.decode(self.body)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise Refused(400, f"the request's body is no JSON: {error}") from None
        except RecursionError:
            raise too_deep from None
        if _is_too_deep(value, self.json_depth_max):
            raise too_deep
        return value


def _is_too_deep(value: Any, depth_max: int) -> bool:
    level = [value]
    for _ in range(depth_max):
        containers = (each.values() if isinstance(each, dict) else each for each in level if type(each) in (dict, list))
        level = [item for items in containers for item in items]
    return any(isinstance(each, dict | list) for each in level)


class Reply(NamedTuple):
    """`body`: a value that becomes JSON, or bytes as they are; None for an answer without a body."""

    body: Any = None
    status: int = 200
    content_type: str = JSON
    headers: Mapping[str, str] = {}


Handler = Callable[[Request], Any]


class Route(NamedTuple):
    method: str
    pattern: re.Pattern[str]
    handler: Handler


def route(method: str, path: str, handler: Handler) -> Route:
    """`path` names what it takes: `/connectors/{name}/status`. `handler` gives a Reply, or a value for one."""
    pattern = "".join(
        f"(?P<{piece}>[^/]+)" if index % 2 else re.escape(piece) for index, piece in enumerate(_NAME.split(path))
    )
    return Route(method, re.compile(f"{pattern}/?"), handler)


class HttpListener:
    """Serves `routes` from `start` to `close`. Raises OSError where the address cannot be had.

    `names`: host names by which clients may call it, beside addresses and this machine's; "*" allows all of them, for
    routes that ask for credentials. `tls`: what the listener proves itself with, asked anew for every connection.
    """

    def __init__(
        self,
        host: str,
        port: int,
        routes: Sequence[Route],
        *,
        keep_alive: bool = False,
        names: Collection[str] = (),
        tls: Callable[[], ssl.SSLContext] | None = None,
        json_depth_max: int = JSON_DEPTH_MAX,
    ) -> None:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self._server = _Server((host, port), tuple(routes), family, _KeptConnection if keep_alive else _Connection)
        self._server.names = frozenset(name.lower() for name in names)
        self._server.tls = tls
        self._server.json_depth_max = json_depth_max
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.2,), name="http", daemon=True)

    @property
    def address(self) -> str:
        host, port = self._server.server_address[:2]
        name = host.decode() if isinstance(host, bytes | bytearray) else str(host)
        return f"[{name}]:{port}" if ":" in name else f"{name}:{port}"

    def start(self) -> None:
        self._thread.start()

    def close(self) -> None:
        """Take no more requests."""
        if self._thread.is_alive():
            self._server.shutdown()
            self._thread.join()
        self._server.server_close()
        self._server.end_waiting()


class _Server(ThreadingHTTPServer):
    daemon_threads = True
    request_queue_size = 64

    def __init__(
        self,
        address: tuple[str, int],
        routes: tuple[Route, ...],
        family: socket.AddressFamily,
        connection: type[_Connection],
    ) -> None:
        self.address_family = family
        self.routes = routes
        self.listens_on = address[0]
        self.names: frozenset[str] = frozenset()
        self.tls: Callable[[], ssl.SSLContext] | None = None
        self.requests = threading.BoundedSemaphore(REQUESTS_MAX)  # of all connections that are kept alive
        self.json_depth_max = JSON_DEPTH_MAX
        self.ends = False
        self._connections_max = REQUESTS_MAX if connection is _Connection else CONNECTIONS_MAX
        self._open: set[socket.socket] = set()
        self._guard = threading.Lock()
        super().__init__(address, connection)

    @property
    def is_crowded(self) -> bool:
        return self.ends or len(self._open) > self._connections_max // 2

    def get_request(self) -> tuple[socket.socket, Any]:
        connection, address = super().get_request()
        if self.tls is not None:  # the client's part of it comes on its own thread
            context = self.tls()
            context.options |= ssl.OP_IGNORE_UNEXPECTED_EOF  # else the client hears an error when `end_waiting` ends it
            connection = context.wrap_socket(connection, server_side=True, do_handshake_on_connect=False)
        return connection, address

    def process_request(self, request: Any, client_address: Any) -> None:
        with self._guard:
            has_room = len(self._open) < self._connections_max
            if has_room:
                self._open.add(request)
        if not has_room:
            self.shutdown_request(request)
            return
        super().process_request(request, client_address)

    def process_request_thread(self, request: Any, client_address: Any) -> None:
        try:
            super().process_request_thread(request, client_address)
        finally:
            with self._guard:
                self._open.discard(request)

    def finish_request(self, request: Any, client_address: Any) -> None:
        if isinstance(request, ssl.SSLSocket):
            request.settimeout(TIME_LIMIT_S)
            request.do_handshake()
        super().finish_request(request, client_address)

    def shutdown_request(self, request: Any) -> None:
        if isinstance(request, ssl.SSLSocket):
            try:
                request.setblocking(False)
                request.unwrap()  # says goodbye, and does not wait for the client's
            except (OSError, ValueError):
                pass
        super().shutdown_request(request)

    def end_waiting(self) -> None:
        """Let the connections that wait for their next request end; answers under way still leave."""
        self.ends = True
        if self.RequestHandlerClass is _Connection:
            return
        with self._guard:
            for each in self._open:
                try:
                    socket.socket.shutdown(each, socket.SHUT_RD)  # one under TLS would send its answer in plain text
                except OSError:
                    pass  # the client was faster

    def handle_error(self, request: Any, client_address: Any) -> None:  # noqa: ARG002
        logger.debug("a connection ended early", exc_info=True)


class _Connection(BaseHTTPRequestHandler):
    server: _Server
    server_version = "moldau"
    sys_version = ""
    timeout = TIME_LIMIT_S
    wbufsize = 1 << 16  # head and body leave together
    _has_unread_body = False

    def log_message(self, format: str, *args: Any) -> None:
        logger.debug(format, *args)

    def do_GET(self) -> None:
        self._answer()

    do_POST = do_PUT = do_PATCH = do_DELETE = do_HEAD = do_GET  # noqa: N815

    def _answer(self) -> None:
        self._has_unread_body = self.headers.get("Content-Length", "0") != "0" or "Transfer-Encoding" in self.headers
        try:
            reply = self._reply()
            body = _encode(reply.body)
        except Refused as refusal:
            reply = Reply(status=refusal.status)
            body = _encode({"error_code": refusal.status, "message": str(refusal)})
        except Exception:
            logger.exception("%s %s failed", self.command, self.path)
            reply = Reply(status=500)
            body = _encode({"error_code": 500, "message": "internal error: the worker's log has it"})
        self.send_response(reply.status)
        for name, value in {"Content-Type": reply.content_type, **reply.headers}.items():
            self.send_header(name, value)
        if reply.status != NO_CONTENT:
            self.send_header("Content-Length", str(len(body)))
        self.send_header("X-Content-Type-Options", "nosniff")
        if self.protocol_version != "HTTP/1.0" and (self._has_unread_body or self.server.is_crowded):
            self.send_header("Connection", "close")  # which ends it here too
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def _reply(self) -> Reply:
        self._check_origin()
        parts = urlsplit(self.path)
        method = "GET" if self.command == "HEAD" else self.command
        allowed = []
        for each in self.server.routes:
            found = each.pattern.fullmatch(parts.path)
            if found is None:
                continue
            if each.method != method:
                allowed.append(each.method)
                continue
            names = {name: unquote(value) for name, value in found.groupdict().items()}
            given = parse_qsl(parts.query, keep_blank_values=True)
            headers = cast(Mapping[str, str], self.headers)
            request = Request(
                names, dict(given), self._body(), given, headers, self.command, self.path, self.server.json_depth_max
            )
            answer = each.handler(request)
            return answer if isinstance(answer, Reply) else Reply(answer)
        if allowed:
            raise Refused(405, f"{parts.path} takes {', '.join(sorted(set(allowed)))}, not {self.command}")
        raise Refused(404, f"there is nothing at {parts.path}")

    def _body(self) -> bytes:
        coding = self.headers.get("Transfer-Encoding", "")
        if coding:
            if coding.strip().lower() != "chunked" or "Content-Length" in self.headers:
                raise Refused(400, "a body is sent in chunks or with a Content-Length, and without other codings")
            return self._chunks()
        length = self.headers.get("Content-Length", "0")
        if not length.isdecimal():
            raise Refused(400, "the Content-Length is no number")
        if int(length) > BODY_MAX:
            raise Refused(413, f"a body may have {BODY_MAX} bytes")
        body = self.rfile.read(int(length))
        self._has_unread_body = len(body) < int(length)
        return body

    def _chunks(self) -> bytes:
        """A body of which the client did not know the length when it began."""
        body = bytearray()
        while True:
            digits = self.rfile.readline(CHUNK_HEAD_MAX).partition(b";")[0].strip()
            if not digits or digits.strip(b"0123456789abcdefABCDEF"):
                raise Refused(400, "a chunk of the body does not begin with its length")
            length = int(digits, 16)
            if len(body) + length > BODY_MAX:
                raise Refused(413, f"a body may have {BODY_MAX} bytes")
            if length == 0:
                break
            body += self.rfile.read(length)
            if self.rfile.readline(CHUNK_HEAD_MAX) not in (b"\r\n", b"\n"):
                raise Refused(400, "a chunk of the body is longer than it says")
        if self.rfile.readline(CHUNK_HEAD_MAX) not in (b"\r\n", b"\n"):
            raise Refused(400, "headers behind the body are not taken")
        self._has_unread_body = False
        return bytes(body)

    def _check_origin(self) -> None:
        host = self.headers.get("Host", "")
        name = urlsplit(f"//{host}").hostname or ""
        if not (self._is_ours(name) or _is_address(name)):
            raise Refused(403, f"this worker is not called {name}: use its address")
        origin = self.headers.get("Origin")
        if origin is not None and urlsplit(origin).netloc != host:
            raise Refused(403, "a web page of another origin may not use this worker")

    def _is_ours(self, name: str) -> bool:
        names = self.server.names
        return name in ("", "localhost", self.server.listens_on, socket.gethostname(), *names) or "*" in names


class _Headers(dict[str, str]):
    """By their names in any case."""

    def __contains__(self, name: object) -> bool:
        return super().__contains__(str(name).lower())

    def __getitem__(self, name: str) -> str:
        return super().__getitem__(name.lower())

    def get(self, name: str, default: Any = None) -> Any:
        return super().get(name.lower(), default)


class _KeptConnection(_Connection):
    """Serves one request after the other. Those of all connections that are worked on at once are bounded."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def parse_request(self) -> bool:
        """As the library does it for plain requests, in a third of its time: it reads headers as those of a mail."""
        words = str(cast(Any, self).raw_requestline, "iso-8859-1").split()
        if len(words) != REQUEST_WORDS or words[2] != self.protocol_version:
            return super().parse_request()
        self.command, self.path, self.request_version = words
        self.requestline = " ".join(words)
        headers = _Headers()
        size = 0
        while (line := self.rfile.readline(HEAD_MAX + 1)) not in (b"\r\n", b"\n", b""):
            size += len(line)
            name, colon, value = str(line, "iso-8859-1").partition(":")
            name, value = name.lower(), value.strip()
            if size > HEAD_MAX or not colon or name.strip() != name or (name in headers and name in SINGLE):
                self.close_connection = True
                self.send_error(400, "Bad headers")
                return False
            dict.__setitem__(headers, name, f"{headers[name]}, {value}" if name in headers else value)
        self.headers = cast(Any, headers)
        self.close_connection = headers.get("Connection", "").lower() == "close"
        return headers.get("Expect", "").lower() != "100-continue" or self.handle_expect_100()

    def _answer(self) -> None:
        with self.server.requests:
            super()._answer()


def _is_address(name: str) -> bool:
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True


def _encode(body: Any) -> bytes:
    if body is None:
        return b""
    return body if isinstance(body, bytes) else msgspec.json.encode(body)
