r"""A connection under TLS, with the face of an asyncio transport as far as sessions use it.

OpenSSL works on memory: what came is received at once, whatever records it is cut into (librdkafka begins a new one
every two kilobytes), and decrypted straight into the buffer that the protocol names. Of a half-sent record a peer can
make us hold what OpenSSL holds of it, 16 KB. OpenSSL gets no more than PORTION_BYTES at once: its buffers never shrink.
Of a large request the kernel gathers RECEIVE_THRESHOLD_BYTES before it wakes us: a wake-up for every record costs both
ends.

    handshake --done--> open --close()--> closed (with close_notify)
        \_______________________\--abort(), errors--> closed

Never here: certificates and who may come in (`core.server.tls`), how answers are gathered (`secure_outbox`).
"""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections.abc import Callable
from functools import partial
from typing import Any

from moldau.core.base.options import KIB
from moldau.core.net.secure_outbox import PORTION_BYTES, Scratch, SecureOutbox

log = logging.getLogger("moldau.server")

# Called once: with nothing when the connection is secured, with the reason when it ends before. Raises PermissionError
# for a peer that may not come in.
HandshakeEnded = Callable[[str], None]
GONE = "the client went away"
PORTIONS_MAX = 16  # received in one turn: a peer may cut records so small that each costs more than it holds
RECEIVE_THRESHOLD_BYTES = 64 * KIB
BULK_BYTES = 4 * KIB  # came in one turn: more of the same request may follow
POLL_SECONDS = 1.0  # how often we look by ourselves meanwhile: who sends slowly is not silent
UNSENT_PIECES_MAX = 100  # alerts and the like that wait for a peer that does not read

# How OpenSSL says that something else came.
_NO_TLS = frozenset({"WRONG_VERSION_NUMBER", "HTTP_REQUEST", "HTTPS_PROXY_REQUEST"})


