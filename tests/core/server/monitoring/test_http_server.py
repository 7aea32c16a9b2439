"""The responder: right answers, and nothing it can be sent that costs more than its bounds."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from moldau.core.base.pending import Pending
from moldau.core.server.monitoring import http_server
from moldau.core.server.monitoring.http_server import MonitoringHttpServer, MonitoringResponse
from moldau.core.server.process.runner import loop_factory
from tests.support.deploy.metrics_scrape import ask, parse, talk
from tests.support.scale import examples, only_in_prove
from tests.support.waiting import async_wait_until

LINES = 50_000


def long_page() -> MonitoringResponse:
    return MonitoringResponse(200, (f"line {number}\n" for number in range(LINES)))


def endless_page() -> MonitoringResponse:
    """More than any socket buffer takes."""
    return MonitoringResponse(200, ("x" * 10_000 for _ in range(1_000_000)))


def waiting_page() -> MonitoringResponse:
    """Two answers that come later, one that is there already."""

    def pieces() -> Iterator[str | Pending[str]]:
        loop = asyncio.get_running_loop()
        for delay_s in (0.001, 0.0, 0.002):
            answer: Pending[str] = Pending()
            if delay_s:
                loop.call_later(delay_s, answer.complete, f"after {delay_s}\n")
            else:
                answer.complete("at once\n")
            yield "asked\n"
            yield answer
            yield answer.value or "too early\n"

    return MonitoringResponse(200, pieces())


def silent_page() -> MonitoringResponse:
    """Waits for what never comes."""
    return MonitoringResponse(200, iter(["begun\n", Pending()]))


def failing_page() -> MonitoringResponse:
    def pieces() -> Iterator[str]:
        yield "begun"
        raise RuntimeError("half way")

    return MonitoringResponse(200, pieces())


def broken_route() -> MonitoringResponse:
    raise RuntimeError("no page")


ROUTES = {
    "/short": lambda: MonitoringResponse(200, "short\n"),
    "/long": long_page,
    "/endless": endless_page,
    "/waiting": waiting_page,
    "/silent": silent_page,
    "/failing": failing_page,
    "/broken": broken_route,
}


class Running:
    """A responder on a loop in a thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.server = MonitoringHttpServer(loop, ROUTES)
        self.port = 0

    def open(self) -> None:
        self.port = self.on_loop(self.server.listen("127.0.0.1", 0))

    def on_loop(self, coroutine: object) -> int:
        return asyncio.run_coroutine_threadsafe(coroutine, self.loop).result(20)  # type: ignore[arg-type, no-any-return]

    def get(self, path: str, **more: str) -> tuple[int, str]:
        answer = ask("127.0.0.1", self.port, path, **more)  # type: ignore[arg-type]
        return answer.status, answer.body


@pytest.fixture(scope="module", params=["uvloop", *only_in_prove("asyncio")])
def running(request: pytest.FixtureRequest) -> Iterator[Running]:
    loop = loop_factory(request.param)()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    found = Running(loop)
    found.open()
    yield found
    loop.call_soon_threadsafe(found.server.close)
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.run_until_complete(asyncio.sleep(0))  # an aborted connection closes its socket in the next turn
    loop.close()


def test_get_and_head_are_served_and_other_requests_get_errors(running: Running) -> None:
    assert running.get("/short") == (200, "short\n")
    assert running.get("/short?with=query") == (200, "short\n")
    assert running.get("/none") == (
        404,
        "not found; the paths are /broken, /endless, /failing, /long, /short, /silent, /waiting\n",
    )
    assert running.get("/short", method="HEAD") == (200, "")
    assert running.get("/long", method="HEAD") == (200, "")
    assert running.get("/short", method="POST") == (405, "only GET and HEAD are supported\n")
    assert running.get("/broken")[0] == 503


@pytest.mark.parametrize("version", ["1.0", "1.1"])
def test_a_long_page_comes_whole(running: Running, version: str) -> None:
    answer = ask("127.0.0.1", running.port, "/long", version=version)
    assert ("transfer-encoding" in answer.headers) == (version == "1.1")
    assert answer.body.splitlines()[-1] == f"line {LINES - 1}"
    assert answer.body.count("\n") == LINES


