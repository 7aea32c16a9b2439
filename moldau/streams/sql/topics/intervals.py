"""Parses SQL intervals in Python, because a call to DuckDB would take a millisecond per value."""

from __future__ import annotations

import re
from datetime import timedelta
from fractions import Fraction
from typing import NamedTuple

# Added to an interval's length so that the digits sort correctly. It must match the bias in `values.conversions`.
_SORT_BIAS = 2 * 10**22
_SECOND = 10**6
_DAY = 86_400 * _SECOND
_MONTH_DAYS = 30

# Maps each unit to the field of `Interval` that it adds to, and to its multiplier.
_UNITS = {
    name: (part, factor)
    for names, part, factor in (
        ("y year years", "months", 12),
        ("mon mons month months", "months", 1),
        ("w week weeks", "days", 7),
        ("d day days", "days", 1),
        ("h hour hours", "micros", 3600 * _SECOND),
        ("m min mins minute minutes", "micros", 60 * _SECOND),
        ("s sec secs second seconds", "micros", _SECOND),
        ("ms millisecond milliseconds", "micros", 1000),
        ("us microsecond microseconds", "micros", 1),
    )
    for name in names.split()
}
_NUMBER = r"([+-]?\d{1,19}(?:\.\d{1,9})?)"
_AMOUNT = re.compile(rf"{_NUMBER} *([a-z]+) *")
_CLOCK = re.compile(r"([+-]?)(\d{1,10}):([0-5]\d)(?::([0-5]\d(?:\.\d{1,9})?))?")
_ISO = re.compile("(-?)p(?=..)(?:#y)?(?:#m)?(?:#w)?(?:#d)?(?:t(?:#h)?(?:#m)?(?:#s)?)?".replace("#", _NUMBER))
_ISO_UNITS = ("y", "mon", "w", "d", "h", "m", "s")


class Interval(NamedTuple):
    months: int
    days: int
    micros: int

    @property
    def length_micros(self) -> int:
        return (self.months * _MONTH_DAYS + self.days) * _DAY + self.micros

    def carried(self) -> str:
        """Return the interval in the DSL's string form: a sortable number, a space, and DuckDB's text."""
        years = int(self.months / 12)
        counts = {"year": years, "month": self.months - 12 * years, "day": self.days}
        parts = [f"{count} {unit}{'s' * (abs(count) != 1)}" for unit, count in counts.items() if count]
        if self.micros or not parts:
            parts.append("-" * (self.micros < 0) + clock_text(abs(self.micros)))
        return f"{self.length_micros + _SORT_BIAS} {' '.join(parts)}"


def clock_text(micros: int) -> str:
    """Format microseconds as HH:MM:SS, with a fraction only if it is not zero."""
    seconds, fraction = divmod(micros, _SECOND)
    return f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}" + f".{fraction:06}".rstrip("0").rstrip(".")


def interval_of(span: timedelta) -> Interval:
    sign = -1 if span.days < 0 else 1
    length = abs(span)
    return Interval(0, sign * length.days, sign * (length.seconds * _SECOND + length.microseconds))


def parse_interval(text: str) -> Interval:
    """Parse "1 day 02:30:00", "90 minutes" or ISO 8601's "P1DT2H30M". Raise ValueError if it is invalid."""
    parts = dict.fromkeys(Interval._fields, Fraction(0))
    amounts = _amounts(text.strip().lower())
    if not amounts or any(unit not in _UNITS for _, unit in amounts):
        raise ValueError("write it like '5 seconds', '1 day 02:30:00' or 'P1DT2H'")
    for number, unit in amounts:
        part, factor = _UNITS[unit]
        parts[part] += number * factor
    if any(number.denominator != 1 for number in parts.values()):
        raise ValueError("it has a fraction of a month, a day or a microsecond")
    interval = Interval(*map(int, parts.values()))
    if max(abs(interval.months), abs(interval.days)) >> 31 or abs(interval.micros) >> 63:
        raise ValueError("it is out of range")
    return interval


def _amounts(text: str) -> list[tuple[Fraction, str]]:
    """Split an interval's text into (number, unit) pairs. Return an empty list if it is malformed."""
    if iso := _ISO.fullmatch(text):
        return _signed(iso, _ISO_UNITS)
    amounts = []
    end = 0
    while amount := _AMOUNT.match(text, end):
        amounts.append((Fraction(amount[1]), amount[2]))
        end = amount.end()
    if clock := _CLOCK.fullmatch(text, end):
        return amounts + _signed(clock, ("h", "m", "s"))
    return amounts if end == len(text) else []


def _signed(match: re.Match[str], units: tuple[str, ...]) -> list[tuple[Fraction, str]]:
    """Return a match's numbers with their units. The match's first group is the sign of all numbers."""
    sign = -1 if match[1] == "-" else 1
    return [(sign * Fraction(number), unit) for number, unit in zip(match.groups()[1:], units, strict=True) if number]
