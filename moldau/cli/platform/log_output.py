"""Prints the output of `moldau up` when there is no terminal.

A part is a process that `moldau up` runs, such as the broker. Each line is prefixed with the name of its part.
"""

from __future__ import annotations

import os
import re
import threading
from collections import deque
from collections.abc import Sequence
from contextlib import suppress

from moldau.worker.command_messages import as_plain_lines

LINES_MAX = 10_000  # the most lines that are buffered for a slow reader

# Matches the startup messages of the child processes. They are hidden, so that a script does not mistake them for the
# line `ready` that `moldau up` prints.
_GREETING = re.compile(r"moldau is ready: |Ctrl-C stops (it|them)\)?$")
_ROUTINE = re.compile(r'\S+ +(\S+ +)?(INFO|DEBUG) |\{"time": \S+ "level": "(INFO|DEBUG)"')
_STANDARD_OUTPUT = 1
_FLUSH_S = 2.0


def displayed_lines(lines: Sequence[str]) -> list[str]:
    """Return the lines to display, with the commands' messages as plain text.

    Startup messages and empty lines are left out. The log files keep all lines.
    """
    plain = [text for line in lines for text in as_plain_lines(line)]
    return [line for line in plain if line and not _GREETING.search(line)]


def is_routine(part: str, line: str) -> bool:
    """Return whether a line is an INFO or DEBUG message of the broker or the registry."""
    return part in ("broker", "registry") and _ROUTINE.match(line) is not None


class LogOutput:
    """Writes the output lines of child processes to standard output, from a separate thread.

    The thread lets `moldau up` keep supervising the processes even if the reader of its output stalls or exits.
    """

    def __init__(self, names: Sequence[str], *, is_brief: bool = False) -> None:
        """Start the thread that prints the output of the named child processes."""
        self._is_brief = is_brief
        self._width = max(map(len, names))
        self._lines: deque[str] = deque()
        self._skipped = 0
        self._is_closed = False
        self._is_announcement_last = True
        self._changed = threading.Condition()
        self._thread = threading.Thread(target=self._run, name="output", daemon=True)
        self._thread.start()

    def write(self, part: str, lines: Sequence[str]) -> None:
        """Queue output lines of the process `part`. Lines that do not fit into the buffer are skipped and counted."""
        shown = [line for line in displayed_lines(lines) if not (self._is_brief and is_routine(part, line))]
        self._queue([f"{part:<{self._width}} | {line}" for line in shown])

    @property
    def is_announcement_buried(self) -> bool:
        """Whether the output is brief, and other lines have followed the latest announcement."""
        return self._is_brief and not self._is_announcement_last

    def _queue(self, shown: Sequence[str]) -> None:
        if shown:
            self._is_announcement_last = False
        with self._changed:
            room = max(0, LINES_MAX - len(self._lines))
            self._skipped += len(shown[room:])
            self._lines += shown[:room]
            self._changed.notify()

    def announce(self, text: str) -> None:
        """Queue a line without a process name in front. It is printed even if the buffer is full."""
        self._is_announcement_last = True
        with self._changed:
            self._lines.append(self._own_line(text))
            self._changed.notify()

    def close(self) -> None:
        with self._changed:
            self._is_closed = True
            self._changed.notify()
        self._thread.join(_FLUSH_S)

    def _own_line(self, text: str) -> str:
        return text

    def _run(self) -> None:
        """Write the queued lines to standard output until the output is closed."""
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._lines or self._is_closed)
                lines = self._lines
                self._lines = deque()
                if self._skipped:
                    notice = (
                        f"{self._skipped} lines were skipped here, because the output was read too slowly; see the "
                        "log files for these lines"
                    )
                    lines.append(self._own_line(notice))
                    self._skipped = 0
            if not lines:
                return
            data = memoryview(("\n".join(lines) + "\n").encode(errors="replace"))
            with suppress(OSError):  # ignore a closed pipe; the lines are still in the log files
                while data:
                    data = data[os.write(_STANDARD_OUTPUT, data) :]
