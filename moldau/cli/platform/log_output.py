"""The output of `moldau up` without a terminal: the parts' lines on standard output, each after its part's name."""

from __future__ import annotations

import os
import re
import threading
from collections import deque
from collections.abc import Sequence

LINES_MAX = 10_000  # that wait for a slow reader

# What a command prints when it has started. `up` says it better, and scripts wait for its own `ready`.
_GREETING = re.compile(r"moldau is ready: |Ctrl-C stops (it|them)\)?$")
_ROUTINE = re.compile(r"\S+ +(\S+ +)?(INFO|DEBUG) ")
_STANDARD_OUTPUT = 1
_FLUSH_S = 2.0


def without_greetings(lines: Sequence[str]) -> list[str]:
    """Also drops empty lines, such as the one that a command prints after ^C. The log files keep them."""
    return [line for line in lines if line and not _GREETING.search(line)]


def is_routine(part: str, line: str) -> bool:
    """Whether a line is a server's account of its normal work, which its log file keeps."""
    return part in ("broker", "registry") and _ROUTINE.match(line) is not None


class LogOutput:
    """A thread writes, so that a reader that stalls or has gone cannot keep `up` from restarting a part."""

    def __init__(self, names: Sequence[str], *, is_brief: bool = False) -> None:
        self._is_brief = is_brief
        self._width = max(map(len, names))
        self._lines: deque[str] = deque()
        self._skipped = 0
        self._is_closed = False
        self._changed = threading.Condition()
        self._thread = threading.Thread(target=self._run, name="output", daemon=True)
        self._thread.start()

    def write(self, part: str, lines: Sequence[str]) -> None:
        if self._is_brief:
            lines = [line for line in lines if not is_routine(part, line)]
        shown = [f"{part:<{self._width}} | {line}" for line in without_greetings(lines)]
        with self._changed:
            room = max(0, LINES_MAX - len(self._lines))
            self._skipped += len(shown[room:])
            self._lines += shown[:room]
            self._changed.notify()

    def announce(self, text: str) -> None:
        """A line of its own, which is never skipped."""
        with self._changed:
            self._lines.append(text)
            self._changed.notify()

    def close(self) -> None:
        with self._changed:
            self._is_closed = True
            self._changed.notify()
        self._thread.join(_FLUSH_S)

    def _run(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._lines or self._is_closed)
                lines, self._lines = self._lines, deque()
                if self._skipped:
                    lines.append(f"{self._skipped} lines were skipped here, for a slow reader; the log files have them")
                    self._skipped = 0
            if not lines:
                return
            data = memoryview(("\n".join(lines) + "\n").encode(errors="replace"))
            try:
                while data:
                    data = data[os.write(_STANDARD_OUTPUT, data) :]
            except OSError:
                pass  # the reader has gone; the log files have the lines
