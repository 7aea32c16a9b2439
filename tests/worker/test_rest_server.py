"""The worker's routes, by a real HTTP client."""

from __future__ import annotations

import http.client
import json
import logging
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from moldau.worker import rest_server
from moldau.worker.certificate import ReloadingCertificate
from moldau.worker.rest import REQUESTS_MAX, RestError, RestRequest, RestResponse, RestRoute, route
from moldau.worker.rest_server import BODY_MAX, RestServer
from tests.support.security.certificates import Site, issued
from tests.support.waiting import wait_until


def _greet(request: RestRequest) -> Any:
    return {"hello": request.path["name"], **request.query}


def _echo(request: RestRequest) -> Any:
    return RestResponse(request.json(), 201, headers={"Location": "/there"})


def _refuse(request: RestRequest) -> Any:
    raise RestError(409, "it exists already")


def _break(request: RestRequest) -> Any:
    raise RuntimeError("secret detail")


@pytest.fixture
def listener() -> Iterator[RestServer]:
    routes = [
        route("GET", "/hello/{name}", _greet),
        route("POST", "/echo", _echo),
        route("GET", "/refuse", _refuse),
        route("GET", "/break", _break),
        route("GET", "/exit", lambda request: sys.exit(1)),
        route("GET", "/no-json", lambda request: object()),
        route("GET", "/text", lambda request: RestResponse(b"plain", content_type="text/plain")),
    ]
    listening = RestServer("127.0.0.1", 0, routes)
    listening.start()
    yield listening
    listening.close()


def ask(
    listener: RestServer, method: str, path: str, body: bytes | None = None, **headers: str
) -> tuple[int, Any, http.client.HTTPResponse]:
    connection = http.client.HTTPConnection(listener.address, timeout=30)
    try:
        connection.request(method, path, body, headers)
        answer = connection.getresponse()
        content = answer.read()
        is_json = answer.headers["Content-Type"] == "application/json"
        return answer.status, json.loads(content) if is_json and content else content, answer
    finally:
        connection.close()


def test_a_chunked_request_body_is_read(listener: RestServer) -> None:
    """As .NET and Spring send JSON."""
    connection = http.client.HTTPConnection(listener.address, timeout=30)
    connection.request("POST", "/echo", iter([b'{"a": ', b"[1]}"]), encode_chunked=True)
    assert json.loads(connection.getresponse().read()) == {"a": [1]}
    connection.close()


@pytest.mark.parametrize(
    ("headers", "body", "status"),
    [
        ("Transfer-Encoding: gzip, chunked", b"0\r\n\r\n", 400),
        ("Transfer-Encoding: chunked\r\nContent-Length: 2", b"2\r\n{}\r\n0\r\n\r\n", 400),
        ("Transfer-Encoding: chunked", b"-1\r\n{}\r\n0\r\n\r\n", 400),
        ("Transfer-Encoding: chunked", b"1\r\n{}\r\n0\r\n\r\n", 400),
        ("Transfer-Encoding: chunked", b"2\r\n{}\r\n0\r\nLater: 1\r\n\r\n", 400),
        pytest.param("Transfer-Encoding: chunked", b"fffffff\r\n" + b" " * (BODY_MAX + 1), 413, id="too large"),
    ],
)
def test_a_malformed_chunked_body_gets_its_error_status(
    listener: RestServer, headers: str, body: bytes, status: int
) -> None:
    host, port = listener.address.split(":")
    with socket.create_connection((host, int(port)), timeout=30) as connection:
        connection.sendall(f"POST /echo HTTP/1.1\r\nHost: {listener.address}\r\n{headers}\r\n\r\n".encode() + body)
        assert connection.recv(100).split()[1] == str(status).encode()


def test_handlers_get_decoded_paths_queries_and_bodies(listener: RestServer) -> None:
    assert ask(listener, "GET", "/hello/a%2Fb%20c?x=1&y=")[:2] == (200, {"hello": "a/b c", "x": "1", "y": ""})
    assert ask(listener, "GET", "/hello/ann/")[:2] == (200, {"hello": "ann"})
    status, body, answer = ask(listener, "POST", "/echo", b'{"a": [1]}')
    assert (status, body, answer.headers["Location"]) == (201, {"a": [1]}, "/there")
    assert ask(listener, "GET", "/text")[:2] == (200, b"plain")
    assert ask(listener, "HEAD", "/text")[:2] == (200, b"")


