"""Many short connections at once, each with some bytes to send: what came back is only counted."""

from __future__ import annotations

import contextlib
import selectors
import socket
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field


@dataclass(slots=True)
class Shot:
    """One connection: what is left to send, and when it is given up."""

    left: memoryview
    give_up: float
    heard: int = 0


@dataclass(slots=True)
class Barrage:
    """Sends so many of the `shots`, at most `width` at a time.

    One is given up when the broker says nothing to it for `patience_s`, and then serves somebody who came later: who is
    slow with everybody gets the time.
    """

    host: str
    port: int
    shots: Iterator[bytes]
    width: int = 64
    patience_s: float = 0.1
    treasure: bytes = b""  # what nobody may be told; who is counts as "told"
    outcomes: Counter[str] = field(default_factory=Counter)
    _served: float = 0.0  # when the newest one came that the broker did something with
    _selector: selectors.BaseSelector = field(default_factory=selectors.DefaultSelector)

    def run(self, count: int) -> Counter[str]:
        """How many were "answered", "closed" by the broker, left in "silence", or "refused" a connection."""
        fired = 0
        while fired < count or self._selector.get_map():
            while fired < count and len(self._selector.get_map()) < self.width:
                self._open(next(self.shots))
                fired += 1
            for key, events in self._selector.select(0.02):
                self._move(key, events)
            self._give_up()
        return self.outcomes

    def _open(self, data: bytes) -> None:
        connection = socket.socket()
        connection.setblocking(False)
        with contextlib.suppress(BlockingIOError):
            connection.connect((self.host, self.port))
        shot = Shot(memoryview(data), time.monotonic() + self.patience_s)
        self._selector.register(connection, selectors.EVENT_READ | selectors.EVENT_WRITE, shot)

    def _move(self, key: selectors.SelectorKey, events: int) -> None:
        connection = key.fileobj
        shot = key.data
        assert isinstance(connection, socket.socket)
        try:
            if events & selectors.EVENT_WRITE and shot.left:
                shot.left = shot.left[connection.send(shot.left) :]
            if not shot.left:
                self._selector.modify(connection, selectors.EVENT_READ, shot)
            if events & selectors.EVENT_READ:
                self._served = max(self._served, shot.give_up - self.patience_s)
                heard = connection.recv(65536)
                shot.heard += len(heard)
                if self.treasure and self.treasure in heard:
                    self.outcomes["told"] += 1
                    self._close(connection, "answered")
                elif not heard:
                    self._close(connection, "answered" if shot.heard else "closed")
        except BlockingIOError:
            return
        except ConnectionRefusedError:
            self._close(connection, "refused")
        except OSError:
            self._close(connection, "answered" if shot.heard else "closed")

    def _give_up(self) -> None:
        now = time.monotonic()
        waiting = list(self._selector.get_map().values())
        if passed := [key for key in waiting if key.data.give_up < self._served]:
            for key in passed:
                assert isinstance(key.fileobj, socket.socket)
                self._close(key.fileobj, "answered" if key.data.heard else "silence")
        elif waiting and all(key.data.give_up < now for key in waiting):
            # The broker may just have had no CPU. Once it has closed a newer connection, it has seen these too.
            with contextlib.suppress(OSError), socket.create_connection((self.host, self.port), 30) as probe:
                probe.shutdown(socket.SHUT_WR)
                probe.recv(1)
            self._served = now

    def _close(self, connection: socket.socket, outcome: str) -> None:
        self._selector.unregister(connection)
        connection.close()
        self.outcomes[outcome] += 1
