"""Prints the output of `moldau up` as JSON objects, for a log collector.

A service may print text in any layout. The file source's rules join its stack traces, and find its levels.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Sequence
from dataclasses import dataclass

from moldau.cli.platform.log_output import LogOutput
from moldau.cli.platform.supervisor import OWN_NAME
from moldau.connect.files.records.stack_traces import PYTHON_WARNING, StackTraces
from moldau.connect.parsing import severity
from moldau.connect.parsing.failures import raised_by_failure
from moldau.core.base.log_format import JsonFormatter
from moldau.worker.command_messages import as_log_line, json_fields

RECORD_LINES_MAX = 1000  # a longer stack trace continues in another object

_LOGGER = "output"
_WAIT_S = 0.1  # how long a text waits for its next line
_RULES = StackTraces(["java", "moldau", "node", "go"])
_LINE_WITH_TIME = "00:00:00"
_LEVELS = {
    severity.CRITICAL: logging.CRITICAL,
    severity.ERROR: logging.ERROR,
    severity.WARNING: logging.WARNING,
    severity.DEBUG: logging.DEBUG,
}


@dataclass
class _Text:
    """The lines of one record so far, and the state of the multiline rules."""

    lines: list[str]
    state: str


class JsonLines:
    """Converts the lines of one part to JSON objects. It holds the last text back, because more of it may follow."""

    def __init__(self, part: str) -> None:
        self._part = part
        self._text: _Text | None = None

    def add(self, lines: Sequence[str]) -> list[str]:
        """Return the objects that these lines complete."""
        objects = []
        for line in lines:
            fields = json_fields(line)
            if fields and "part" not in fields:
                objects += self.flush()
                objects.append(_with_part(self._part, line))
            elif not self._continue_text(line):
                objects += self.flush()
                self._text = _Text([line], _RULES.first(line)) if line else None
        return objects

    def flush(self) -> list[str]:
        """Return the object for the text that is held back, if there is one."""
        text = self._text
        self._text = None
        if text is None:
            return []
        message = "\n".join(text.lines).rstrip("\n")
        record = logging.LogRecord(_LOGGER, _level_of(message), "", 0, message, None, None)
        return [_with_part(self._part, JsonFormatter().format(record))]

    def _continue_text(self, line: str) -> bool:
        """Add a line to the text that is held back, and return whether it belongs there."""
        text = self._text
        if text is None or len(text.lines) >= RECORD_LINES_MAX:
            return False
        # The rules join all lines of an exception's message only if the first line has a time, because they can then
        # recognize the next record. A level, as in uvicorn's lines, serves that purpose too.
        first_line = text.lines[0] if _stated_severity(text.lines[0]) == severity.PLAIN else _LINE_WITH_TIME
        if (state := _RULES.next(text.state, line, first_line)) is None:
            return False
        text.lines.append(line)
        text.state = state
        return True


class JsonLogOutput(LogOutput):
    """Writes each record as a JSON object with the member `part`."""

    def __init__(self, names: Sequence[str], *, is_brief: bool = False) -> None:
        super().__init__(names, is_brief=is_brief)
        self._parts: dict[str, JsonLines] = {}
        self._timers: dict[str, asyncio.TimerHandle] = {}

    def write(self, part: str, lines: Sequence[str]) -> None:
        """Queue the records that these lines complete. The last text follows once the part pauses."""
        if part == OWN_NAME:
            self._flush_all()
            self._queue([self._own_line("\n".join(lines))])  # The lines are one message, with one level.
            return
        with self._changed:  # A note from another thread flushes the texts too.
            self._queue(self._parts.setdefault(part, JsonLines(part)).add(lines))
        if part in self._timers:
            self._timers[part].cancel()
        self._timers[part] = asyncio.get_running_loop().call_later(_WAIT_S, self._flush, part)

    def announce(self, text: str) -> None:
        self._flush_all()
        super().announce(text)

    def close(self) -> None:
        self._flush_all()
        super().close()

    def _flush(self, part: str) -> None:
        with self._changed:
            self._queue(self._parts[part].flush())

    def _flush_all(self) -> None:
        """Queue the texts that are held back, so that a crash is printed before the note about it."""
        for part in list(self._parts):
            self._flush(part)

    def _own_line(self, text: str) -> str:
        return _with_part(OWN_NAME, as_log_line(text, "json", logger=_LOGGER))


def _stated_severity(line: str) -> str:
    return severity.stated_severity(line.encode(errors="replace"))


def _level_of(message: str) -> int:
    """Return the level that a text states, or ERROR if it shows a failure. The default is INFO."""
    first, _, joined = message.partition("\n")
    stated = _stated_severity(first)
    if stated == severity.PLAIN and PYTHON_WARNING.match(first):
        return logging.WARNING
    found = raised_by_failure(stated, message, {}, None if stated == severity.PLAIN else joined)
    return _LEVELS.get(found, logging.INFO)


def _with_part(part: str, line: str) -> str:
    """Add the part's name to a JSON object. It is inserted as text, because encoding again could round numbers."""
    return f'{{"part": {json.dumps(part)}, {line[1:]}'
