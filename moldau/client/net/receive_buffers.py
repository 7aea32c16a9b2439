"""Provides the memory that responses are read into."""

from __future__ import annotations

import ctypes

# Large responses are read into uninitialized memory. `bytearray(size)` would fill the buffer with zeros first, which
# adds about 50% to the time for receiving the response.
_UNCLEARED_FROM_BYTES = 1 << 16
_uncleared_bytearray = ctypes.PYFUNCTYPE(ctypes.py_object, ctypes.c_char_p, ctypes.c_ssize_t)(
    ("PyByteArray_FromStringAndSize", ctypes.pythonapi)
)
_REUSED_FROM_BYTES = 1 << 20


def new_buffer(size: int) -> bytearray:
    """Return a buffer with unspecified content."""
    buffer: bytearray = bytearray(size) if size < _UNCLEARED_FROM_BYTES else _uncleared_bytearray(None, size)
    return buffer


class ReusedBuffer:
    """Gives consecutive large responses the same memory, if nothing refers to the previous one any more.

    A freed buffer of this size goes back to the system, which must map and zero it again for the next response.
    """

    def __init__(self) -> None:
        self._kept: bytearray | None = None

    def take(self, size: int) -> bytearray | memoryview:
        """Return a buffer with unspecified content. A small size releases the kept memory."""
        if size < _REUSED_FROM_BYTES:
            self.release()
            return new_buffer(size)
        if self._kept is None or not size <= len(self._kept) <= 2 * size or _has_views(self._kept):
            self.release()
            self._kept = new_buffer(size + size // 8)  # The next response may be a little larger.
        return memoryview(self._kept)[:size]

    def release(self) -> None:
        self._kept = None


def _has_views(buffer: bytearray) -> bool:
    """Return whether a view of the buffer exists. Python does not allow resizing such a buffer."""
    try:
        buffer.append(buffer.pop())
    except BufferError:
        return True
    return False