@pytest.mark.parametrize(
    ("method", "path", "status", "said"),
    [
        ("GET", "/refuse", 409, "it exists already"),
        ("GET", "/nowhere", 404, "there is nothing at /nowhere"),
        ("DELETE", "/echo", 405, "/echo allows POST, not DELETE"),
        ("GET", "//refuse", 409, "it exists already"),
        ("OPTIONS", "/echo", 501, "the method OPTIONS is not supported"),
        ("GET", "/exit", 500, "internal error: see the worker's log"),
        ("GET", "/break", 500, "internal error: see the worker's log"),
        ("GET", "/no-json", 500, "internal error: see the worker's log"),
    ],
)
def test_refusals_have_kafka_connects_shape(
    listener: RestServer, method: str, path: str, status: int, said: str
) -> None:
    assert ask(listener, method, path)[:2] == (status, {"error_code": status, "message": said})


def test_malformed_and_oversized_bodies_are_rejected(listener: RestServer) -> None:
    assert ask(listener, "POST", "/echo", b"{")[0] == 400
    assert ask(listener, "POST", "/echo", None, **{"Content-Length": str(BODY_MAX + 1)})[0] == 413
    assert ask(listener, "POST", "/echo", None, **{"Content-Length": "-1"})[0] == 400


def test_web_pages_of_others_are_refused(listener: RestServer) -> None:
    assert ask(listener, "GET", "/text", None, Origin="http://evil.example")[0] == 403
    assert ask(listener, "GET", "/text", None, Host="evil.example")[0] == 403  # a name that was pointed here
    assert ask(listener, "GET", "/text", None, Origin=f"http://{listener.address}")[0] == 200
    assert ask(listener, "GET", "/text", None, Host="localhost:1")[0] == 200


def test_requests_beyond_the_limit_wait_for_a_slot(listener: RestServer) -> None:
    small = RestServer("127.0.0.1", 0, [route("GET", "/", lambda request: None)], requests_max=2)
    small.start()
    waiting = [http.client.HTTPConnection(small.address, timeout=30) for _ in range(2)]
    for connection in waiting:
        connection.connect()
        connection.sock.send(b"GET / HTTP/1.1\r\n")  # and no more: each holds a place
    third = http.client.HTTPConnection(small.address, timeout=30)
    third.connect()
    assert third.sock.recv(1) == b""
    for connection in waiting:
        connection.sock.send(b"Host: localhost\r\n\r\n")
        answer = http.client.HTTPResponse(connection.sock)
        answer.begin()
        assert answer.status == 200
        answer.close()
        connection.close()
    third.close()
    small.close()


def test_keep_alive_connections_are_reused_and_do_not_delay_close(listener: RestServer) -> None:
    routes = [route("POST", "/echo", _echo), route("GET", "/refuse", _refuse)]
    kept = RestServer("127.0.0.1", 0, routes, keep_alive=True, names=["registry"])
    kept.start()
    connection = http.client.HTTPConnection(kept.address, timeout=30)
    connection.connect()
    first = connection.sock
    for number in range(3):
        connection.request("POST", "/echo", str(number), {"Host": "registry:80"})
        assert connection.getresponse().read() == str(number).encode()
        connection.request("GET", "/refuse")
        assert connection.getresponse().read()
    assert connection.sock is first
    connection.request("DELETE", "/echo", "a body that nobody reads")
    answer = connection.getresponse()
    assert (answer.status, answer.headers["Connection"]) == (405, "close")
    answer.read()
    connection.request("GET", "/refuse", headers={"Host": "evil.example"})
    assert connection.getresponse().status == 403
    connection.close()
    connection.request("GET", "/refuse")
    connection.getresponse().read()
    kept.close()  # does not wait for the one that says nothing
    assert connection.sock.recv(1) == b""
    connection.close()


