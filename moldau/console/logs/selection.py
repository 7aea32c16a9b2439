"""Parses the parameters that the Logs tab adds to a record search: time range, severities and page."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

from moldau.connect.parsing.severity import SEVERITIES
from moldau.console.errors import PageError
from moldau.console.logs.lines import TIME_MAX_MS, iso_ms

_AGE = re.compile(r"([0-9]{1,6}) ?([smhd])")
_UNITS_MS = {"s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
_CURSOR = re.compile(r"[0-9]{1,19}(:[0-9]{1,19}){2}")


class LogSelection(NamedTuple):
    """The lines to show. The range includes `since_ms` and excludes `until_ms`. Empty `severities` means all.

    `before` has the time, partition and offset of the previous page's last line.
    """

    since_ms: int | None = None
    until_ms: int | None = None
    severities: frozenset[str] = frozenset()
    before: tuple[int, ...] = ()

    def covers(self, time_ms: int) -> bool:
        """Return whether a time is in the range."""
        return (self.since_ms or 0) <= time_ms and (self.until_ms is None or time_ms < self.until_ms)

    def toggled(self, severity: str) -> str:
        """Return the parameter `severity` with one severity added or removed."""
        return ",".join(name for name in SEVERITIES if name in self.severities ^ {severity})


def parse_selection(query: Mapping[str, str], now_ms: int) -> LogSelection:
    """Build a selection from the parameters of a query string. Raise PageError if they are invalid."""
    since_ms = _time(query, "since", now_ms)
    until_ms = _time(query, "until", now_ms)
    if until_ms is not None and until_ms <= (since_ms or 0):
        raise PageError("The time range is empty: since must be earlier than until.")
    severities = frozenset(filter(None, query.get("severity", "").split(",")))
    if unknown := severities.difference(SEVERITIES):
        raise PageError(f"severity: {min(unknown)[:40]!r} is not one of {', '.join(SEVERITIES)}")
    before = query.get("before", "")
    if before and not _CURSOR.fullmatch(before):
        raise PageError(f"before: {before[:40]!r} is not TIME:PARTITION:OFFSET")
    return LogSelection(since_ms, until_ms, severities, tuple(map(int, before.split(":"))) if before else ())


def _time(query: Mapping[str, str], name: str, now_ms: int) -> int | None:
    """Parse a parameter that holds an age or an ISO 8601 time. Return None if it is empty."""
    text = query.get(name, "").strip()
    if not text:
        return None
    age = _AGE.fullmatch(text)
    time_ms = now_ms - int(age[1]) * _UNITS_MS[age[2]] if age else iso_ms(text)
    if time_ms is None:
        raise PageError(
            f"{name}: {text[:40]!r} is not an age such as 15m, 2h or 7d, or a time such as 2026-01-31 12:00"
        )
    return min(max(time_ms, 0), TIME_MAX_MS)
