"""Date patterns are those of Java's SimpleDateFormat, in UTC and with English names.

As in Java, dates before 15 October 1582 are Julian, and parsing is lenient. 30 February is in March, and text after the
pattern is ignored. `S` always counts milliseconds, so `SSSSSS` reads `123456` as 123 seconds and 456 ms. These rules
differ from Java's:

- `W` and `F` cannot be parsed, and `z` reads offsets and common abbreviations such as `CET` and `PST`.
- Text is always written in UTC. Java switches to the last zone name that it parsed.
- Dates and timestamps must be in the years 1 to 9999.
- `YYYY` and `yyyy` both mean the week year in a pattern with `w`, and the calendar year in one without. Java writes
  2025-12-30 as `2026-12-30` with `YYYY-MM-dd`. Only beside both a week and a month or day do the letters differ.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Collection, Sequence
from functools import lru_cache
from typing import NamedTuple

DAY_MS = 86_400_000

MONTHS = (
    *("January", "February", "March", "April", "May", "June"),
    *("July", "August", "September", "October", "November", "December"),
)
WEEKDAYS = ("Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday")
_ZONE_MINUTES = {
    "UTC": 0,
    "GMT": 0,
    "Coordinated Universal Time": 0,
    "WET": 0,
    "WEST": 60,
    "CET": 60,
    "CEST": 120,
    "EET": 120,
    "EEST": 180,
    "MSK": 180,
    "JST": 540,
    "KST": 540,
    "AEST": 600,
    "AEDT": 660,
    "EST": -300,
    "EDT": -240,
    "CST": -360,
    "CDT": -300,
    "MST": -420,
    "MDT": -360,
    "PST": -480,
    "PDT": -420,
}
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
    """Return which year fits the other fields of a pattern; None if they allow both.

    Around New Year, a week year with a month, or a calendar year with a week, names a date that is a year away.
    """
    has_week, has_date = "w" in letters, any(letter in letters for letter in "MLdD")
    return None if has_week and has_date else has_week


class DateFormat:
    """A compiled pattern."""

    def __init__(self, pattern: str) -> None:
        """Raises ValueError."""
        self.pattern = pattern
        self._parts = [_part(token) for token in _TOKEN.finditer(pattern)]
        is_week_year = means_week_year({part.letter for part in self._parts if isinstance(part, _Field)})
        if is_week_year is not None:
            year = "Y" if is_week_year else "y"
            self._parts = [
                part._replace(letter=year) if isinstance(part, _Field) and part.letter in "yY" else part
                for part in self._parts
            ]
        # The fields of the time of day stay as placeholders in the text of a day, which is computed once.
        self._template_of: Callable[[int], str] = lru_cache(1024)(self._template)

    def format(self, millis: int) -> str:
        day, millis = divmod(millis, DAY_MS)
        seconds, millis = divmod(millis, 1000)
        minutes, second = divmod(seconds, 60)
        hour, minute = divmod(minutes, 60)
        half = "AM" if hour < 12 else "PM"
        return self._template_of(day).format(hour, hour or 24, hour % 12, hour % 12 or 12, minute, second, millis, half)

    def _template(self, day: int) -> str:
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
        """The milliseconds since 1970. `report` is told what was read leniently. Raises ValueError."""
        found: dict[str, int] = {}
        at = 0
        for part, following in zip(self._parts, [*self._parts[1:], ""], strict=True):
            if isinstance(part, str):
                if not text.startswith(part, at):
                    raise ValueError(f"expected {part!r} at position {at}")
                at += len(part)
                continue
            is_fixed = isinstance(following, _Field) and following.is_numeric
            start, (value, at) = at, _read(part, text, at, is_fixed)
            if part.letter == "S" and value and at - start != 3:
                report("reads a fraction that does not have three digits as a number of milliseconds")
            letter = {"L": "M", "Z": "z", "X": "z", "k": "H", "h": "K", "u": "E"}.get(part.letter, part.letter)
            found.pop(letter, None)  # the order decides between fields that contradict each other
            found[letter] = value
        hour = found["H"] if "H" in found else found.get("K", 0) + 12 * found.get("a", 0)
        minutes = hour * 60 + found.get("m", 0) - found.get("z", 0)
        day = _day_of_fields(found)
        overflows = max(hour - 23, found.get("m", 0) - 59, found.get("s", 0) - 59, found.get("M", 1) - 12) > 0
        if overflows or (not 0 < found.get("d", 1) <= 28 and _date_of(day)[2] != found["d"]):
            report("moves a date or time that does not exist")
        if text[at:].strip():
            report("ignores the text after its format")
        return day * DAY_MS + (minutes * 60 + found.get("s", 0)) * 1000 + found.get("S", 0)


def _part(token: re.Match[str]) -> _Field | str:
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
    """The days since 1970. The month and the day may overflow."""
    year, month = divmod(year * 12 + month - 3, 12)  # a year that begins in March has its leap day last
    year += 4800
    common = day + (153 * month + 2) // 5 + 365 * year + year // 4 - _JULIAN_DAY_1970
    gregorian = common - year // 100 + year // 400 - 32_045
    return gregorian if gregorian >= _GREGORIAN_FROM else common - 32_083


def _date_of(day: int) -> tuple[int, int, int]:
    centuries, days = 0, day + _JULIAN_DAY_1970 + 32_082
    if day >= _GREGORIAN_FROM:
        days -= 38
        centuries = (4 * days + 3) // 146_097
        days -= 146_097 * centuries // 4
    years = (4 * days + 3) // 1461
    days -= 1461 * years // 4
    month = (5 * days + 2) // 153
    return 100 * centuries + years - 4800 + month // 10, (month + 2) % 12 + 1, days - (153 * month + 2) // 5 + 1


def _weekday(day: int) -> int:
    """0 for Sunday, with which a week begins."""
    return (day + 4) % 7


def _first_week(year: int, month: int = 1) -> int:
    first = _day_number(year, month, 1)
    return first - _weekday(first)


def _day_text(field: _Field, day: int) -> str:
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
    """A field's value and its end. `is_fixed`: a number follows without a separator, so the width counts."""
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
    found = _NUMBER.match(text, at, start + width if is_fixed else len(text))
    if found is None or (is_fixed and start + width > len(text)):
        raise ValueError(f"expected a number at position {at}")
    number = (int(found[0]) + (1 << 31)) % (1 << 32) - (1 << 31)
    if letter in "yY" and width <= 2 and len(found[0]) == 2 and found[0].isdigit():
        earliest = time.gmtime().tm_year - 79
        number = earliest + (number - earliest) % 100
    if (letter, number) in (("k", 24), ("h", 12), ("u", 7)):
        number = 0
    return number, found.end()