def test_a_tls_connection_is_kept_alive_until_the_server_closes(tmp_path: Path) -> None:
    site = Site(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(site.broker)
    secured = RestServer("127.0.0.1", 0, [route("POST", "/echo", _echo)], keep_alive=True, tls=lambda: context)
    secured.start()
    with socket.create_connection(("127.0.0.1", int(secured.address.rpartition(":")[2])), timeout=30) as plain:
        plain.sendall(b"POST /echo HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert b"HTTP" not in plain.recv(100)
    trusting = ssl.create_default_context(cafile=site.ca)
    connection = http.client.HTTPSConnection(secured.address, timeout=30, context=trusting)
    connection.connect()
    first = connection.sock
    for number in range(3):
        connection.request("POST", "/echo", str(number))
        assert connection.getresponse().read() == str(number).encode()
    assert connection.sock is first
    secured.close()
    assert first.recv(1) == b""
    connection.close()


@pytest.mark.parametrize(
    ("head", "status"),
    [
        ("GET /refuse HTTP/1.1\r\nHOST: localhost\r\nAccept: a\r\nAccept: b", 409),
        ("GET /refuse HTTP/1.0\r\nHost: localhost", 409),
        ("GET /refuse HTTP/1.1", 409),
        ("GET /refuse HTTP/1.1\r\nX-Host: a", 409),
        ("POST /echo HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\nContent-Length: 2", 400),
        ("GET /refuse HTTP/1.1\r\nHost : localhost", 400),
        ("GET /refuse HTTP/1.1\r\nHost: localhost\r\n folded", 400),
        ("GET /refuse HTTP/1.1\r\nX: " + "x" * 70_000, 400),
    ],
)
def test_request_heads_are_parsed_or_rejected(listener: RestServer, head: str, status: int) -> None:
    routes = [route("POST", "/echo", _echo), route("GET", "/refuse", _refuse)]
    kept = RestServer("127.0.0.1", 0, routes, keep_alive=True)
    kept.start()
    connection = http.client.HTTPConnection(kept.address, timeout=30)
    connection.connect()
    connection.sock.sendall(f"{head}\r\n\r\n".encode())
    answer = http.client.HTTPResponse(connection.sock)
    answer.begin()
    assert answer.status == status
    answer.close()
    connection.close()
    kept.close()


@pytest.mark.parametrize(
    "body", [b"[" * 101 + b"]" * 101, b'{"a":' * 50_000 + b"1" + b"}" * 50_000, b'"\xff"'], ids=len
)
def test_json_that_is_too_deep_or_not_utf8_is_a_client_error(body: bytes) -> None:
    with pytest.raises(RestError) as refusal:
        RestRequest({}, {}, body).json()
    assert refusal.value.status == 400
    assert RestRequest({}, {}, b"[" * 100 + b"]" * 100).json()


@pytest.mark.parametrize(("depth", "status"), [(250, 200), (251, 400)])
def test_the_depth_of_json_can_be_set(depth: int, status: int) -> None:
    listener = RestServer("127.0.0.1", 0, [route("POST", "/", RestRequest.json)], json_depth_max=250)
    listener.start()
    connection = http.client.HTTPConnection(listener.address, timeout=60)
    try:
        connection.request("POST", "/", b"[" * depth + b"]" * depth)
        assert connection.getresponse().status == status
    finally:
        connection.close()
        listener.close()


@contextmanager
def serving(*routes: RestRoute, **options: Any) -> Iterator[RestServer]:
    listener = RestServer("127.0.0.1", 0, routes, **options)
    listener.start()
    try:
        yield listener
    finally:
        listener.close()


def connect(listener: RestServer, sent: bytes = b"") -> socket.socket:
    connection = socket.create_connection(("127.0.0.1", int(listener.address.rpartition(":")[2])), timeout=20)
    connection.sendall(sent)
    return connection


def read_all(connection: socket.socket) -> bytes:
    with connection, connection.makefile("rb") as file:
        return file.read()


def respond_to(sent: bytes, *routes: RestRoute, **options: Any) -> bytes:
    """Return all that a server sends. The request is sent before it starts, so a short time limit cannot cut it off."""
    with closing(RestServer("127.0.0.1", 0, routes, **options)) as listener:
        connection = connect(listener, sent)
        listener.start()
        return read_all(connection)


GET = b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n"


@pytest.mark.parametrize(
    ("sent", "status"),
    [
        (b"", b""),
        (GET[:20], b""),
        (GET + GET[:20], b"200"),
        (b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n{", b"408"),
    ],
)
def test_an_inactive_client_is_disconnected(monkeypatch: pytest.MonkeyPatch, sent: bytes, status: bytes) -> None:
    monkeypatch.setattr(rest_server, "INACTIVITY_S", 0.3)
    routes = route("GET", "/", lambda request: 1), route("POST", "/", _echo)
    assert respond_to(sent, *routes, keep_alive=True)[9:12] == status


def test_a_slow_handler_is_not_a_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rest_server, "INACTIVITY_S", 0.3)
    assert respond_to(GET, route("GET", "/", lambda request: time.sleep(1)))[9:12] == b"200"


def test_a_client_that_does_not_read_loses_its_slot(monkeypatch: pytest.MonkeyPatch) -> None:
    large = bytes(range(256)) * 100_000
    routes = [route("GET", "/", lambda request: RestResponse(large, content_type="a/b"))]
    with closing(RestServer("127.0.0.1", 0, routes, keep_alive=True, requests_max=1)) as listener:
        stalled = connect(listener, GET)
        with monkeypatch.context() as patch:  # the short limit must not apply to the client that reads
            patch.setattr(rest_server, "INACTIVITY_S", 0.05)
            listener.start()
            assert stalled.recv(12) == b"HTTP/1.1 200"
            wait_until(lambda: not listener._state.connections)
        assert ask(listener, "GET", "/")[1] == large
        assert len(read_all(stalled)) < len(large)


def test_blocking_handlers_run_concurrently() -> None:
    together = threading.Barrier(REQUESTS_MAX, timeout=20)
    listening = serving(route("GET", "/", lambda request: together.wait()), keep_alive=True)
    with listening as listener, ThreadPoolExecutor(REQUESTS_MAX) as pool:
        arrivals = pool.map(lambda _: ask(listener, "GET", "/")[1], range(REQUESTS_MAX))
        assert sorted(arrivals) == list(range(REQUESTS_MAX))


def test_a_client_may_half_close_after_its_request() -> None:
    with serving(route("GET", "/", lambda request: time.sleep(0.2) or "done"), keep_alive=True) as listener:
        connection = connect(listener, GET)
        connection.shutdown(socket.SHUT_WR)
        assert read_all(connection).endswith(b'"done"')


def test_close_lets_a_request_in_progress_finish() -> None:
    entered = threading.Event()
    with serving(route("GET", "/", lambda request: entered.set() or time.sleep(0.5) or "done")) as listener:
        connection = connect(listener, GET)
        assert entered.wait(20)
    assert read_all(connection).endswith(b'"done"')
    with pytest.raises(ConnectionRefusedError):
        connect(listener)


@pytest.mark.slow
def test_a_stuck_handler_does_not_keep_the_process_alive() -> None:
    program = f"""
import socket, threading
from moldau.worker import rest, rest_server
rest_server.SHUTDOWN_S = 0.1
entered = threading.Event()
stuck = rest.route("GET", "/", lambda request: entered.set() or threading.Event().wait())
listener = rest_server.RestServer("127.0.0.1", 0, [stuck])
listener.start()
connection = socket.create_connection(listener.address.split(":"))
connection.sendall({GET!r})
entered.wait()
listener.close()
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")


def test_signal_handlers_and_logs_are_left_alone(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    before = signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGINT)
    with serving(route("GET", "/", lambda request: 1)) as listener:
        assert ask(listener, "GET", "/", Connection="Upgrade", Upgrade="h2c")[:2] == (200, 1)
        assert (
            json.loads(read_all(connect(listener, b"nonsense\r\n\r\n")).partition(b"\r\n\r\n")[2])["error_code"] == 400
        )
        assert (signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGINT)) == before
    assert caplog.records == []


def test_a_port_in_use_is_an_error_before_start(listener: RestServer) -> None:
    with pytest.raises(OSError, match=r"Address already in use$"):
        RestServer("127.0.0.1", int(listener.address.rpartition(":")[2]), [])


def test_a_renewed_certificate_is_used_for_the_next_connection(tmp_path: Path) -> None:
    file = tmp_path / "both.pem"
    pairs = issued("first", "localhost"), issued("the second", "localhost")
    file.write_bytes(pairs[0].key + pairs[0].certificate)
    with serving(tls=ReloadingCertificate(str(file)).context) as listener:
        for pair in pairs:
            file.write_bytes(pair.key + pair.certificate)
            shown = ssl.get_server_certificate(("127.0.0.1", int(listener.address.rpartition(":")[2])), timeout=20)
            assert shown.split() == pair.certificate.decode().split()
