"""Jinja filters that format numbers, sizes, times and untrusted text."""

from __future__ import annotations

from datetime import UTC, datetime

from moldau.core.base.quantities import size_text

NONE = "\u2013"
_MINUTE, _HOUR, _DAY = 60, 3600, 86400
# Not "printable" for Python, but part of ordinary text: no-break and wide spaces, and the joiners of scripts and emoji.
_ORDINARY = frozenset("\u00a0\u202f\u3000\u200c\u200d") | {chr(code) for code in range(0x2000, 0x200B)}


def number(value: float | None, is_exact: bool = True) -> str:
    """1234567 -> 1 234 567, with thin spaces; NONE for None. An upper bound is marked."""
    return NONE if value is None else f"{'' if is_exact else '≤ '}{value:,}".replace(",", "\u202f")


def records(count: tuple[int, bool] | None) -> str:
    """A count of records and whether it is exact, as `number` writes them."""
    return NONE if count is None else number(*count)


def size(value: float | None) -> str:
    """Bytes: 1536 -> 1.5 KiB."""
    if value is None or value < 0:
        return NONE
    return size_text(value)


def duration(seconds: float | None) -> str:
    """The two largest units: 3700 -> 1 h 1 min."""
    if seconds is None:
        return NONE
    if seconds < 1:
        return "now" if seconds < 0.05 else "<1 s"
    if seconds < _MINUTE:
        return f"{seconds:.0f} s"
    for large, small, unit, below in ((_MINUTE, 1, "min", "s"), (_HOUR, _MINUTE, "h", "min"), (_DAY, _HOUR, "d", "h")):
        if seconds < large * (60 if unit != "h" else 24) or unit == "d":
            whole, rest = divmod(int(seconds), large)
            return f"{whole} {unit}" + (f" {rest // small} {below}" if rest // small else "")
    raise AssertionError


def moment(ms: int | None) -> str:
    """A record's time, UTC: 2026-11-24 12:00:00.123."""
    if ms is None or ms < 0:
        return NONE
    try:
        return datetime.fromtimestamp(ms / 1000, UTC).isoformat(" ", "milliseconds")[:23]
    except (ValueError, OverflowError, OSError):
        return str(ms)


def plain(text: str) -> str:
    """Untrusted text for one line: control and bidirectional formatting characters are made visible."""
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() or each in _ORDINARY else _shown(each) for each in text)


def block(text: str) -> str:
    """Like `plain`, but keeps newlines and tabs."""
    return "".join(each if each in "\n\t" else plain(each) for each in text)


def _shown(character: str) -> str:
    code = ord(character)
    if code < 0x20:
        return chr(0x2400 + code)  # Unicode's Control Pictures block
    return "\u2421" if code == 0x7F else f"\\u{code:04x}"


FILTERS = {
    "number": number,
    "records": records,
    "size": size,
    "duration": duration,
    "moment": moment,
    "plain": plain,
    "block": block,
}
