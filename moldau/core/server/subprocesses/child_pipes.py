"""A child process that exchanges lines with the broker's event loop."""

from __future__ import annotations

import asyncio
import contextlib
import subprocess
import threading
from collections.abc import Callable

from moldau.core.base.executors import do_nothing
from moldau.core.server.subprocesses.recompression_pool import child_environment


class _Backpressure(asyncio.BaseProtocol):
    def __init__(self, on_drained: Callable[[], None]) -> None:
        self._on_drained = on_drained
        self.is_full = False

    def pause_writing(self) -> None:
        self.is_full = True

    def resume_writing(self) -> None:
        self.is_full = False
        self._on_drained()


class ChildPipes(asyncio.Protocol):
    """The child process and its two pipes; delivers complete lines.

    Uses `subprocess`, not the loop: uvloop forks the whole broker (45 ms or more at 800 MB), while this takes 3 ms at
    any size.
    """

    def __init__(
        self,
        command: tuple[str, ...],
        on_line: Callable[[ChildPipes, bytes], None],
        on_end: Callable[[ChildPipes], None],
        on_drained: Callable[[], None] = do_nothing,
    ) -> None:
        """`on_drained` is called when `is_full` has ended. Raises OSError when it cannot be started."""
        self._backpressure = _Backpressure(on_drained)
        self._on_line = on_line
        self._on_end = on_end
        self._partial: list[bytes] = []  # a manifest is a line of megabytes
        self._stdin: asyncio.WriteTransport | None = None
        self._stdout: asyncio.ReadTransport | None = None
        environment = {**child_environment(), "PYTHONHASHSEED": "random"}  # record keys are told apart by hashes
        self.popen = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment)

    async def connect(self, loop: asyncio.AbstractEventLoop) -> None:
        """Attach the pipes to the loop. Raises OSError."""
        try:
            self._stdin, _ = await loop.connect_write_pipe(lambda: self._backpressure, self.popen.stdin)
            self._stdout, _ = await loop.connect_read_pipe(lambda: self, self.popen.stdout)
        except BaseException:
            self.popen.kill()
            raise

    def data_received(self, data: bytes) -> None:
        *ends, rest = data.split(b"\n")
        for end in ends:
            line, self._partial = b"".join([*self._partial, end]), []
            self._on_line(self, line)
        if rest:
            self._partial.append(rest)

    def connection_lost(self, _: Exception | None) -> None:
        self._on_end(self)

    @property
    def is_full(self) -> bool:
        """Whether sent lines wait in this process's memory."""
        return self._backpressure.is_full

    def send(self, line: bytes) -> None:
        if self._stdin is not None:
            self._stdin.write(line)

    def end(self) -> None:
        """Kill the process. A thread collects it, because a hung disk can keep it alive."""
        self.popen.kill()
        self.close()
        threading.Thread(target=self.popen.wait, name="child-exit", daemon=True).start()

    def close(self) -> None:
        for transport in (self._stdin, self._stdout):
            if transport is not None:
                transport.close()
        for pipe in (self.popen.stdin, self.popen.stdout):
            if pipe is not None:
                with contextlib.suppress(OSError):
                    pipe.close()