class SecureTransport:
    """`protocol` hears of bytes after the handshake, and of the end; of the beginning whoever made this tells it."""

    __slots__ = (
        "_closing",
        "_incoming",
        "_loop",
        "_missing",
        "_on_settled",
        "_outgoing",
        "_paused",
        "_peer",
        "_polling",
        "_protocol",
        "_reading",
        "_receive_threshold",
        "_socket",
        "_unsent",
        "scratch",
        "secured",
        "tls",
    )

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        connection: socket.socket,
        context: ssl.SSLContext,
        protocol: asyncio.BufferedProtocol,
        scratch: Scratch,
        missing: Callable[[], int] = int,
    ) -> None:
        """`connection` does not block; it is closed here. `missing`: bytes that the peer still owes `protocol`."""
        self._loop = loop
        self._socket = connection
        self._peer = _address(connection.getpeername)
        self._protocol = protocol
        self.scratch = scratch
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._unsent: list[bytes | memoryview] = []  # encrypted, and not taken by the socket yet
        self._on_settled: HandshakeEnded | None = None
        self._missing = missing
        self._receive_threshold = 1  # bytes that the kernel wakes us for
        self._polling = False
        self._paused = False
        self._reading = False  # the loop watches for bytes
        self._closing = False
        self.secured = False

    def begin(self, on_settled: HandshakeEnded) -> None:
        """Shake hands, and from then on hand over what comes. Who has to wait for his turn costs nothing until then."""
        self._on_settled = on_settled
        if not self._paused:
            self._watch(True)

    # -- the face of a transport

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """As asyncio's transports: `socket`, `peername`, `sockname`; and `outbox`, what makes the way out."""
        if name == "socket":
            return self._socket
        if name == "outbox":
            return partial(SecureOutbox, self)
        if name == "peername":
            return self._peer
        return _address(self._socket.getsockname) if name == "sockname" else default

    def is_closing(self) -> bool:
        return self._closing

    def pause_reading(self) -> None:
        self._paused = True
        if self.secured:
            self._watch(False)

    def resume_reading(self) -> None:
        if self._paused and not self._closing:
            self._paused = False
            self._watch(True)
            if self.secured:
                self._loop.call_soon(self._readable)  # nobody else tells of bytes that came before the pause

    def close(self) -> None:
        """Say goodbye and end."""
        if not self._closing and self.secured:
            try:
                self.tls.unwrap()
            except (OSError, ValueError):
                pass  # who does not answer the goodbye was told nevertheless
            self._flush_or_abort()
        self.abort()

    def abort(self) -> None:
        """End at once."""
        if not self._closing:
            self._closing = True
            self._watch(False)
            self._loop.call_soon(self._lost)

    def _lost(self) -> None:
        try:
            self._end_handshake(GONE)
        finally:
            self._protocol.connection_lost(None)
            self._socket.close()
            # OpenSSL holds tens of kilobytes, and sessions and transports know each other: not the collector's to free.
            del self.tls, self._incoming, self._outgoing

    def _end_handshake(self, problem: str) -> None:
        on_settled, self._on_settled = self._on_settled, None
        if on_settled is not None:
            on_settled(problem)

    # -- sending

    def encrypt(self, data: bytes | memoryview) -> None:
        """Put `data` behind what the socket has not taken yet. Raises OSError."""
        for at in range(0, len(data), PORTION_BYTES):
            self.tls.write(data if len(data) <= PORTION_BYTES else data[at : at + PORTION_BYTES])
            self._unsent.append(self._outgoing.read())

    def flush(self) -> bool:
        """Have the socket take what is encrypted; False when it is full. Raises OSError."""
        left = self._unsent
        while left:
            try:
                sent = self._socket.send(left[0]) if len(left) == 1 else self._socket.sendmsg(left)
            except BlockingIOError:
                return False
            while left and sent >= len(left[0]):
                sent -= len(left.pop(0))
            if sent:
                left[0] = memoryview(left[0])[sent:]
        return True

    def _flush_or_abort(self) -> None:
        """Send what OpenSSL says by itself; what waits for a full socket leaves with the next answer."""
        if self._outgoing.pending:
            self._unsent.append(self._outgoing.read())
            try:
                gone = self.flush()
            except OSError:
                gone = False
                self.abort()
            if not gone and len(self._unsent) > UNSENT_PIECES_MAX:
                self.abort()

    # -- receiving

    def _watch(self, wanted: bool) -> None:
        if wanted and not self._reading:
            self._loop.add_reader(self._socket, self._readable)
        elif not wanted and self._reading:
            self._loop.remove_reader(self._socket)
        self._reading = wanted

    def _readable(self) -> None:
        """Hand on what came, one buffer of the protocol at a time: others have their turn in between."""
        if self._closing:
            return
        if not self.secured:
            self._shake_hands()
            if not self.secured or self._closing:  # who may not come in gets no answer, whatever came already
                return
        if self._paused:  # before the handshake was over, which had to be read
            self._watch(False)
            return
        room = memoryview(self._protocol.get_buffer(-1))
        filled, ended = self._fill(room)
        if filled:
            self._protocol.buffer_updated(filled)
            if filled >= BULK_BYTES or self._receive_threshold > 1:
                self._adapt_threshold()
        if self._outgoing.pending:
            self._flush_or_abort()
        if ended:
            self.abort()
        elif filled == len(room) or self._incoming.pending:
            self._loop.call_soon(self._readable)

    def _adapt_threshold(self) -> None:
        """Be woken for RECEIVE_THRESHOLD_BYTES as long as more than that is sure to come."""
        threshold = RECEIVE_THRESHOLD_BYTES if self._missing() >= 2 * RECEIVE_THRESHOLD_BYTES else 1
        if threshold == self._receive_threshold or self._closing:
            return
        try:
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, threshold)
        except OSError:
            return  # not every system can
        self._receive_threshold = threshold
        if threshold > 1 and not self._polling:
            self._polling = True
            self._loop.call_later(POLL_SECONDS, self._poll)

    def _poll(self) -> None:
        self._polling = self._receive_threshold > 1 and not self._closing
        if self._polling:
            self._loop.call_later(POLL_SECONDS, self._poll)
            if not self._paused:
                self._readable()

    def _shake_hands(self) -> None:
        """Go on with the handshake as far as the peer has come."""
        there = self._receive()
        try:
            self.tls.do_handshake()
            self._end_handshake("")
            self.secured = True
        except ssl.SSLWantReadError:
            if there < 0:
                self.abort()
        except (OSError, ValueError) as error:
            self._end_handshake(_reason(error))
            self._flush_or_abort()
            self.abort()
            return
        except Exception:
            log.exception("closing a connection: it could not be found out who comes")
            self.abort()
            return
        self._flush_or_abort()

    def _receive(self) -> int:
        """Take what the socket has, a portion at most: how many bytes; 0 for nothing yet, -1 when nothing follows."""
        room = self.scratch.received
        try:
            size = self._socket.recv_into(room)
        except BlockingIOError:
            return 0
        except OSError:
            return -1
        if not size:
            return -1
        self._incoming.write(room[:size])
        return size

    def _fill(self, room: memoryview) -> tuple[int, bool]:
        """Decrypt into `room` until it is full or nothing is left; how many bytes, and whether nothing follows."""
        read, incoming, wanted = self.tls.read, self._incoming, len(room)
        filled = 0
        came, portions = PORTION_BYTES, 0
        rest = self.tls.pending() > 0  # of a record that the last room was too small for
        while filled < wanted:
            if rest or incoming.pending:
                rest = False
                try:
                    size: int = read(wanted - filled, room[filled:] if filled else room)  # type: ignore[assignment]
                except ssl.SSLWantReadError:
                    continue  # half a record: OpenSSL has it now
                except (OSError, ValueError):
                    return filled, True
                if not size:
                    return filled, True
                filled += size
            elif came < PORTION_BYTES or portions == PORTIONS_MAX:
                return filled, False
            else:
                portions += 1
                came = self._receive()
                if came <= 0:
                    return filled, came < 0
        return filled, False


def _address(ask: Callable[[], Any]) -> Any:
    try:
        return ask()
    except OSError:
        return None  # it is gone already


def _reason(error: Exception) -> str:
    """What went wrong, without OpenSSL's places in its own code."""
    reason = str(getattr(error, "reason", None) or error or type(error).__name__)
    return "the client speaks no TLS" if reason in _NO_TLS else reason.lower().replace("_", " ")


class Acceptor(asyncio.Protocol):
    """Takes a connection that the loop accepted out of its hands: OpenSSL needs the socket for itself."""

    def __init__(self, take: Callable[[socket.socket], None]) -> None:
        self._take = take

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport) or hasattr(transport, "abort")
        taken: socket.socket | None = None
        try:
            taken = transport.get_extra_info("socket").dup()
        except OSError:
            log.warning("no descriptor is left for a connection")
        transport.abort()
        if taken is not None:
            taken.setblocking(False)
            self._take(taken)
