"""Finds the time, the severity and the message among fields with free-form names, and gives text a type."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Mapping
from typing import Any

from moldau.connect.parsing.parsed_line import ParsedLine
from moldau.connect.parsing.severity import CRITICAL, DEBUG, ERROR, INFO, WARNING, severity_of_level
from moldau.connect.parsing.time_formats import TimeReader
from moldau.connect.parsing.timestamps import TimestampParser

# A field with one of these names becomes a common field.
_TIMES = ("timestamp", "@timestamp", "time", "ts", "t", "datetime", "date", "asctime")
_LEVELS = ("severity", "level", "lvl", "levelname", "loglevel", "log.level", "log_level", "priority")
_MESSAGES = ("message", "msg", "event", "text")
# Those of journald, MongoDB, Serilog, Log4j, PostgreSQL, nginx, .NET and CSV exports. They also stay in the record.
_OTHER_TIMES = (
    *("_SOURCE_REALTIME_TIMESTAMP", "__REALTIME_TIMESTAMP", "t.$date", "@t"),
    *("timeMillis", "instant.epochSecond", "time_iso8601", "time_local"),
    *("Timestamp", "TIMESTAMP", "Time", "TIME"),
)
_OTHER_LEVELS = ("PRIORITY", "@l", "error_severity", "LogLevel", "Level", "LEVEL", "Severity", "SEVERITY")
_OTHER_MESSAGES = ("MESSAGE", "@m", "Message", "RenderedMessage")
_MONGODB_LEVELS = {"F": CRITICAL, "E": ERROR, "W": WARNING, "I": INFO} | {
    f"D{number}": DEBUG for number in ("", *"12345")
}

_INTEGER = re.compile(r"[+-]?[0-9]{1,19}")


class CommonFields:
    """`time_field` replaces the usual names of the time, and `read_time` its usual formats."""

    def __init__(
        self, times: TimestampParser, time_field: str | None = None, read_time: TimeReader | None = None
    ) -> None:
        self._read = read_time or times.read
        self._times = _TIMES if time_field is None else (time_field,)
        self._other_times = _OTHER_TIMES if time_field is None else ()

    def extract(self, fields: dict[str, Any], line: str) -> ParsedLine:
        """Takes over `fields`. Without a message field, the message is the line."""
        timestamp = severity = None
        for name in self._times:
            if name in fields and (timestamp := self._read(str(fields[name]))) is not None:
                del fields[name]
                break
        else:
            timestamp = self._other_time(fields)
        for name in _LEVELS:
            if name in fields and (severity := severity_of_level(fields[name])) is not None:
                del fields[name]
                break
        else:
            severity = _other_severity(fields)
        for name in _MESSAGES:
            if isinstance(fields.get(name), str):
                return ParsedLine(timestamp, severity, fields.pop(name), fields)
        message = next((fields[name] for name in _OTHER_MESSAGES if isinstance(fields.get(name), str)), line)
        return ParsedLine(timestamp, severity, message, fields)

    def _other_time(self, fields: dict[str, Any]) -> int | None:
        for name in self._other_times:
            if name in fields and (timestamp := self._read(str(fields[name]))) is not None:
                nanoseconds = fields.get("instant.nanoOfSecond") if name == "instant.epochSecond" else None
                return timestamp + (nanoseconds // 1_000_000 % 1000 if type(nanoseconds) is int else 0)
        return None


def _other_severity(fields: dict[str, Any]) -> str | None:
    if "t.$date" in fields:
        return _MONGODB_LEVELS.get(str(fields.get("s")))
    return next((severity_of_level(fields[name]) for name in _OTHER_LEVELS if name in fields), None)


def _integer(text: str) -> int:
    if not _INTEGER.fullmatch(text := text.strip()) or not -(1 << 63) <= int(text) < 1 << 63:
        raise ValueError("not an integer of 64 bits")
    return int(text)


def _float(text: str) -> float:
    if "_" in text or not math.isfinite(number := float(text)):
        raise ValueError("not a finite number")
    return number


def _boolean(text: str) -> bool:
    return ("false", "true").index(text.strip().lower()) == 1


TYPES: Mapping[str, Callable[[str], Any]] = {
    "int": _integer,
    "long": _integer,
    "float": _float,
    "double": _float,
    "boolean": _boolean,
    "string": str,
}


def typed(text: str | None, kind: str) -> Any:
    """The text as one of TYPES. For a number or a boolean, "" and "-" are null. Raises ValueError."""
    if kind == "string" or text is None:
        return text
    return None if text in ("", "-") else TYPES[kind](text)
