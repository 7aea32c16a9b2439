"""The shared HTTP client, against a server that sends prepared bytes."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from moldau.core.net.http_client import HttpClient, HttpFailure
from tests.support.brokers.ports import refusing_port

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


@contextmanager
def client_of(*connections: list[bytes]) -> Iterator[HttpClient]:
    """The server accepts one connection per list, sends its responses, and closes it."""

    def serve() -> None:
        for responses in connections:
            with server.accept()[0] as connection:
                for response in responses:
                    connection.recv(10_000)
                    connection.sendall(response)

    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(20)
        thread = threading.Thread(target=serve)
        thread.start()
        client = HttpClient(*server.getsockname(), timeout_s=20, response_max=10, idle_max=1)
        try:
            yield client
        finally:
            client.close()
            thread.join()


def test_a_connection_is_reused_and_replaced_once_the_server_closes_it() -> None:
    with client_of([OK, OK], [OK]) as client:
        assert [client.request("GET", "/", None, {}).body for _ in range(3)] == [b"ok"] * 3


@pytest.mark.parametrize(
    ("response", "reason"),
    [
        (b"HTTP/1.1 200 OK\r\nContent-Length: 11\r\n\r\n12345678901", "larger than 10 bytes"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n12", "before the end of the response"),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\n12", "before the end of the response"),
        (b"SSH-2.0\r\n", "does not speak HTTP"),
    ],
)
def test_an_unusable_response_is_a_failure(response: bytes, reason: str) -> None:
    with client_of([response]) as client, pytest.raises(HttpFailure, match=reason) as failure:
        client.request("GET", "/", None, {})
    assert failure.value.was_sent


def test_a_refused_connection_means_that_nothing_was_sent() -> None:
    with refusing_port() as port, pytest.raises(HttpFailure, match="Connection refused") as failure:
        HttpClient("127.0.0.1", port, timeout_s=20, response_max=10).request("GET", "/", None, {})
    assert not failure.value.was_sent


def test_a_silent_server_times_out() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, pytest.raises(HttpFailure, match="timed out"):
        HttpClient(*server.getsockname(), timeout_s=0.1, response_max=10).request("GET", "/", None, {})
