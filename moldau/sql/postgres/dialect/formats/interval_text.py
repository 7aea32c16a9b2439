"""Reads and writes PostgreSQL's intervals, which are months, days and microseconds."""

from __future__ import annotations

import decimal
import re
from collections.abc import Iterator
from decimal import Decimal

SECOND_US = 1_000_000
DAY_US = 86_400 * SECOND_US
MONTH_DAYS = 30

_SPELLINGS = {
    "microsecond": "us usec usecs microseconds",
    "millisecond": "ms msec msecs milliseconds",
    "second": "s sec secs seconds",
    "minute": "m min mins minutes",
    "hour": "h hr hrs hours",
    "day": "d days",
    "week": "w weeks",
    "month": "mon mons months",
    "year": "y yr yrs years",
    "decade": "decades",
    "century": "centuries",
    "millennium": "millennia",
}
_UNITS = {spelling: unit for unit, spellings in _SPELLINGS.items() for spelling in spellings.split()}
UNIT_US = {
    "microsecond": 1,
    "millisecond": 1000,
    "second": SECOND_US,
    "minute": 60 * SECOND_US,
    "hour": 3600 * SECOND_US,
}
UNIT_MONTHS = {"month": 1, "quarter": 3, "year": 12, "decade": 120, "century": 1200, "millennium": 12_000}
_UNIT_DAYS = {"day": 1, "week": 7}
_NUMBER = r"[+-]?(?:\d{1,19}(?:\.\d*)?|\.\d+)"
_TERM = re.compile(rf"\s*(?:([+-]?)(\d+):([0-5]?\d)(?::([0-5]?\d(?:\.\d*)?))?(?!\S)|({_NUMBER})\s*([a-z]+|$))")
_ISO = re.compile(
    f"P(?:({_NUMBER})Y)?(?:({_NUMBER})M)?(?:({_NUMBER})W)?(?:({_NUMBER})D)?(?:T(?:({_NUMBER})H)?(?:({_NUMBER})M)?(?:({_NUMBER})S)?)?"
)
_ISO_UNITS = ("year", "month", "week", "day", "hour", "minute", "second")


def unit_of(spelling: str) -> str:
    """Return the usual name of a unit, such as "minute" for "MINS"."""
    return _UNITS.get(spelling.lower(), spelling.lower())


def divided(number: int, divisor: int) -> tuple[int, int]:
    """Return a quotient that is rounded toward zero, and its remainder."""
    quotient = abs(number) // divisor * (-1 if number < 0 else 1)
    return quotient, number - quotient * divisor


def read_interval(text: str) -> tuple[int, int, int]:
    """Read an interval, or raise ValueError. A fraction of a month or a day goes to the next smaller part."""
    terms = list(_terms(text))
    units = {unit for _, unit in terms}
    if not terms or len(units) < len(terms) or units - _SPELLINGS.keys():
        raise ValueError(f"invalid or unsupported interval \"{text}\"; write it like '1 day 2 hours'")
    months = days = microseconds = 0
    for amount, unit in terms:
        if unit in UNIT_US:
            microseconds += _whole(amount * UNIT_US[unit])
        elif unit in UNIT_MONTHS and unit != "month":
            months += round(amount * UNIT_MONTHS[unit])
        else:
            months += int(amount) if unit == "month" else 0
            exact_days = amount % 1 * MONTH_DAYS if unit == "month" else amount * _UNIT_DAYS[unit]
            days += int(exact_days)
            microseconds += _whole(exact_days % 1 * DAY_US)
    sign = -1 if text.lower().rstrip().endswith(" ago") else 1
    return sign * months, sign * days, sign * microseconds


def write_interval(months: int, days: int, microseconds: int) -> str:
    """Return an interval's text. A positive part after a negative one has a plus sign."""
    parts = []
    plus = ""
    for amount, unit in zip((*divided(months, 12), days), ("year", "mon", "day"), strict=True):
        if amount:
            parts.append(f"{amount:{plus}} {unit}{'' if amount == 1 else 's'}")
            plus = "+" if amount < 0 else ""
    if microseconds or not parts:
        seconds, fraction = divmod(abs(microseconds), SECOND_US)
        clock = f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}.{fraction:06}".rstrip("0").rstrip(".")
        parts.append(("-" if microseconds < 0 else plus) + clock)
    return " ".join(parts)


def _whole(number: Decimal) -> int:
    return int(number.to_integral_value(decimal.ROUND_HALF_DOWN))


def _terms(text: str) -> Iterator[tuple[Decimal, str]]:
    """Yield the amounts and units of an interval. Text that cannot be read gives an empty unit."""
    if iso := _ISO.fullmatch(text):
        yield from ((Decimal(amount), unit) for amount, unit in zip(iso.groups(), _ISO_UNITS, strict=True) if amount)
        return
    text = text.lower().strip().removeprefix("@").removesuffix(" ago")
    text = re.sub(r"([+-])\s+", r"\1", text)
    position = 0
    while term := _TERM.match(text, position):
        sign, hours, minutes, seconds, amount, unit = term.groups()
        position = term.end()
        if amount:
            yield Decimal(amount), unit_of(unit or "second")
        else:
            yield Decimal(sign + hours), "hour"
            yield Decimal(sign + minutes), "minute"
            yield Decimal(sign + (seconds or "0")), "second"
    if position < len(text):
        yield Decimal(0), ""
