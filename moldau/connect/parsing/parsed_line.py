"""A parser's result for a line, and the record value that is built from it."""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping
from typing import Any, NamedTuple

from moldau.connect.parsing.failures import raised_by_failure
from moldau.connect.parsing.severity import stated_severity

COMMON = frozenset(("timestamp", "severity", "message", "timestamp_missing"))
# A piece of a line that Docker has cut has this field. Its message stays all of its text, which shows what was cut.
LAST_MARK = "partial_last"


class ParsedLine(NamedTuple):
    """A line's time in ms (None: it has none), severity (None: it does not say), text, and other fields."""

    timestamp: int | None
    severity: str | None
    message: str
    fields: dict[str, Any]
    is_severity_final: bool = False  # whether it is from the field that `parser.level.field` names


LineParser = Callable[[str], ParsedLine | None]  # None: the line is of another format


def renamed(fields: dict[str, Any], taken: Container[str]) -> dict[str, Any]:
    """The fields, with underscores after each name that is taken."""
    found: dict[str, Any] = {}
    for name, value in fields.items():
        free = name
        while free in taken or (free is not name and (free in fields or free in found)):
            free += "_"
        found[free] = value
    return found


def set_aside(fields: dict[str, Any], name: str) -> None:
    """Copy a field to a free name with an underscore, before another value takes its name."""
    free = f"{name}_"
    while free in fields:  # with more underscores, many such fields would take cubic time
        free += str(len(fields))
    fields[free] = fields[name]


def value_of(
    parsed: ParsedLine, own: Mapping[str, Any], read_ms: int, time_ms: int | None = None, severity: str | None = None
) -> dict[str, Any]:
    """The common fields, the caller's `own`, then the parser's, which get a "_" suffix if their name is taken.

    `time_ms` and `severity` are those of the line's envelope, such as a syslog header. The line's own come first.
    """
    timestamp, stated, message, fields, is_severity_final = parsed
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
        value["severity"] = raised_by_failure(value["severity"], message, value)
    if timestamp is None and time_ms is None:
        value["timestamp"], value["timestamp_missing"] = read_ms, True
    return value
