"""Receive buffers and their memory budget, shared by all connections of one loop.

A frame is an int32 size followed by that many bytes. Complete frames are passed on as views of one shared buffer, and
are valid only during the call. A partial frame moves to a separate buffer that counts against a `MemoryBudget`. That
buffer grows only as bytes arrive, so declaring a huge size allocates nothing.

Bytes that were already received always count, even if they exceed the budget. While the budget is exceeded, connections
read only small amounts. Partial frames could use up the whole budget and then wait for each other forever. To prevent
that, part of the budget is a reserve, with which one frame at a time can complete. No other frame's buffer grows
meanwhile.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Callable

from moldau.core.base.errors import CorruptData
from moldau.core.base.options import KIB, MIB

SIZE = struct.Struct(">i")
_TLS_HANDSHAKE = b"\x16\x03"
_HTTP_METHODS = (b"GET ", b"HEAD", b"POST", b"PUT ")
SHARED_BYTES = 256 * KIB
# A reduced size for socket reads. It is used while the memory budget is exceeded. It is also used for the first read of
# a frame that is probably large.
SCARCE_BYTES = 4 * KIB
POOLED_BYTES = MIB + 16 * KIB  # fits a Produce request with one batch of librdkafka's default size
POOLED_MAX = 8
FIRST_BYTES = 4 * KIB
# Keeps slow senders from holding memory that other connections wait for. A frame then counts as stalled if fewer than
# this many bytes arrive within the stall timeout.
FAIR_BYTES = 256 * KIB
GROWTH = 4

Retry = Callable[[], bool]


class MemoryBudget:
    """A shared limit on bytes, with a FIFO queue of waiters."""

    __slots__ = ("_line", "limit", "on_exceeded", "used")

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.used = 0
        self.on_exceeded: Callable[[], None] | None = None
        self._line: deque[Retry] = deque()

    @property
    def exceeded(self) -> bool:
        return self.used > self.limit

    @property
    def contended(self) -> bool:
        return bool(self._line)

    def charge(self, size: int) -> None:
        """Count bytes that are already allocated, and call `on_exceeded` if they exceed the limit."""
        self.used += size
        if self.used > self.limit and self.on_exceeded is not None:
            self.on_exceeded()

    def give_back(self, size: int) -> None:
        """Release bytes and retry the waiters in order."""
        self.used -= size
        line = self._line
        while line and line[0]():
            line.popleft()

    def wait(self, retry: Retry) -> None:
        """Call `retry` whenever bytes are released, until it returns True."""
        self._line.append(retry)

    def stop_waiting(self, retry: Retry) -> None:
        self._line.remove(retry)


class ReceivePool:
    """The shared buffer, the budget for partial frames, and a pool of large buffers."""

    __slots__ = ("_common", "_first", "_free", "budget", "frame_max", "room", "shared", "shared_view", "small_room")

    def __init__(self, budget: MemoryBudget, frame_max: int, shared_bytes: int = SHARED_BYTES) -> None:
        self.budget = budget
        self.frame_max = frame_max
        self.shared = bytearray(shared_bytes)
        self.shared_view = memoryview(self.shared)
        self.room = self.shared_view  # the part that the next read may fill
        self.small_room = self.shared_view[:SCARCE_BYTES]
        self._free: list[bytearray] = []
        self._common = budget.limit - min(frame_max, budget.limit // 2)
        self._first: object = None  # the frame that may use the budget's reserve

    def acquire(self, capacity: int) -> bytearray:
        """Return a buffer of at least `capacity` bytes, with undefined content."""
        if FIRST_BYTES < capacity <= POOLED_BYTES and self._free:
            return self._free.pop()
        return bytearray(capacity)

    def release(self, buffer: bytearray) -> None:
        """Take back a buffer, and keep it for reuse if it has the standard large size."""
        if len(buffer) == POOLED_BYTES and len(self._free) < POOLED_MAX:
            self._free.append(buffer)

    def affords(self, size: int) -> bool:
        """Return whether `size` more bytes fit into the unreserved part of the budget."""
        return self.budget.used + size <= self._common

    def take(self, size: int, who: object) -> bool:
        """Try to take `size` bytes of the budget for the frame `who`, and return whether that succeeded.

        Only one frame at a time may use the reserved part of the budget.
        """
        if not self.affords(size):
            if self._first is not None and self._first is not who:
                return False
            self._first = who
        self.charge(size)
        return True

    def charge(self, size: int) -> None:
        """Count `size` bytes against the budget, and switch to small reads if it is exceeded."""
        self.budget.charge(size)
        if self.budget.exceeded:
            self.room = self.small_room

    def give_back(self, size: int, who: object = None) -> None:
        """Return `size` bytes to the budget. If the frame `who` was using the reserve, free it for another frame."""
        if who is not None and self._first is who:
            self._first = None
        self.budget.give_back(size)
        if not self.budget.exceeded:
            self.room = self.shared_view


class PartialFrame:
    """Collects an incomplete frame in a growing buffer that counts against the memory budget."""

    __slots__ = ("_buffer", "_charged", "_needed", "_pool", "_seen", "_seen_ms", "filled")

    def __init__(self, pool: ReceivePool, start: memoryview) -> None:
        """Allocate a buffer for a partly received frame. `start` has the bytes received so far."""
        self._pool = pool
        self.filled = len(start)
        self._needed = SIZE.size
        # Used to detect a stalled sender. It is the number of bytes that had arrived at the time `_seen_ms`.
        self._seen = -1
        self._seen_ms = 0
        capacity = FIRST_BYTES
        if self.filled > capacity:
            capacity = max(self.filled, min(POOLED_BYTES, GROWTH * self.filled))
            if not pool.affords(capacity):
                capacity = self.filled
        self._buffer = pool.acquire(capacity)
        self._charged = len(self._buffer)
        pool.charge(self._charged)
        memoryview(self._buffer)[: self.filled] = start  # assigning to the bytearray would copy twice
        self._learn_size()

    @property
    def complete(self) -> bool:
        return self.filled >= self._needed > SIZE.size

    @property
    def missing(self) -> int:
        """Bytes still to be received, as far as known."""
        return self._needed - self.filled

    @property
    def frame(self) -> memoryview:
        """The complete frame without its size prefix."""
        return memoryview(self._buffer)[SIZE.size : self._needed]

    def reserve(self) -> bool:
        """Grow the buffer if it is full. Return False if the caller must wait for the memory budget."""
        capacity = len(self._buffer)
        if self.filled < capacity or self.filled >= self._needed:
            return True
        larger = min(self._needed, capacity * GROWTH)
        if POOLED_BYTES >= larger > FIRST_BYTES * GROWTH:
            larger = POOLED_BYTES
        if not self._pool.take(larger - capacity, self):
            return False
        grown = self._pool.acquire(larger)
        if len(grown) > larger:
            self._pool.charge(len(grown) - larger)
        memoryview(grown)[: self.filled] = memoryview(self._buffer)[: self.filled]
        self._pool.release(self._buffer)
        self._buffer = grown
        self._charged = len(grown)
        return True

    def view(self) -> memoryview:
        """Return the space for the next read, which never extends past the end of this frame."""
        return memoryview(self._buffer)[self.filled : min(self._needed, len(self._buffer))]

    def received(self, size: int) -> None:
        """Record that `size` bytes were read into `view`. Raise CorruptData for an impossible frame size."""
        self.filled += size
        self._learn_size()

    def too_slow(self, now_ms: int, within_ms: int) -> bool:
        """Return whether this frame arrives too slowly while other connections wait for memory.

        Call it periodically. It measures the progress over periods of `within_ms`.
        """
        if self._seen < 0 or not self._pool.budget.contended:
            self._seen = self.filled
            self._seen_ms = now_ms
        elif now_ms - self._seen_ms > within_ms:
            if self.filled - self._seen < FAIR_BYTES:
                return True
            self._seen = self.filled
            self._seen_ms = now_ms
        return False

    def close(self) -> None:
        """Give the buffer and its budget back."""
        self._pool.release(self._buffer)
        self._buffer = bytearray()
        charged = self._charged
        self._charged = 0
        if charged:
            self._pool.give_back(charged, self)

    def _learn_size(self) -> None:
        """Read the frame's size prefix as soon as it has arrived."""
        if self._needed == SIZE.size and self.filled >= SIZE.size:
            self._needed = SIZE.size + frame_size(self._buffer, 0, self._pool.frame_max)


