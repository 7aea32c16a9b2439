"""A parser's result for a line, and the record value that is built from it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from moldau.connect.files.parsing.severity import stated_severity

COMMON = frozenset(("timestamp", "severity", "message", "file"))


class ParsedLine(NamedTuple):
    """A line's time in ms (None: it has none), severity (None: it does not say), text, and other fields."""

    timestamp: int | None
    severity: str | None
    message: str
    fields: dict[str, Any]


LineParser = Callable[[str], ParsedLine | None]  # None: the line is of another format


def value_of(parsed: ParsedLine, file: str, read_ms: int) -> dict[str, Any]:
    """The common fields, then the parser's. A parser field with a common field's name gets a "_" suffix."""
    timestamp, severity, message, fields = parsed
    if not COMMON.isdisjoint(fields):
        fields = {f"{name}_" if name in COMMON else name: value for name, value in fields.items()}
    return {
        "timestamp": read_ms if timestamp is None else timestamp,
        "severity": severity or stated_severity(message.encode(errors="replace")),
        "message": message,
        "file": file,
        **fields,
    }
