"""Formats and parses dates with the patterns of Java's SimpleDateFormat, in UTC and with English names.

As in Java, dates before 15 October 1582 are Julian, and parsing is lenient: 30 February is in March, and text after the
pattern is ignored. `S` always counts milliseconds, so `SSSSSS` reads `123456` as 123 seconds and 456 ms. These rules
differ from Java's:

- `W` and `F` cannot be parsed, and `z` reads offsets and common abbreviations such as `CET` and `PST`.
- Text is always written in UTC. Java switches to the last zone name that it parsed.
- `YYYY` and `yyyy` both mean the week year in a pattern with `w`, and otherwise the calendar year. If a pattern has `w`
  and also a month or day, Java's rule applies: `YYYY` is the week year, and `yyyy` is the calendar year.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Collection, Sequence
from functools import lru_cache
from typing import NamedTuple

from moldau.connect.parsing.timestamps import NAMED_ZONES

DAY_MS = 86_400_000

MONTHS = (
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
)
WEEKDAYS = ("Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday")
_ZONE_NAMES = "UTC GMT WET WEST CET CEST EET EEST MSK JST KST AEST AEDT EST EDT MST MDT PST PDT"
_ZONE_MINUTES = {name: NAMED_ZONES[name] or 0 for name in _ZONE_NAMES.split()}
# CST and CDT are ambiguous in logs, but Java reads them as American zones.
_ZONE_MINUTES |= {"Coordinated Universal Time": 0, "CST": -360, "CDT": -300}
_LETTERS = "GyYMLwWDdFEuaHkKhmsSzZX"
_TOKEN = re.compile(r"(?P<field>([a-zA-Z])\2*)|'(?P<quoted>(?:[^']|'')*)'|(?P<text>[^a-zA-Z']+)|'")
_NUMBER = re.compile(r"-?\d{1,18}")
_BLANKS = re.compile(r"[ \t]*")
_ISO_ZONES = [re.compile(rf"Z|([+-])([01]\d|2[0-3]){minutes}") for minutes in ("()", r"([0-5]\d)", r":([0-5]\d)")]
_GENERAL_ZONES = (re.compile(r"([+-])([01]\d|2[0-3])([0-5]\d)"), re.compile(r"GMT([+-])(\d\d?):([0-5]\d)", re.I))

_GREGORIAN_FROM = -141_427  # in days since 1970
_JULIAN_DAY_1970 = 2_440_588


class _Field(NamedTuple):
    letter: str
    width: int

    @property
    def is_numeric(self) -> bool:
        return self.width < 3 if self.letter in "ML" else self.letter not in "GEazZX"


def means_week_year(letters: Collection[str]) -> bool | None:
    """Return whether a date pattern with these letters needs the week year, or None if either year could fit.

    The week year is the year to which a date's week belongs. Around New Year, it can differ from the calendar year. A
    pattern with a month needs the calendar year, and a pattern with a week needs the week year.
    """
    has_week = "w" in letters
    has_date = any(letter in letters for letter in "MLdD")
    return None if has_week and has_date else has_week


class DateFormat:
    """A compiled SimpleDateFormat pattern, which formats and parses epoch milliseconds."""

    def __init__(self, pattern: str) -> None:
        """Compile a pattern, or raise ValueError if it is invalid."""
        self.pattern = pattern
        self._parts = [_part(token) for token in _TOKEN.finditer(pattern)]
        is_week_year = means_week_year({part.letter for part in self._parts if isinstance(part, _Field)})
        if is_week_year is not None:
            year = "Y" if is_week_year else "y"
            self._parts = [
                part._replace(letter=year) if isinstance(part, _Field) and part.letter in "yY" else part
                for part in self._parts
            ]
        # Format the date only once per day. The cached text has placeholders for the time of day.
        self._template_of: Callable[[int], str] = lru_cache(1024)(self._template)

    def format(self, millis: int) -> str:
        day, millis = divmod(millis, DAY_MS)
        seconds, millis = divmod(millis, 1000)
        minutes, second = divmod(seconds, 60)
        hour, minute = divmod(minutes, 60)
        half = "AM" if hour < 12 else "PM"
        return self._template_of(day).format(hour, hour or 24, hour % 12, hour % 12 or 12, minute, second, millis, half)

    def _template(self, day: int) -> str:
        """Return a format string for one day, with its date filled in and placeholders for the time."""
        texts = []
        for part in self._parts:
            if isinstance(part, str):
                texts.append(part.replace("{", "{{").replace("}", "}}"))
            elif part.letter in "HkKhmsS":
                texts.append(f"{{{'HkKhmsS'.index(part.letter)}:0{part.width}}}")
            else:
                texts.append("{7}" if part.letter == "a" else _day_text(part, day))
        return "".join(texts)

    def parse(self, text: str, report: Callable[[str], None] = lambda _: None) -> int:
        """Parse text into milliseconds since 1970, or raise ValueError.

        `report` is called with a description whenever questionable input is accepted.
        """
        fields: dict[str, int] = {}
        at = 0
        for part, following in zip(self._parts, [*self._parts[1:], ""], strict=True):
            if isinstance(part, str):
                if not text.startswith(part, at):
                    raise ValueError(f"expected {part!r} at position {at}")
                at += len(part)
                continue
            is_fixed = isinstance(following, _Field) and following.is_numeric
            start = at
            value, at = _read(part, text, at, is_fixed)
            if part.letter == "S" and value and at - start != 3:
                report("reads a fraction of a second as a number of milliseconds, so .5 becomes 5 ms")
            letter = {"L": "M", "Z": "z", "X": "z", "k": "H", "h": "K", "u": "E"}.get(part.letter, part.letter)
            fields.pop(letter, None)  # move the field to the end, because the last of two conflicting fields wins
            fields[letter] = value
        hour = fields["H"] if "H" in fields else fields.get("K", 0) + 12 * fields.get("a", 0)
        minutes = hour * 60 + fields.get("m", 0) - fields.get("z", 0)
        day = _day_of_fields(fields)
        overflows = max(hour - 23, fields.get("m", 0) - 59, fields.get("s", 0) - 59, fields.get("M", 1) - 12) > 0
        if overflows or (not 0 < fields.get("d", 1) <= 28 and _date_of(day)[2] != fields["d"]):
            report("turns a date or time that does not exist into a valid one")
        if text[at:].strip():
            report("ignores extra text after the date or time")
        return day * DAY_MS + (minutes * 60 + fields.get("s", 0)) * 1000 + fields.get("S", 0)


def _part(token: re.Match[str]) -> _Field | str:
    """Convert a token of a date pattern to a field or to literal text."""
    if field := token["field"]:
        if field[0] not in _LETTERS or (field[0] == "X" and len(field) > 3):
            raise ValueError(f"{field} is not a field of SimpleDateFormat; put literal text in single quotes")
        return _Field(field[0], len(field))
    if token[0] == "'":
        raise ValueError("a single quote is not closed")
    if not token[0].strip("'"):
        return "'" * (len(token[0]) // 2)
    return token["text"] or token["quoted"].replace("''", "'")


def _day_number(year: int, month: int, day: int) -> int:
    """Return a date as days since 1970. A month or day that is too large carries over."""
    year, month = divmod(year * 12 + month - 3, 12)  # start the year in March, so that the leap day comes last
    year += 4800
    common = day + (153 * month + 2) // 5 + 365 * year + year // 4 - _JULIAN_DAY_1970
    gregorian = common - year // 100 + year // 400 - 32_045
    return gregorian if gregorian >= _GREGORIAN_FROM else common - 32_083


def _date_of(day: int) -> tuple[int, int, int]:
    """Return the year, month and day for a number of days since 1970.

    Dates before 15 October 1582 are Julian.
    """
    centuries = 0
    days = day + _JULIAN_DAY_1970 + 32_082
    if day >= _GREGORIAN_FROM:
        days -= 38
        centuries = (4 * days + 3) // 146_097
        days -= 146_097 * centuries // 4
    years = (4 * days + 3) // 1461
    days -= 1461 * years // 4
    month = (5 * days + 2) // 153
    return 100 * centuries + years - 4800 + month // 10, (month + 2) % 12 + 1, days - (153 * month + 2) // 5 + 1


def _weekday(day: int) -> int:
    """Return the weekday of a day since 1970, with 0 for Sunday."""
    return (day + 4) % 7


def _first_week(year: int, month: int = 1) -> int:
    """Return the Sunday on or before the first of a month, in days since 1970."""
    first = _day_number(year, month, 1)
    return first - _weekday(first)


def _day_text(field: _Field, day: int) -> str:
    """Format one date field of a pattern, for a day since 1970."""
    letter, width = field
    year, month, of_month = _date_of(day)
    if not field.is_numeric:
        name = WEEKDAYS[_weekday(day)] if letter == "E" else MONTHS[month - 1]
        zone = "UTC" if width < 4 else "Coordinated Universal Time"
        fixed = {"G": "AD" if year > 0 else "BC", "z": zone, "Z": "+0000", "X": "Z"}
        return fixed.get(letter, name[:3] if width < 4 else name)
    week_year = year + (day >= _first_week(year + 1))
    number = {
        "y": year if year > 0 else 1 - year,
        "Y": week_year,
        "M": month,
        "L": month,
        "d": of_month,
        "w": (day - _first_week(week_year)) // 7 + 1,
        "W": (day - _first_week(year, month)) // 7 + 1,
        "D": day - _day_number(year, 1, 1) + 1,
        "F": (of_month + 6) // 7,
        "u": _weekday(day) or 7,
    }[letter]
    return f"{number % 100 if letter in 'yY' and width == 2 else number:0{width}}"


def _read(field: _Field, text: str, start: int, is_fixed: bool) -> tuple[int, int]:
    """Parse one field of a date pattern at `start`, and return its value and end position.

    `is_fixed` limits a number to the field's width, because another number follows without a separator.
    """
    letter, width = field
    at = _BLANKS.match(text, start).end()  # type: ignore[union-attr]
    if letter in "WF":
        raise ValueError(f"the field {letter} can be written, but not parsed")
    if letter in "zZX":
        return _read_zone(field, text, at)
    if not field.is_numeric:
        names = {"G": ("BC", "AD"), "a": ("AM", "PM"), "E": WEEKDAYS}.get(letter, MONTHS)
        index, end = _read_name(names, text, at)
        return index + (names is MONTHS), end
    match = _NUMBER.match(text, at, start + width if is_fixed else len(text))
    if match is None or (is_fixed and start + width > len(text)):
        raise ValueError(f"expected a number at position {at}")
    number = (int(match[0]) + (1 << 31)) % (1 << 32) - (1 << 31)
    if letter in "yY" and width <= 2 and len(match[0]) == 2 and match[0].isdigit():
        earliest = time.gmtime().tm_year - 79
        number = earliest + (number - earliest) % 100
    if (letter, number) in (("k", 24), ("h", 12), ("u", 7)):
        number = 0
    return number, match.end()


def _read_name(names: Sequence[str], text: str, at: int) -> tuple[int, int]:
    """Match one of `names`, in full or by its first three letters. Return its index and the end position."""
    for length in (None, 3):
        for index, name in enumerate(full[:length].lower() for full in names):
            if text[at : at + len(name)].lower() == name:
                return index, at + len(name)
    raise ValueError(f"expected a name such as {names[0]} at position {at}")


def _read_zone(field: _Field, text: str, at: int) -> tuple[int, int]:
    """Parse a time zone, and return its offset in minutes east of UTC and its end position."""
    for pattern in [_ISO_ZONES[field.width - 1]] if field.letter == "X" else _GENERAL_ZONES:
        if match := pattern.match(text, at):
            minutes = int(match[2] or 0) * 60 + int(match[3] or 0)
            return -minutes if match[1] == "-" else minutes, match.end()
    for name, minutes in _ZONE_MINUTES.items() if field.letter != "X" else ():
        end = at + len(name)
        if text[at:end].lower() == name.lower() and not (name == "GMT" and text[end : end + 1] in ("+", "-")):
            return minutes, end
    raise ValueError(f"expected a time zone at position {at}")


def _day_of_fields(fields: dict[str, int]) -> int:
    """Return the days since 1970 for parsed date fields. If fields conflict, the last one wins."""
    year_field = next((letter for letter in reversed(fields) if letter in "yY"), "y")
    day_field = next((letter for letter in reversed(fields) if letter in "dDw"), "d")
    year = fields.get(year_field, 1970)
    if fields.get("G") == 0:
        year = 1 - year
    if year_field == "Y" or day_field == "w":  # with a week year, Java ignores the month and the day
        return _first_week(year) + 7 * (fields.get("w", 1) - 1) + fields.get("E", 0)
    if day_field == "D":
        return _day_number(year, 1, fields["D"])
    return _day_number(year, fields.get("M", 1), fields.get("d", 1))