class UnhandledBytes:
    """Holds a connection's received bytes until they are handled. The bytes count against the receive budget."""

    __slots__ = ("_on_room", "_pool", "backlog", "partial")

    def __init__(self, pool: ReceivePool) -> None:
        self._pool = pool
        self._on_room: Callable[[], None] | None = None
        self.partial: PartialFrame | None = None
        self.backlog: bytes | memoryview = b""  # frames that were left when reading paused

    @property
    def awaits_memory(self) -> bool:
        """Whether the partial frame waits for room in the budget."""
        return self._on_room is not None

    def begin_frame(self, start: memoryview) -> None:
        self.partial = PartialFrame(self._pool, start)

    def end_frame(self) -> None:
        """Hand the complete frame over to the caller, who closes it."""
        self.partial = None

    def reserve(self, on_room: Callable[[], None]) -> bool:
        """Reserve memory for the next bytes of the partial frame.

        If no memory is available, return False and call `on_room` once it has been reserved.
        """
        if self.partial is None or self.partial.reserve():
            return True
        self._on_room = on_room
        self._pool.budget.wait(self._retry)
        return False

    def _retry(self) -> bool:
        """Try again to reserve memory for the partial frame. On success, call the waiting callback and return True."""
        if self.partial is not None and not self.partial.reserve():
            return False
        on_room = self._on_room
        self._on_room = None
        if on_room is not None:
            on_room()
        return True

    def keep(self, rest: memoryview) -> None:
        """Keep unhandled frames for later.

        The bytes are normally copied, because the shared buffer will be overwritten. But `rest` may already be a view
        of an earlier copy. Such a view is kept as it is, until it covers at most half of that copy. Then it is copied
        again.
        """
        if rest:
            whole = rest.obj
            self.backlog = rest if type(whole) is bytes and 2 * len(rest) > len(whole) else bytes(rest)
            self._pool.charge(len(rest))

    def take_backlog(self) -> bytes | memoryview:
        """Take the connection's received but unhandled bytes, and release their share of the memory budget."""
        backlog = self.backlog
        self.backlog = b""
        if backlog:
            self._pool.give_back(len(backlog))
        return backlog

    def discard(self) -> None:
        """Drop all unhandled bytes and return their memory to the budget."""
        if self._on_room is not None:
            self._on_room = None
            self._pool.budget.stop_waiting(self._retry)
        if self.partial is not None:
            self.partial.close()
            self.partial = None
        self.take_backlog()


def frame_size(buffer: bytearray | memoryview, at: int, frame_max: int) -> int:
    """Return the declared size of a frame. Raise CorruptData if it is out of range."""
    size: int = SIZE.unpack_from(buffer, at)[0]
    if not 0 < size <= frame_max:
        raise invalid_frame_size(size, frame_max)
    return size


def invalid_frame_size(size: int, frame_max: int) -> CorruptData:
    """Return the error for a frame size, and name the protocol if the size is the start of a TLS or HTTP request."""
    text = f"a frame of {size} bytes is invalid; the size must be 1 to {frame_max}"
    start = SIZE.pack(size)
    if start.startswith(_TLS_HANDSHAKE):
        text += ". The client seems to use TLS, which this listener does not"
    elif start in _HTTP_METHODS:
        text += ". The client seems to use HTTP, but this listener serves Kafka's protocol"
    return CorruptData(text)