def _read_name(names: Sequence[str], text: str, at: int) -> tuple[int, int]:
    for length in (None, 3):
        for index, name in enumerate(each[:length].lower() for each in names):
            if text[at : at + len(name)].lower() == name:
                return index, at + len(name)
    raise ValueError(f"expected a name such as {names[0]} at position {at}")


def _read_zone(field: _Field, text: str, at: int) -> tuple[int, int]:
    """The minutes east of UTC."""
    for pattern in [_ISO_ZONES[field.width - 1]] if field.letter == "X" else _GENERAL_ZONES:
        if found := pattern.match(text, at):
            minutes = int(found[2] or 0) * 60 + int(found[3] or 0)
            return -minutes if found[1] == "-" else minutes, found.end()
    for name, minutes in _ZONE_MINUTES.items() if field.letter != "X" else ():
        end = at + len(name)
        if text[at:end].lower() == name.lower() and not (name == "GMT" and text[end : end + 1] in ("+", "-")):
            return minutes, end
    raise ValueError(f"expected a time zone at position {at}")


def _day_of_fields(found: dict[str, int]) -> int:
    year_field = next((letter for letter in reversed(found) if letter in "yY"), "y")
    day_field = next((letter for letter in reversed(found) if letter in "dDw"), "d")
    year = found.get(year_field, 1970)
    if found.get("G") == 0:
        year = 1 - year
    if year_field == "Y" or day_field == "w":  # with a week year, Java ignores the month and the day
        return _first_week(year) + 7 * (found.get("w", 1) - 1) + found.get("E", 0)
    if day_field == "D":
        return _day_number(year, 1, found["D"])
    return _day_number(year, found.get("M", 1), found.get("d", 1))
