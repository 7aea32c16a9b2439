"""Extracts the minute of a log line's timestamp.

Times are looked for where formats put them: ISO-8601 and its relatives (Python, dpkg, apt, PostgreSQL,
journald's short-iso, JSON lines; nginx and Go with slashes), syslog ("Nov 24 14:49:01", no year), access logs
("[24/Nov/2026:14:49:01 +0000]"), Apache's error log ("[Tue Nov 24 14:49:01.123456 2026]"), audit and squid
(seconds since 1970). A time without a zone is this machine's. Only the minute is kept.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta, timezone
from functools import lru_cache

from moldau.connect.files.parsing.timestamps import ISO, TimestampParser

MINUTE_MS = 60_000

# Only this many bytes of a line are searched for a timestamp.
_TIME_WITHIN = 160

_MONTHS = {name: number for number, name in enumerate(b"Jan Feb Mar Apr May Jun Jul Aug Sep Oct Nov Dec".split(), 1)}

_ISO = re.compile(rb"20\d\d([-/])\d\d\1\d\d[T _]{1,2}\d\d:\d\d")
_ISO_REST = re.compile(rb"(?::\d\d(?:[.,]\d+)?)?(.{0,16})", re.DOTALL)
_ISO_TIME = re.compile(ISO)
_MAY_SHIFT = re.compile(rb"\s?(?:[Z+-]|[A-Z]{1,3}[TMKZB]\b|[ap]\.?m)")
_SYSLOG = re.compile(rb"(?:<\d{1,3}>)?(\w{3}) ([ 0-3]?\d) (\d\d):(\d\d):\d\d")
_ACCESS = re.compile(rb"\[(\d\d/\w{3}/20\d\d:\d\d:\d\d):\d\d ([+-]\d{4})\]")
_APACHE = re.compile(rb"\[\w{3} (\w{3}) (\d\d) (\d\d):(\d\d):\d\d(?:\.\d+)? (20\d\d)\]")
_EPOCH = re.compile(rb"(?:type=\w+ msg=audit\()?(1\d{9})[.:]\d{3}")


def minute_of(line: bytes, arrival_ms: int) -> int:
    """The minute of the line's timestamp, or of `arrival_ms` if it has none, in minutes since 1970."""
    head = line[:_TIME_WITHIN]
    for read in _readers(head):
        try:
            own = read(head, arrival_ms)
        except (ValueError, OverflowError, KeyError):
            continue  # matches the pattern, but is invalid: 2026-13-45
        if own is not None:
            return own
    return arrival_ms // MINUTE_MS


def _iso(head: bytes, _arrival_ms: int) -> int | None:
    found = _ISO.search(head)
    if found is None:
        return None
    rest = _ISO_REST.match(head, found.end())
    return _iso_minute(found[0], rest[1] if rest is not None and _MAY_SHIFT.match(rest[1]) else b"")


@lru_cache(4096)
def _iso_minute(text: bytes, rest: bytes) -> int | None:
    """20YY-MM-DD HH:MM, and what follows the seconds if that may be a zone or PM."""
    found = _ISO_TIME.match((text + rest).decode("latin-1"))
    time_ms = None if found is None else TimestampParser(None, lambda: 0).of(**found.groupdict())
    return None if time_ms is None else time_ms // MINUTE_MS


def _syslog(head: bytes, arrival_ms: int) -> int | None:
    """Syslog has no year: assume the latest one that is not in the future, allowing one day of clock skew."""
    found = _SYSLOG.match(head)
    if found is None:
        return None
    latest = datetime.fromtimestamp(arrival_ms / 1000) + timedelta(days=1)
    month, day, hour, minute = _MONTHS[found[1]], int(found[2]), int(found[3]), int(found[4])
    this_year = (month, day, hour, minute) <= (latest.month, latest.day, latest.hour, latest.minute)
    return _minute(datetime(latest.year if this_year else latest.year - 1, month, day, hour, minute), None)


def _access(head: bytes, _arrival_ms: int) -> int | None:
    found = _ACCESS.search(head)
    return None if found is None else _access_minute(found[1], found[2])


@lru_cache(4096)
def _access_minute(text: bytes, zone: bytes) -> int:
    """DD/Mon/20YY:HH:MM"""
    month = _MONTHS[text[3:6]]
    return _minute(datetime(int(text[7:11]), month, int(text[:2]), int(text[12:14]), int(text[15:17])), zone)


def _apache(head: bytes, _arrival_ms: int) -> int | None:
    found = _APACHE.match(head)
    if found is None:
        return None
    return _minute(datetime(int(found[5]), _MONTHS[found[1]], int(found[2]), int(found[3]), int(found[4])), None)


def _epoch(head: bytes, _arrival_ms: int) -> int | None:
    found = _EPOCH.match(head)
    return None if found is None else int(found[1]) // 60


def _minute(moment: datetime, zone: bytes | None) -> int:
    if zone is None:
        return int(time.mktime(moment.timetuple())) // 60
    return int(moment.replace(tzinfo=_zone(zone)).timestamp()) // 60


def _zone(text: bytes) -> timezone:
    if text in (b"Z", b"UTC", b"GMT"):
        return UTC
    digits = text.replace(b":", b"")
    offset = timedelta(hours=int(digits[1:3]), minutes=int(digits[3:5]))
    return timezone(-offset if digits[:1] == b"-" else offset)


def _readers(head: bytes) -> tuple[Callable[[bytes, int], int | None], ...]:
    """The parsers that may match, by cheap tests. An access log's timestamp takes precedence over one in its URL."""
    if b":" not in head:
        return ()
    if b"[" in head:
        return _READERS if _ISO.match(head) is None else (_iso,)
    return _WITHOUT_BRACKET if head[:2] != b"20" else (_iso,)


_WITHOUT_BRACKET = (_syslog, _epoch, _iso)
_READERS = (_access, _apache, *_WITHOUT_BRACKET)
