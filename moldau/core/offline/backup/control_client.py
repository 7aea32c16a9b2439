"""The client of a running broker's control socket, which is in its log directory."""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from typing import Any, Self

import msgspec

from moldau.core.base.errors import StorageError
from moldau.core.base.unix_sockets import socket_address
from moldau.core.log.file_names import CONTROL_FILE

TIMEOUT_S = 60.0


class BrokerControlClient:
    """A connection to the control socket of a running broker.

    Its methods raise StorageError if the broker rejects a request, and OSError if the connection is lost.
    """

    def __init__(self, directory: str, timeout_s: float = TIMEOUT_S) -> None:
        """Connect to the control socket of the running node that owns this directory."""
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._socket.settimeout(timeout_s)
        try:
            with socket_address(f"{directory}/{CONTROL_FILE}") as address:
                self._socket.connect(address)
        except OSError:
            self._socket.close()
            raise
        self._lines = self._socket.makefile("rb")

    def ask(self, request: str, kind: Any = Any) -> Any:
        """Send a request and decode the response as `kind`."""
        with suppress(BrokenPipeError):  # the broker has closed the connection, but its reason can still be read
            self._socket.sendall(f"{request}\n".encode())
        line = self._lines.readline()
        if not line:
            raise StorageError("the broker closed the connection: it is stopping, or the backup took too long")
        if line.startswith(b'{"error"'):
            raise StorageError(f"the broker rejected the request: {msgspec.json.decode(line)['error']}")
        return msgspec.json.decode(line, type=kind)

    def close(self) -> None:
        """Disconnect, which releases any backup snapshot."""
        self._lines.close()
        self._socket.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def connect_to_broker(paths: list[str]) -> BrokerControlClient | None:
    """Connect to the broker that uses one of these directories, or return None if no broker is running.

    Raise PermissionError if this user may not open its control socket.
    """
    for path in paths:
        if os.path.exists(f"{path}/{CONTROL_FILE}"):
            with suppress(ConnectionRefusedError, FileNotFoundError):  # a killed broker left its socket file behind
                return BrokerControlClient(path)
    return None
