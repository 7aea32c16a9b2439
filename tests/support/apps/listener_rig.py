"""Listeners for tests: one without a worker, whose commits the test decides, and senders."""

from __future__ import annotations

import http.client
import socket
import ssl
import threading
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from typing import Any, NamedTuple

from moldau.connect.listeners.source import ListenerSource
from moldau.connect.records import Positions
from tests.support.brokers.ports import free_port
from tests.support.waiting import wait_until

PATIENCE_S = 60.0


class Response(NamedTuple):
    status: int
    headers: Mapping[str, str]
    body: bytes


class Listening:
    """`values` are those of the committed records. Nothing is polled or committed while `commits` is clear."""

    def __init__(self, source: ListenerSource, port: int) -> None:
        self.source = source
        self.port = port
        self.counts = source.counts
        self.values: list[dict[str, Any]] = []
        self.commits = threading.Event()
        self.commits.set()
        self._ended = False
        self.server = source.resource = source.open_resource()
        source.start(Positions())
        self._thread = threading.Thread(target=self._work)
        self._thread.start()

    def close(self) -> None:
        self._ended = True
        self.commits.set()
        self.server.close()
        self._thread.join()

    def awaited(self, count: int) -> list[dict[str, Any]]:
        wait_until(lambda: len(self.values) >= count)
        return self.values

    def messages(self, count: int) -> list[str]:
        return [value["message"] for value in self.awaited(count)]

    def connect(self) -> socket.socket:
        return connect(self.port)

    def post(self, body: Any, media_type: str | None = "application/json", path: str = "/", **headers: str) -> Response:
        return post(self.port, body, media_type, path, **headers)

    def _work(self) -> None:
        while self.commits.wait() and not self._ended:
            if (batch := self.source.poll(0.05)) is not None:
                self.commits.wait()
                self.values += [record.value for record in batch.records]
                self.source.committed(Positions([(batch.partition, batch.position)]))


@contextmanager
def listening(kind: type[ListenerSource], *schemes: str, **settings: str) -> Iterator[Listening]:
    """All schemes get the same port. An underscore in a setting's name is a dot."""
    port = free_port()
    given = {name.replace("_", "."): value for name, value in settings.items()}
    addresses = ",".join(f"{scheme}://127.0.0.1:{port}" for scheme in schemes)
    with closing(Listening(kind("logs", {"topic": "logs", "listeners": addresses, **given}), port)) as listener:
        yield listener


def connect(port: int) -> socket.socket:
    return socket.create_connection(("127.0.0.1", port), PATIENCE_S)


def is_listening(port: int) -> bool:
    try:
        connect(port).close()
    except ConnectionError:
        return False
    return True


def rest_of(connection: socket.socket) -> bytes:
    """What arrives until the listener ends the connection."""
    found = b""
    try:
        while data := connection.recv(1 << 16):
            found += data
    except ConnectionError:
        pass
    return found


def post(
    port: int,
    body: Any,
    media_type: str | None = "application/json",
    path: str = "/",
    tls: ssl.SSLContext | None = None,
    **headers: str,
) -> Response:
    """A body that is an iterator is sent in chunks."""
    given = {name.replace("_", "-"): value for name, value in headers.items()}
    if media_type is not None:
        given["content-type"] = media_type
    client = http.client.HTTPConnection("127.0.0.1", port, PATIENCE_S)
    if tls is not None:
        client = http.client.HTTPSConnection("127.0.0.1", port, timeout=PATIENCE_S, context=tls)
    with closing(client):
        client.request("POST", path, body, given)
        response = client.getresponse()
        return Response(response.status, dict(response.getheaders()), response.read())
