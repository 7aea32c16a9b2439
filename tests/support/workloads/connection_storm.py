"""Many clients that connect at the same moment, each with one conversation: requests out, so many answers back.

One thread, non-blocking sockets: the crowd must not be slower than the broker.
"""

from __future__ import annotations

import contextlib
import selectors
import socket
import struct
import time
from collections.abc import Sequence
from dataclasses import dataclass, field


@dataclass(slots=True)
class Client:
    """One of them: what it still has to say, and what came back."""

    socket: socket.socket
    left: memoryview
    heard: bytearray = field(default_factory=bytearray)
    answers: int = 0
    served_s: float = -1.0
    lost: bool = False

    def listen(self, data: bytes) -> None:
        self.heard += data
        while len(self.heard) >= 4:
            (size,) = struct.unpack_from(">i", self.heard)
            if len(self.heard) < 4 + size:
                break
            del self.heard[: 4 + size]
            self.answers += 1


class ConnectionStorm:
    """`count` clients that send `frames` (with their sizes) as soon as they are connected."""

    def __init__(self, host: str, port: int, count: int, frames: Sequence[bytes]) -> None:
        self._address = (host, port)
        self._wanted = len(frames)
        self._data = b"".join(frames)
        self._selector = selectors.DefaultSelector()
        self.clients: list[Client] = []
        self._count = count

    def run(self, within_s: float) -> list[float]:
        """Connect all, wait until each is served or lost; the seconds after which each was served, sorted."""
        begun = time.monotonic()
        for _ in range(self._count):
            self._connect()
        waiting = self._count
        while waiting and time.monotonic() - begun < within_s:
            for key, events in self._selector.select(0.05):
                waiting -= self._move(key.data, events, begun)
        return sorted(client.served_s for client in self.clients if client.served_s >= 0)

    def close(self) -> None:
        for client in self.clients:
            client.socket.close()
        self._selector.close()

    def _connect(self) -> None:
        made = socket.socket()
        made.setblocking(False)
        with contextlib.suppress(BlockingIOError):
            made.connect(self._address)
        client = Client(made, memoryview(self._data))
        self.clients.append(client)
        self._selector.register(made, selectors.EVENT_READ | selectors.EVENT_WRITE, client)

    def _move(self, client: Client, events: int, begun: float) -> bool:
        """Whether it is done with."""
        try:
            if events & selectors.EVENT_WRITE and client.left:
                client.left = client.left[client.socket.send(client.left) :]
                if not client.left:
                    self._selector.modify(client.socket, selectors.EVENT_READ, client)
            if events & selectors.EVENT_READ:
                data = client.socket.recv(65536)
                client.lost = not data
                client.listen(data)
        except BlockingIOError:
            return False
        except OSError:
            client.lost = True
        if client.answers == self._wanted:
            client.served_s = time.monotonic() - begun
        if client.lost or client.served_s >= 0:
            self._selector.unregister(client.socket)
            return True
        return False
