"""Defines a parser's result for one log line, and builds the record value from it."""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping
from typing import Any, NamedTuple

from moldau.connect.parsing.failures import raised_by_failure
from moldau.connect.parsing.severity import stated_severity

COMMON = frozenset(("timestamp", "severity", "message", "timestamp_missing"))
# This field marks a piece of a line that Docker has split. Such a record keeps its whole text in `message`, so that the
# place of the split stays visible.
LAST_MARK = "partial_last"


class ParsedLine(NamedTuple):
    """A parsed log line. `timestamp` (in milliseconds) and `severity` are None if the line lacks them."""

    timestamp: int | None
    severity: str | None
    message: str
    fields: dict[str, Any]
    is_severity_final: bool = False  # whether the severity comes from the field that `parser.level.field` names
    joined: str = ""  # the lines after the first one, in a multiline record


LineParser = Callable[[str], ParsedLine | None]  # returns None if the line has another format


def renamed(fields: dict[str, Any], taken: Container[str]) -> dict[str, Any]:
    """Return the fields, with underscores appended to each name in `taken` until the name is unique."""
    unique: dict[str, Any] = {}
    for name, value in fields.items():
        free = name
        while free in taken or (free is not name and (free in fields or free in unique)):
            free += "_"
        unique[free] = value
    return unique


def set_aside(fields: dict[str, Any], name: str) -> None:
    """Save a field's value under an unused name, such as `NAME_`, so that the field can be overwritten."""
    free = f"{name}_"
    # Append a number to make the name unique. Appending underscores would take cubic time if many names collide.
    while free in fields:
        free += str(len(fields))
    fields[free] = fields[name]


def value_of(
    parsed: ParsedLine, own: Mapping[str, Any], read_ms: int, time_ms: int | None = None, severity: str | None = None
) -> dict[str, Any]:
    """Build a log record's value from the common fields, the source's fields `own`, and the parsed fields.

    A parsed field gets the suffix "_" if its name is taken. `time_ms` and `severity` come from the line's envelope,
    such as a syslog header, and apply only if the line has none. Without any time, `read_ms` is used.
    """
    timestamp, stated, message, fields, is_severity_final, joined = parsed
    if not (COMMON.isdisjoint(fields) and fields.keys().isdisjoint(own)):
        fields = renamed(fields, COMMON.union(own))
    value = {
        "timestamp": time_ms if timestamp is None else timestamp,
        "severity": stated or severity or stated_severity(message.encode(errors="replace")),
        "message": message,
        **own,
        **fields,
    }
    if not is_severity_final:
        value["severity"] = raised_by_failure(value["severity"], message, value, joined if stated else None)
    if timestamp is None and time_ms is None:
        value["timestamp"] = read_ms
        value["timestamp_missing"] = True
    return value
