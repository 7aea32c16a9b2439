"""Starts a query process, and supervises its jobs.

The limits are enforced from outside, because DuckDB does not count all its memory and cannot interrupt every function.
"""

from __future__ import annotations

import json
import math
import os
import pickle
import re
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec

from moldau.client.pipeline.failed_feeds import FEEDS_DIR
from moldau.core.base import macos
from moldau.serialization.masks.rules import TopicMask
from moldau.sql.errors import LimitExceeded, QueryCancelled
from moldau.sql.service.frames import HEADER, PAYLOAD_BYTES_MAX, Kind, frame
from moldau.sql.service.kernel_cache import KernelCacheCopy
from moldau.sql.service.limits import SqlLimits
from moldau.sql.service.logins import ProcessLogin
from moldau.sql.service.sandbox import Access

WATCH_S = 0.02  # how often limits and cancellation are checked; a result does not wait for this
INTERRUPT_S = 1.0  # a process is killed if its job has not stopped this long after the interrupt
_PROGRESS_EVERY_S = 0.2
# A query process inherits only the variables that start like this. Other variables may hold secrets.
_INHERITED = (
    "PYTHON",
    "LD_LIBRARY_PATH",
    "LC_",
    "NUMBA_",
    "SSL_CERT_",
    "OPENSSL_CONF",
    "MOLDAU_PROTOBUF_INDEXES",
    FEEDS_DIR,
)


class QueryProcess:
    """A child process that runs queries, and its temporary directory. If `access` is None, it has no sandbox.

    `is_reusable` is false from the start of a job until the process has ended that job in good order.
    """

    def __init__(self, command: Sequence[str], access: Access | None) -> None:
        self.access = access
        self.login: ProcessLogin | None = None
        self.is_reusable = False
        self.idle_bytes = 0  # the memory that the process kept after its last job
        self._received = bytearray()
        self._directory = TemporaryDirectory(prefix="moldau-sql-", ignore_cleanup_errors=True)
        inherited = {name: text for name, text in os.environ.items() if name.startswith(_INHERITED)}
        self._kernel_directory = Path(self._directory.name, "kernels")
        self._kernels: KernelCacheCopy | None = None
        if access:
            inherited["NUMBA_CACHE_DIR"] = str(self._kernel_directory)
        self._socket, child_end = socket.socketpair()
        with child_end:
            self.child = subprocess.Popen(
                [*command, str(os.getpid()), json.dumps(access)],
                stdin=child_end.fileno(),
                stdout=subprocess.DEVNULL,
                env={**inherited, "HOME": os.path.expanduser("~"), "TMPDIR": self._directory.name},
                start_new_session=True,  # so that Ctrl-C in the terminal reaches only the parent
            )

    def close(self) -> None:
        with self._directory, self._socket, self.child:
            self.child.kill()

    def run(
        self,
        request: bytes,
        limits: SqlLimits,
        stop_reason: Callable[[], str],
        on_progress: Callable[[int, int], None],
        mask_of: Callable[[str], TopicMask],
    ) -> Iterator[bytearray]:
        """Send the frames in `request`, which start a job, and yield the job's output in pieces.

        Once `stop_reason` returns a text, interrupt the job and raise QueryCancelled. Raise LimitExceeded at the memory
        limit. Raise OSError or msgspec.DecodeError if the process fails.
        """
        self.is_reusable = False
        # Copy Numba's shared cache at the first job, and not at startup. The cache may have been filled while this
        # process was waiting for a job.
        if self._kernels is None:
            self._kernels = KernelCacheCopy(self._kernel_directory)
        self._send(request, limits.timeout_s)
        watched_s = reported_s = time.monotonic()
        reason = ""
        kill_s = math.inf
        while (now_s := time.monotonic()) < kill_s:
            kind, payload = self._receive()
            if kind == Kind.DONE:
                # Do not reuse a process that has kept most of its memory, or the next query would reach the limit.
                self.idle_bytes = self._resident_bytes()
                self.is_reusable = self.idle_bytes < limits.memory_bytes * 0.75
                break
            is_due = now_s - watched_s >= WATCH_S
            if kind == Kind.OUT_OF_MEMORY or (is_due and self._resident_bytes() > limits.memory_bytes):
                raise LimitExceeded(limits.memory_message)
            if kind == Kind.OUTPUT:
                yield payload
            elif kind == Kind.PROGRESS:
                on_progress(*msgspec.json.decode(payload, type=tuple[int, int]))
            elif kind == Kind.MASK:
                mask = mask_of(msgspec.json.decode(payload, type=str))
                self._send(frame(Kind.MASK, pickle.dumps(mask)), limits.timeout_s)
            if is_due:
                watched_s = now_s
                if reason := reason or stop_reason():
                    kill_s = min(kill_s, now_s + INTERRUPT_S)
                    self._socket.sendall(frame(Kind.CANCEL))  # repeated, because the query may not have begun yet
            if now_s - reported_s >= _PROGRESS_EVERY_S:
                # Send no further progress request until this one gets a response. Otherwise unread requests could fill
                # the socket while the child is busy.
                reported_s = math.inf
                self._socket.sendall(frame(Kind.PROGRESS))
                self._kernels.fill_shared_if_needed()
            elif kind == Kind.PROGRESS:
                reported_s = now_s
        if reason:
            raise QueryCancelled(reason)

    def _send(self, frames: bytes, timeout_s: float) -> None:
        """Send frames that may be too large for the socket's buffer."""
        self._socket.settimeout(timeout_s)
        self._socket.sendall(frames)
        self._socket.settimeout(WATCH_S)

    def _receive(self) -> tuple[int | None, bytearray]:
        """Return the kind and payload of the next buffered frame.

        If no complete frame is buffered, read from the socket once, and return None as the kind.
        """
        if len(self._received) >= HEADER.size:
            kind, length = HEADER.unpack_from(self._received)
            if length > PAYLOAD_BYTES_MAX:
                raise ChildProcessError(f"the query process sent a frame of {length} bytes")
            if len(self._received) >= (end := HEADER.size + length):
                payload = self._received[HEADER.size : end]
                del self._received[:end]
                return kind, payload
        with suppress(TimeoutError):
            if not (data := self._socket.recv(1 << 16)):
                raise ChildProcessError(f"the query process ended with status {self.child.wait(1)}")
            self._received += data
        return None, bytearray()

    def _resident_bytes(self) -> int:
        """Return the process's memory. Mapped files do not count, because all processes share the large libraries."""
        try:
            status = Path(f"/proc/{self.child.pid}/status").read_bytes()
            sizes = {name: int(size) << 10 for name, size in re.findall(rb"(?m)^(\w+):\s+(\d+) kB", status)}
            return sizes.get(b"VmRSS", 0) - sizes.get(b"RssFile", 0)
        except OSError:
            return (macos.process_memory(self.child.pid) or (0, 0))[1]
