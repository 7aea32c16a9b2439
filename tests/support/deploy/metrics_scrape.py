"""Reading what a broker exports, as Prometheus would: one request over a socket, the page through its own parser."""

from __future__ import annotations

import socket
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from prometheus_client.parser import text_string_to_metric_families

Labels = tuple[tuple[str, str], ...]
LAST_CHUNK = b"0\r\n\r\n"


class Answer(NamedTuple):
    """`headers` by lower-case name; `body` is whole."""

    status: int
    headers: dict[str, str]
    body: str


class Samples:
    """A page of metrics by name and labels."""

    def __init__(self, page: str) -> None:
        self.kinds: dict[str, str] = {}
        self.values: dict[tuple[str, Labels], float] = {}
        for family in text_string_to_metric_families(page):
            name = f"{family.name}_total" if family.type == "counter" else family.name
            assert name not in self.kinds, f"{name} stands twice"
            self.kinds[name] = family.type
            for sample in family.samples:
                key = (sample.name, tuple(sorted(sample.labels.items())))
                assert key not in self.values, f"{key} stands twice"
                self.values[key] = sample.value

    def get(self, name: str, **labels: str) -> float:
        return self.values[name, tuple(sorted(labels.items()))]

    def labels_of(self, name: str) -> list[dict[str, str]]:
        """The labels of every sample of that name."""
        return [dict(labels) for found, labels in self.values if found == name]


def ask(
    host: str, port: int, path: str, *, method: str = "GET", version: str = "1.1", timeout_s: float = 20.0
) -> Answer:
    """One request as a scraper sends it."""
    request = f"{method} {path} HTTP/{version}\r\nHost: {host}\r\nAccept: */*\r\n\r\n"
    return parse(talk(host, port, [request.encode()], timeout_s))


def talk(host: str, port: int, pieces: Iterable[bytes], timeout_s: float = 20.0) -> bytes:
    """Everything the other side says to `pieces` until it closes."""
    said = bytearray()
    with socket.create_connection((host, port), timeout=timeout_s) as connection:
        for piece in pieces:
            connection.sendall(piece)
        while data := connection.recv(1 << 16):
            said += data
    return bytes(said)


def parse(said: bytes) -> Answer:
    """An HTTP answer; a chunked body has to end as it should."""
    head, found, body = said.partition(b"\r\n\r\n")
    assert found, said
    lines = head.decode("ascii").split("\r\n")
    headers = {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in lines[1:])}
    if headers.get("transfer-encoding") == "chunked":
        body = b"".join(_chunks(body)) if body else b""
    return Answer(int(lines[0].split(" ")[1]), headers, body.decode())


def _chunks(body: bytes) -> Iterable[bytes]:
    assert body.endswith(LAST_CHUNK), "the page was cut off"
    while body != LAST_CHUNK:
        size, _, body = body.partition(b"\r\n")
        length = int(size, 16)
        assert length
        assert body[length : length + 2] == b"\r\n"
        yield body[:length]
        body = body[length + 2 :]


def samples(broker: Any) -> Samples:
    """The page of an in-process broker (`inprocess.InProcess`), made on its loop at once."""
    return Samples(broker.on_loop(lambda: "".join(broker.broker.listeners.monitoring._exporter.pieces())))


def differences(now: Samples, before: Samples) -> Mapping[tuple[str, Labels], float]:
    """What changed."""
    return {
        key: value - before.values.get(key, 0.0)
        for key, value in now.values.items()
        if value != before.values.get(key, 0.0)
    }
