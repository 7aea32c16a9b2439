"""A child process that exchanges lines with the broker's event loop."""

from __future__ import annotations

import asyncio
import socket
import subprocess
import threading
from collections.abc import Callable

from moldau.core.base.executors import do_nothing
from moldau.core.server.subprocesses.recompression_pool import child_environment


class ChildPipes(asyncio.Protocol):
    """Runs a child process and exchanges lines with it over its stdin and stdout.

    The child is started with `subprocess`, which takes 3 ms. uvloop would fork the whole broker, which takes 45 ms or
    more for a broker that uses 800 MB.

    Both streams use one socket instead of pipes, because uvloop closes a pipe's descriptor twice. The second close
    could hit a file that another thread has opened in the meantime.
    """

    def __init__(
        self,
        command: tuple[str, ...],
        on_line: Callable[[ChildPipes, bytes], None],
        on_end: Callable[[ChildPipes], None],
        on_drained: Callable[[], None] = do_nothing,
    ) -> None:
        """Start the child process, or raise OSError. `on_drained` is called when `is_full` turns false."""
        self.is_full = False  # whether sent lines wait in this process's memory
        self._on_drained = on_drained
        self._on_line = on_line
        self._on_end = on_end
        self._partial: list[bytes] = []  # the pieces of an incomplete line, which can be megabytes long
        self._transport: asyncio.Transport | None = None
        # The cleaner identifies record keys by their hashes, so the hashes must not be predictable.
        environment = {**child_environment(), "PYTHONHASHSEED": "random"}
        self._socket, theirs = socket.socketpair()
        try:
            with theirs:
                self.popen = subprocess.Popen(command, stdin=theirs.fileno(), stdout=theirs.fileno(), env=environment)
        except OSError:
            self._socket.close()
            raise

    async def connect(self, loop: asyncio.AbstractEventLoop) -> None:
        """Attach the child's socket to the event loop. If that fails, kill the child and raise OSError."""
        try:
            self._transport, _ = await loop.create_unix_connection(lambda: self, sock=self._socket)
        except BaseException:
            self.popen.kill()
            raise

    def data_received(self, data: bytes) -> None:
        *ends, rest = data.split(b"\n")
        for end in ends:
            line = b"".join([*self._partial, end])
            self._partial = []
            self._on_line(self, line)
        if rest:
            self._partial.append(rest)

    def connection_lost(self, _: Exception | None) -> None:
        self._on_end(self)

    def pause_writing(self) -> None:
        self.is_full = True

    def resume_writing(self) -> None:
        self.is_full = False
        self._on_drained()

    def send(self, line: bytes) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(line)

    def end(self) -> None:
        """Kill the process, and reap it in a thread, because a hung disk can keep it alive."""
        self.popen.kill()
        self.close()
        threading.Thread(target=self.popen.wait, name="child-exit", daemon=True).start()

    def close(self) -> None:
        if self._transport is not None:
            self._transport.abort()
        else:
            self._socket.close()
