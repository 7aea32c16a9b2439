"""Reads datagrams from a UDP socket, and counts the datagrams that the kernel dropped."""

from __future__ import annotations

import ctypes
import socket
import struct
import sys
from collections import defaultdict
from contextlib import suppress

_LARGEST = 1 << 16
_ROUND_DATAGRAMS = 2000
_ROUND_BYTES = 256 << 10
# Linux's socket statistics. The last of the nine numbers counts dropped datagrams.
_SO_MEMINFO = 55
_MEMINFO = struct.Struct("9I")

# `socket.recvfrom` releases the GIL. While the task is busy, getting it back takes 5 ms, which allows only 200
# datagrams a second. A call through PyDLL keeps the GIL, which is harmless for a non-blocking socket.
_recvfrom = ctypes.PyDLL(None).recvfrom
_recvfrom.argtypes = (ctypes.c_int, ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_void_p, ctypes.c_void_p)
_recvfrom.restype = ctypes.c_ssize_t


class DatagramReader:
    """Reads datagrams in batches from a non-blocking UDP socket."""

    def __init__(self, bound: socket.socket, buffer_bytes: int) -> None:
        """Set a UDP socket's receive buffer size, and allocate the buffers for reading datagrams."""
        with suppress(OSError):  # If the size exceeds the system's limit, Linux reduces it, but macOS raises an error.
            bound.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, buffer_bytes)
        self.socket = bound
        self._data = ctypes.create_string_buffer(_LARGEST)
        self._address = ctypes.create_string_buffer(128)
        self._address_size = ctypes.c_uint32(len(self._address))
        # The position of the IP address in a sockaddr structure.
        self._host = slice(8, 24) if bound.family == socket.AF_INET6 else slice(4, 8)
        self._drops = 0

    def read(self) -> dict[str, list[bytes]]:
        """Return a limited batch of the waiting datagrams, grouped by the sender's address."""
        by_host: defaultdict[bytes, list[bytes]] = defaultdict(list)
        data = memoryview(self._data)
        address = memoryview(self._address)[self._host]
        room = _ROUND_BYTES
        arguments = self.socket.fileno(), self._data, _LARGEST, 0, self._address, ctypes.byref(self._address_size)
        for _ in range(_ROUND_DATAGRAMS):
            if room <= 0 or (size := _recvfrom(*arguments)) < 0:
                break
            by_host[address.tobytes()].append(data[:size].tobytes())
            room -= size
        return {socket.inet_ntop(self.socket.family, host): datagrams for host, datagrams in by_host.items()}

    def new_drops(self) -> int:
        """Return how many datagrams the kernel has dropped since the last call. Only Linux reports this."""
        before = self._drops
        if sys.platform == "linux":
            with suppress(OSError, struct.error):
                self._drops = _MEMINFO.unpack(self.socket.getsockopt(socket.SOL_SOCKET, _SO_MEMINFO, _MEMINFO.size))[-1]
        return (self._drops - before) % (1 << 32)
