"""Runs `journalctl -o json` as a child process, and reads its output with bounded memory.

When the worker is killed, its end of the pipe closes, and journalctl ends at its next write.
"""

from __future__ import annotations

import os
import re
import selectors
import subprocess
import time
from collections.abc import Sequence
from typing import NamedTuple

_READ_BYTES = 1 << 16
_ERROR_BYTES = 2048
# This cannot match inside a field's value, because quotes are escaped there.
_CURSOR = re.compile(rb'[{,]\s*"__CURSOR"\s*:\s*"([^"]+)"')
_CURSOR_BYTES = 512


class JournalError(Exception):
    """The journal cannot be read."""


class Oversized(NamedTuple):
    """An entry whose JSON was too long to keep."""

    cursor: str


class Journalctl:
    """A journalctl process that reads one open journal file. Failures raise JournalError."""

    def __init__(self, descriptor: int, arguments: Sequence[str], most_bytes: int) -> None:
        """Start a journalctl process that prints the entries of one open journal file as JSON."""
        self.has_ended = False
        self._most_bytes = most_bytes
        self._pending = bytearray()  # the bytes of the current entry so far
        self._is_discarding = False
        self._cursor = b""  # the cursor of the oversized entry that is being discarded
        self._errors = b""
        environment = {**os.environ, "LC_ALL": "C", "SYSTEMD_COLORS": "0", "SYSTEMD_LOG_TARGET": "console"}
        try:
            # Use a new session, so that Ctrl-C reaches only the worker. The worker then ends journalctl.
            self._process = subprocess.Popen(
                ["journalctl", "--output=json", "--no-pager", "--quiet", f"--file=/dev/fd/{descriptor}", *arguments],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                pass_fds=[descriptor],
                env=environment,
                start_new_session=True,
            )
        except OSError as error:
            raise JournalError(
                f"journalctl cannot be started: {error.strerror}; install systemd or add it to PATH"
            ) from None
        assert self._process.stdout is not None
        assert self._process.stderr is not None
        self._pipes = self._process.stdout, self._process.stderr
        self._selector = selectors.DefaultSelector()
        for pipe in self._pipes:
            self._selector.register(pipe, selectors.EVENT_READ)

    def read(self, wait_s: float, most: int) -> list[bytes | Oversized]:
        """Return the entries that journalctl has printed, waiting up to `wait_s` for the first one.

        Reading stops once the number of entries reaches the argument `most`, or their size reaches the size limit.
        Raise JournalError if journalctl has failed and no entries remain.
        """
        entries: list[bytes | Oversized] = []
        deadline = time.monotonic() + wait_s
        size = 0
        while not self.has_ended and not (entries and (len(entries) >= most or size >= self._most_bytes)):
            ready = self._selector.select(0 if entries else max(0.0, deadline - time.monotonic()))
            if not ready:
                break
            for key, _ in ready:
                data = os.read(key.fd, _READ_BYTES)
                if not data:
                    self._selector.unregister(key.fileobj)
                elif key.fileobj is self._pipes[1]:
                    self._errors = (self._errors + data)[-_ERROR_BYTES:]
                else:
                    size += len(data)
                    entries += self._entries(data)
            self.has_ended = not self._selector.get_map()
        if self.has_ended and not entries:
            self.check()
        return entries

    def check(self) -> None:
        """Wait for journalctl to exit, and raise JournalError if it has failed. Call it once `has_ended` is true."""
        if status := self._process.wait():
            raise JournalError(f"journalctl ended with status {status}: {self.take_messages() or 'no message'}")

    def take_messages(self) -> str:
        """Return what journalctl has written to standard error since the last call."""
        text = self._errors.decode(errors="replace")
        self._errors = b""
        return " ".join(text.split())

    def kill(self) -> None:
        """Kill the journalctl process. This method may be called from another thread."""
        self._process.kill()

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        self._selector.close()
        for pipe in self._pipes:
            pipe.close()

    def _entries(self, data: bytes) -> list[bytes | Oversized]:
        """Add a chunk of journalctl's output, and return the entries that it completes.

        If an entry exceeds the size limit, only its cursor is kept.
        """
        first, *others = data.split(b"\n")
        self._pending += first
        self._is_discarding |= len(self._pending) > self._most_bytes
        if self._is_discarding:
            if match := _CURSOR.search(self._pending):
                self._cursor = bytes(match[1])
            del self._pending[:-_CURSOR_BYTES]
        if not others:
            return []
        entry = Oversized(self._cursor.decode()) if self._is_discarding else bytes(self._pending)
        self._pending = bytearray(others.pop())
        self._is_discarding = False
        return [entry, *others]
