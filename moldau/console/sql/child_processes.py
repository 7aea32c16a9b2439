"""Starts and ends the child processes that run SQL queries.

Each process runs a single query, and receives the user's login only together with that query. Starting a process takes
longer than most queries, so a spare process is started after each query and kept for a few minutes.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from tempfile import TemporaryDirectory
from threading import Lock, Timer

COMMAND = (sys.executable, "-P", "-m", "moldau.console.sql")
SPARE_S = 300.0


class _Child:
    """A query process and its temporary directory. The parent removes the directory, since a killed child cannot."""

    def __init__(self, command: Sequence[str]) -> None:
        self._directory = TemporaryDirectory(prefix="moldau-sql-")
        self.process = subprocess.Popen(
            [*command, str(os.getpid())],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env={**os.environ, "TMPDIR": self._directory.name},
            start_new_session=True,  # so that Ctrl-C in the terminal reaches only the console
        )

    def close(self) -> None:
        with self._directory, self.process:
            self.process.kill()


class ChildProcesses:
    """Hands out a fresh process for each SQL query, and keeps one spare ready. It is thread-safe."""

    def __init__(self, command: Sequence[str] = COMMAND) -> None:
        self._command = command
        # One long-lived thread starts all children, because on Linux a child is killed when its parent thread exits.
        self._starter = ThreadPoolExecutor(1, "sql starter")
        self._spare: tuple[_Child, Timer] | None = None
        self._lock = Lock()

    @contextmanager
    def take(self) -> Iterator[subprocess.Popen[bytes]]:
        """Yield a process that is ready for a query. Afterwards, kill it and start a spare for the next query.

        Errors in starting the spare are ignored. If the cause persists, the next query reports it.
        """
        try:
            with closing(self._take_spare() or self._start()) as child:
                yield child.process
        finally:
            with suppress(OSError, RuntimeError):
                self._start_spare()

    def close(self) -> None:
        self._starter.shutdown()
        self._end_spare()

    def _start(self) -> _Child:
        return self._starter.submit(_Child, self._command).result()

    def _start_spare(self) -> None:
        """Start an idle process for the next SQL query, unless there already is one."""
        with self._lock:
            if self._spare is None:
                expiry = Timer(SPARE_S, self._end_spare)
                expiry.daemon = True
                self._spare = self._start(), expiry
                expiry.start()

    def _take_spare(self) -> _Child | None:
        """Take the spare process for a SQL query. Return None if no spare process is alive."""
        with self._lock:
            if self._spare is None:
                return None
            (child, expiry), self._spare = self._spare, None
        expiry.cancel()
        if child.process.poll() is None:
            return child
        child.close()
        return None

    def _end_spare(self) -> None:
        if child := self._take_spare():
            child.close()