def test_a_page_waits_for_what_it_needs(running: Running) -> None:
    said = ["asked", "after 0.001", "asked", "at once", "asked", "after 0.002"]
    assert running.get("/waiting") == (200, "\n".join(said) + "\n")


def test_a_client_that_disconnects_frees_its_waiting_page(running: Running) -> None:
    with socket.create_connection(("127.0.0.1", running.port), timeout=20) as connection:
        connection.sendall(b"GET /silent HTTP/1.1\r\n\r\n")
        assert connection.recv(100)
    until_free(running)


def test_a_page_that_fails_half_way_does_not_look_whole(running: Running) -> None:
    try:
        said = talk("127.0.0.1", running.port, [b"GET /failing HTTP/1.1\r\n\r\n"])
    except ConnectionResetError:
        return
    assert not said.endswith(b"0\r\n\r\n")


def test_a_request_may_come_in_pieces_and_end_early(running: Running) -> None:
    assert parse(talk("127.0.0.1", running.port, [b"GET /short", b" HTTP/1.1\r\nA: b\r\n", b"\r\n"])).status == 200
    with socket.create_connection(("127.0.0.1", running.port), timeout=20) as connection:
        connection.sendall(b"GET /sho")
        connection.shutdown(socket.SHUT_WR)
        assert connection.recv(100) == b""
    with socket.create_connection(("127.0.0.1", running.port), timeout=20) as connection:
        connection.sendall(b"GET /long HTTP/1.1\r\n\r\n")
        connection.shutdown(socket.SHUT_WR)
        said = bytearray()
        while data := connection.recv(1 << 16):
            said += data
        assert f"line {LINES - 1}" in parse(bytes(said)).body


def test_an_oversized_request_head_gets_431(running: Running) -> None:
    assert (
        parse(talk("127.0.0.1", running.port, [b"GET /short HTTP/1.1\r\n" + b"a" * http_server.HEAD_MAX])).status == 431
    )


@settings(max_examples=examples(15), suppress_health_check=[HealthCheck.too_slow, HealthCheck.function_scoped_fixture])
@given(
    st.binary(max_size=200)
    | st.builds(
        lambda *parts: b" ".join(parts),
        st.sampled_from([b"GET", b"PUT", b"", b"\xff"]),
        st.binary(max_size=20),
        st.sampled_from([b"HTTP/1.1", b"9"]),
    )
)
def test_a_malformed_request_does_not_stop_the_server(running: Running, head: bytes) -> None:
    try:
        said = talk("127.0.0.1", running.port, [head + b"\r\n\r\n"])
    except ConnectionResetError:
        said = b""
    assert said == b"" or parse(said).status in (200, 400, 404, 405)
    assert running.get("/short") == (200, "short\n")


def test_connections_and_long_pages_are_limited(running: Running) -> None:
    silent = [
        socket.create_connection(("127.0.0.1", running.port), timeout=20) for _ in range(http_server.CONNECTIONS_MAX)
    ]
    with pytest.raises((ConnectionResetError, AssertionError)):
        ask("127.0.0.1", running.port, "/short")
    for each in silent:
        each.close()
    until_free(running)
    # Readers that take nothing hold their page's place.
    slow = []
    for _ in range(http_server.STREAMED_RESPONSES_MAX):
        connection = socket.socket()
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        connection.connect(("127.0.0.1", running.port))
        connection.sendall(b"GET /endless HTTP/1.1\r\n\r\n")
        connection.recv(10)
        slow.append(connection)
    assert running.get("/long")[0] == 503
    assert running.get("/short") == (200, "short\n")
    for each in slow:
        each.close()
    until_free(running)
    assert running.get("/long")[0] == 200


def until_free(running: Running) -> None:
    async def free() -> int:
        await async_wait_until(lambda: not running.server.connections)
        return running.server.long_pages

    assert running.on_loop(free()) == 0


def test_a_silent_client_is_disconnected(running: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_server, "TIME_LIMIT_S", 0.05)
    with socket.create_connection(("127.0.0.1", running.port), timeout=20) as connection:
        connection.sendall(b"GET ")
        try:
            assert connection.recv(1) == b""
        except ConnectionResetError:
            pass
