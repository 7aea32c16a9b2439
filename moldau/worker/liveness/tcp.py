"""Sets up TCP keepalive, and asks the kernel how long a connection has been silent."""

from __future__ import annotations

import select
import socket
import struct
import sys
from contextlib import suppress

KEEPALIVE_IDLE_S = 30
KEEPALIVE_INTERVAL_S = 10
KEEPALIVE_COUNT = 3
_KEEPALIVE = {
    "TCP_KEEPIDLE": KEEPALIVE_IDLE_S,
    "TCP_KEEPALIVE": KEEPALIVE_IDLE_S,  # the name on macOS
    "TCP_KEEPINTVL": KEEPALIVE_INTERVAL_S,
    "TCP_KEEPCNT": KEEPALIVE_COUNT,
}
_LAST_DATA = struct.Struct("=44xI4xI")  # tcpi_last_data_sent and tcpi_last_data_recv of Linux's tcp_info, in ms


def keep_alive(connection: socket.socket) -> None:
    """Make the kernel notice a vanished peer in a minute, instead of hours. Ignore a closed or a Unix socket."""
    with suppress(OSError):
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in _KEEPALIVE.items():
            if hasattr(socket, name):
                connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def silence_s(connection: socket.socket, *, counts_sending: bool) -> float:
    """Return the seconds since data was last received, or with `counts_sending`, last received or sent.

    Return 0 if data waits to be read, or if the system cannot tell. Raise OSError for a Unix socket.
    """
    poller = select.poll()
    poller.register(connection, select.POLLIN)
    if sys.platform != "linux" or not hasattr(socket, "TCP_INFO") or poller.poll(0):
        return 0.0
    sent_ms, received_ms = _LAST_DATA.unpack(
        connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _LAST_DATA.size)
    )
    return float(min(sent_ms, received_ms) if counts_sending else received_ms) / 1000


def duplicate(descriptor: int) -> socket.socket:
    """Return a second handle of a driver's socket. It stays valid if the driver closes its own."""
    # Only `fromfd` leaves the descriptor open. The family is not used.
    return socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM)


def shut_down(connection: socket.socket) -> None:
    """End a connection, so that a call that waits for it in another thread fails."""
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
