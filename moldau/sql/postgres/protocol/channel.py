"""Sends and receives the messages of one client, over a blocking socket."""

from __future__ import annotations

import select
import socket
import ssl
import time
from contextlib import suppress

from moldau.sql.postgres.protocol.errors import PostgresError, SqlState
from moldau.sql.postgres.protocol.messages import Fields

_CHUNK_BYTES = 256 << 10


class Channel:
    """A client's socket. Its methods raise OSError if the client has left or the deadline has passed.

    The channel never reads ahead. So bytes that arrived before the TLS handshake cannot be mistaken for encrypted ones.

    Attributes:
        deadline_s: The monotonic time at which sending and receiving fail, or None.
    """

    def __init__(self, accepted: socket.socket, timeout_s: float) -> None:
        self.deadline_s: float | None = time.monotonic() + timeout_s
        self._tcp = self._stream = accepted
        self._unsent = bytearray()
        self._hangups = select.poll()
        self._hangups.register(accepted, getattr(select, "POLLRDHUP", select.POLLHUP))  # macOS lacks POLLRDHUP
        accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        accepted.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)

    @property
    def is_encrypted(self) -> bool:
        return self._stream is not self._tcp

    def start_tls(self, context: ssl.SSLContext) -> None:
        # `wrap_socket` takes ownership of its socket, so give it a duplicate. `interrupt` can then still use the
        # original socket during the handshake.
        self._stream = context.wrap_socket(self._tcp.dup(), server_side=True)

    def receive(self, size: int) -> bytes:
        """Wait for exactly `size` bytes."""
        content = bytearray()
        while len(content) < size:
            if not (chunk := self._timed_stream().recv(min(size - len(content), _CHUNK_BYTES))):
                raise ConnectionError("the client has closed the connection")
            content += chunk
        return bytes(content)

    def receive_fields(self, bytes_max: int) -> Fields:
        """Receive a message's length and content. Raise PostgresError if the length is not allowed."""
        size = int.from_bytes(self.receive(4))
        if not 4 <= size <= bytes_max:
            raise PostgresError(SqlState.PROTOCOL_VIOLATION, f"a message has {size} bytes; the limit is {bytes_max}")
        return Fields(self.receive(size - 4))

    def send(self, content: bytes | memoryview) -> None:
        """Buffer bytes for the client. If the buffer is full, wait until the socket has taken them."""
        for start in range(0, len(content), _CHUNK_BYTES):
            self._unsent += content[start : start + _CHUNK_BYTES]
            if len(self._unsent) >= _CHUNK_BYTES:
                self.flush()

    def flush(self) -> None:
        unsent, self._unsent = self._unsent, bytearray()
        self._timed_stream().sendall(unsent)

    def is_disconnected(self) -> bool:
        return bool(self._hangups.poll(0))

    def interrupt(self) -> None:
        """Disconnect the client from another thread."""
        with suppress(OSError):
            self._tcp.shutdown(socket.SHUT_RDWR)

    def close(self, last_message: bytes) -> None:
        """Send a last message if the client is still there, and close the socket."""
        with self._tcp, self._stream, suppress(OSError):
            self.send(last_message)
            self.flush()

    def _timed_stream(self) -> socket.socket:
        """Return the socket, with the time until the deadline as its timeout."""
        self._stream.settimeout(None if self.deadline_s is None else max(self.deadline_s - time.monotonic(), 0))
        return self._stream
