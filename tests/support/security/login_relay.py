"""A TCP relay that logs each connection in to a broker, and then passes its bytes on unchanged.

Clients and tools that were configured for a PLAINTEXT listener thus run as a SCRAM user.
"""

from __future__ import annotations

import socket
import threading
from contextlib import suppress

from tests.support.security.sasl_logins import by_scram
from tests.support.wire.connection import Closed, Wire

HOST = "127.0.0.1"


class LoginRelay:
    """Listens on `port`. While the broker is down or rejects the login, connections are closed at once."""

    def __init__(self, port: int, broker_port: int, user: str, password: str) -> None:
        self._broker_port = broker_port
        self._login = (user, password)
        self._listener = socket.create_server((HOST, port))
        self._thread = threading.Thread(target=self._accept, daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._thread.join()
        self._listener.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                threading.Thread(target=self._serve, args=(client,), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with client, suppress(OSError, Closed), Wire(HOST, self._broker_port) as wire:
            if by_scram(wire, *self._login).error_code:
                return
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            wire.socket.settimeout(None)
            requests = threading.Thread(target=_copy, args=(client, wire.socket), daemon=True)
            requests.start()
            _copy(wire.socket, client)
            requests.join()


def _copy(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(1 << 18):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)
