"""Sends and receives the messages of one client, over a blocking socket."""

from __future__ import annotations

import select
import socket
import ssl
import time
from contextlib import suppress
from threading import Lock, Timer

from moldau.sql.postgres.protocol.errors import PostgresError, SqlState
from moldau.sql.postgres.protocol.messages import Fields

CHUNK_BYTES = 256 << 10
_SKIPPED_BYTES_MAX = 1 << 30  # PostgreSQL's own limit; a larger length means that the stream is damaged
_END_TIMEOUT_S = 2
_TLS_HANDSHAKE = b"\x16"


class Channel:
    """A client's socket. Its methods raise OSError if the client has left or the deadline has passed.

    The channel never reads ahead. So bytes that arrived before the TLS handshake cannot be mistaken for encrypted ones.

    Attributes:
        deadline_s: The monotonic time at which sending and receiving fail, or None.
        end_reason: Why the server is ending this connection, or "".
    """

    def __init__(self, accepted: socket.socket, timeout_s: float) -> None:
        self.deadline_s: float | None = time.monotonic() + timeout_s
        self.end_reason = ""
        self._end_timer = Timer(_END_TIMEOUT_S, self._shut_down, [socket.SHUT_RDWR])
        self._end_timer.daemon = True
        self._ending = Lock()
        self._tcp = self._stream = accepted
        self._unsent = bytearray()
        self._arrivals = select.poll()
        self._arrivals.register(accepted, select.POLLIN)
        self._hangups = select.poll()
        self._hangups.register(accepted, getattr(select, "POLLRDHUP", select.POLLHUP))  # macOS lacks POLLRDHUP
        accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        accepted.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)

    @property
    def is_encrypted(self) -> bool:
        return self._stream is not self._tcp

    def starts_with_tls(self) -> bool:
        """Wait for the client's first byte, and return whether it begins a TLS handshake."""
        return self._timed_stream().recv(1, socket.MSG_PEEK) == _TLS_HANDSHAKE

    def start_tls(self, context: ssl.SSLContext) -> str | None:
        """Run the TLS handshake, and return the protocol that ALPN has selected."""
        # `wrap_socket` takes ownership of its socket, so give it a duplicate. `end` can then still use the
        # original socket during the handshake.
        self._stream = context.wrap_socket(self._tcp.dup(), server_side=True)
        return self._stream.selected_alpn_protocol()

    def receive_kind(self) -> bytes:
        """Wait for the next message of a client that has logged in, and return its type."""
        # Wait outside OpenSSL. Once it has read the end of the stream that `end` causes, it cannot send the reason.
        if isinstance(self._stream, ssl.SSLSocket) and not self._stream.pending():
            self._arrivals.poll()
        self._check_not_ended()
        kind = self.receive(1)
        # Linux still delivers a message that arrives after `end` and before this thread wakes up.
        self._check_not_ended()
        return kind

    def _check_not_ended(self) -> None:
        if self.end_reason:
            raise ConnectionError(self.end_reason)

    def receive(self, size: int) -> bytes:
        """Wait for exactly `size` bytes."""
        content = bytearray()
        while len(content) < size:
            if not (chunk := self._timed_stream().recv(min(size - len(content), CHUNK_BYTES))):
                raise ConnectionError("the client has closed the connection")
            content += chunk
        return bytes(content)

    def receive_fields(self, bytes_max: int) -> Fields:
        """Receive a message's length and content. Raise PostgresError if the length is not allowed."""
        return Fields(self.receive(self._receive_size(bytes_max) - 4))

    def receive_or_skip(self, bytes_max: int) -> Fields | None:
        """Receive a message's length and content. If the message is too large, discard it and return None."""
        size = self._receive_size(max(bytes_max, _SKIPPED_BYTES_MAX))
        if size <= bytes_max:
            return Fields(self.receive(size - 4))
        for start in range(4, size, CHUNK_BYTES):
            self.receive(min(size - start, CHUNK_BYTES))
        return None

    def _receive_size(self, bytes_max: int) -> int:
        size = int.from_bytes(self.receive(4))
        if not 4 <= size <= bytes_max:
            raise PostgresError(SqlState.PROTOCOL_VIOLATION, f"a message has {size} bytes; the limit is {bytes_max}")
        return size

    def send(self, content: bytes | memoryview) -> None:
        """Buffer bytes for the client. If the buffer is full, wait until the socket has taken them."""
        for start in range(0, len(content), CHUNK_BYTES):
            self._unsent += content[start : start + CHUNK_BYTES]
            if len(self._unsent) >= CHUNK_BYTES:
                self.flush()

    def flush(self) -> None:
        unsent = self._unsent
        self._unsent = bytearray()
        self._timed_stream().sendall(unsent)

    def is_disconnected(self) -> bool:
        return bool(self.end_reason or self._hangups.poll(0))

    def end(self, reason: str) -> None:
        """Make the client's thread stop receiving, so that it sends the reason. Any thread may call this method.

        A client that does not read is disconnected after a short time.
        """
        with self._ending:
            if not self.end_reason:
                self.end_reason = reason
                self._end_timer.start()
                self._shut_down(socket.SHUT_RD)

    def close(self, last_message: bytes) -> None:
        """Send a last message if the client is still there, and close the socket."""
        with self._tcp, self._stream, suppress(OSError):
            self.send(last_message)
            self.flush()
        self._end_timer.cancel()

    def _shut_down(self, directions: int) -> None:
        with suppress(OSError):
            self._tcp.shutdown(directions)

    def _timed_stream(self) -> socket.socket:
        """Return the socket, with the time until the deadline as its timeout."""
        self._stream.settimeout(None if self.deadline_s is None else max(self.deadline_s - time.monotonic(), 0))
        return self._stream
