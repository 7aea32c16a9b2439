"""Converts between a record's W3C trace headers and one string, which the code calls the record's trace.

The string has the values of `traceparent`, `tracestate` and `baggage`, one per line. It is empty for a record without a
valid `traceparent`. It exists only in memory and in repartition topics.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any

TRACEPARENT = "traceparent"
BAGGAGE = "baggage"
TRACE_HEADERS = (TRACEPARENT, "tracestate", BAGGAGE)

_VALID = re.compile(r"(?!ff|00.{54})[0-9a-f]{2}-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}(-.*)?")
_VALUE_BYTES_MAX = 8192  # OpenTelemetry ignores longer baggage.


def trace_of(headers: Iterable[tuple[str, Any]]) -> str:
    """Return the trace in a record's headers. If a header is repeated, the last one counts."""
    values = dict(headers)
    if TRACEPARENT not in values:
        return ""
    lines = [_text(values.get(name)) for name in TRACE_HEADERS]
    return "\n".join(lines).rstrip("\n") if _VALID.fullmatch(lines[0]) else ""


def trace_headers(trace: str) -> list[tuple[str, bytes]]:
    """Return the headers that carry a trace."""
    return [(name, line.encode()) for name, line in zip(TRACE_HEADERS, trace.split("\n"), strict=False) if line]


def validated(trace: str) -> str:
    """Return a trace that was put together from unchecked headers, without its invalid parts."""
    return trace_of(trace_headers(trace))


def with_trace(headers: Iterable[tuple[str, Any]], trace: str) -> list[tuple[str, Any]]:
    """Return a record's headers, with those of `trace` in place of any that have the same names."""
    added = dict(trace_headers(trace))
    return [*(header for header in headers if header[0] not in added), *added.items()]


def traceparent_of(trace: str) -> str:
    return trace.partition("\n")[0]


def without_baggage(trace: str) -> str:
    return "\n".join(trace.split("\n")[:2]).rstrip("\n")


def trace_id_of(trace: str) -> str:
    return trace[3:35]


def is_sampled(trace: str) -> bool:
    """Return whether the spans of a non-empty trace are recorded."""
    return bool(int(trace[53:55], 16) & 1)


def _text(value: object) -> str:
    """Return a header's value as one line, or "" if it cannot be a valid trace header."""
    text = value.decode("latin-1") if isinstance(value, bytes) else value
    if isinstance(text, str) and len(text) <= _VALUE_BYTES_MAX and text.isascii() and "\n" not in text:
        return text.strip()
    return ""
