"""Splits patterns such as 'YYYY-MM-DD' into fields, and reads times as `to_date` and `to_timestamp` do."""

from __future__ import annotations

import re
from datetime import datetime, timedelta
from functools import lru_cache
from typing import NamedTuple

# A field comes before all shorter fields with which it starts.
_FIELDS = (
    r"A\.[DM]\.|B\.C\.|P\.M\.|A[DM]|BC|PM|CC|DAY|DY|D{1,3}|FF[1-6]|FX|HH24|HH12|HH|IDDD|ID|IW|IY{0,3}|J|MONTH|MON"
    r"|M[IMS]|OF|Q|RM|S{4,5}|SS|TZ[HM]?|US|WW?|Y,YYY|Y{1,4}"
)
_PART = re.compile(
    rf"(?P<prefix>[FT]M|[ft]m)?(?:(?P<field>Month|Mon|Day|Dy|{_FIELDS}|{_FIELDS.lower()})(?P<suffix>TH|th|SP)?"
    r'|"(?P<quoted>(?:\\.|[^"])*)"?|(?:\\(?="))?(?P<character>.)|$)',
    re.DOTALL,
)
_MONTHS = "january|february|march|april|may|june|july|august|september|october|november|december"
_DAYS = "monday|tuesday|wednesday|thursday|friday|saturday|sunday"
# The fields that can be read, with the unit that each sets, and its number of digits or its names.
_NUMBERS = {
    "YYYY": ("year", 4),
    "YY": ("year", 2),
    "MM": ("month", 2),
    "DD": ("day", 2),
    "IYYY": ("iso_year", 4),
    "IW": ("iso_week", 2),
    "HH24": ("hour", 2),
    "HH12": ("hour", 2),
    "HH": ("hour", 2),
    "MI": ("minute", 2),
    "SS": ("second", 2),
    "MS": ("millisecond", 3),
    "US": ("microsecond", 6),
    "TZH": ("zone_hour", 2),
    "TZM": ("zone_minute", 2),
}
_NAMES = {
    "MONTH": ("month", _MONTHS.split("|")),
    "MON": ("month", [name[:3] for name in _MONTHS.split("|")]),
    "DAY": ("weekday", _DAYS.split("|")),
    "DY": ("weekday", [name[:3] for name in _DAYS.split("|")]),
    "AM": ("half", ["am", "pm"]),
    "PM": ("half", ["am", "pm"]),
}
_SPACES = " \t\n\r\f\v"
_SEPARATOR = re.compile(r"[\s!-/:-@\[-`{-~]", re.ASCII)


class Part(NamedTuple):
    """A field or a literal character of a pattern.

    Attributes:
        text: The part as it is written, without modifiers.
        field: The field's name in upper case, or "" for a literal character.
        prefix: The modifier "FM" or "TM", or "".
        suffix: A modifier such as "th", or "".
        is_separator: Whether it is a space or a punctuation mark outside double quotes.
    """

    text: str
    field: str = ""
    prefix: str = ""
    suffix: str = ""
    is_separator: bool = False


@lru_cache(64)
def parts_of(pattern: str) -> tuple[Part, ...]:
    """Split a pattern into its fields and literal characters."""
    parts = []
    for match in _PART.finditer(pattern):
        if field := match["field"]:
            parts.append(Part(field, field.upper(), (match["prefix"] or "").upper(), match["suffix"] or ""))
        elif character := match["character"]:
            parts.append(Part(character, is_separator=bool(_SEPARATOR.match(character))))
        else:
            parts += map(Part, re.sub(r"(?s)\\(.)", r"\1", match["quoted"] or ""))
    return tuple(parts)


def read_time(text: str, pattern: str) -> tuple[datetime, timedelta | None]:
    """Return the local time in a text, and its UTC offset if it has one. Raise ValueError if it cannot be read."""
    try:
        reader = _Reader(text)
        reader.read(parts_of(pattern))
        return reader.time(), reader.offset()
    except (ValueError, OverflowError) as error:
        raise ValueError(f"cannot read {text!r} with the pattern {pattern!r}: {error}") from None


class _Reader:
    """Collects the units of one text. As in PostgreSQL, the text may be shorter or longer than the pattern."""

    def __init__(self, text: str) -> None:
        self._rest = text
        self._units: dict[str, int] = {}
        self._surplus_spaces = 0  # skipped spaces, which take the place of the pattern's next literal characters
        self._has_12_hours = False
        self._zone_sign = 0

    def read(self, parts: tuple[Part, ...]) -> None:
        self._skip_spaces()
        for part, following in zip(parts, (*parts[1:], Part("")), strict=False):
            if not self._rest:
                return
            if part.field:
                self._skip_spaces()
                self._read_field(part, following)
                self._surplus_spaces = 0
                self._skip_spaces()
            elif part.is_separator and following.field == "TZH" and self._rest[0] in "+-" and self._surplus_spaces:
                continue
            elif _SEPARATOR.match(self._rest) if part.is_separator else self._surplus_spaces <= 0:
                self._rest = self._rest[1:]
            else:
                self._surplus_spaces -= 1

    def time(self) -> datetime:
        units = self._units
        hour = units.get("hour", 0)
        if self._has_12_hours:
            if not 1 <= hour <= 12:
                raise ValueError(f"the hour {hour} is invalid for the 12-hour clock; use HH24")
            hour = hour % 12 + 12 * (units.get("half", 1) - 1)
        return self._day().replace(
            hour=hour,
            minute=units.get("minute", 0),
            second=units.get("second", 0),
            microsecond=1000 * units.get("millisecond", 0) + units.get("microsecond", 0),
        )

    def offset(self) -> timedelta | None:
        hours = self._units.get("zone_hour", 0)
        minutes = self._units.get("zone_minute", 0)
        if hours > 15 or minutes > 59 or ("zone_minute" in self._units and not self._zone_sign):
            raise ValueError("the UTC offset is not valid")
        return self._zone_sign * timedelta(hours=hours, minutes=minutes) if self._zone_sign else None

    def _day(self) -> datetime:
        units = self._units
        iso_units = units.keys() & {"iso_year", "iso_week"}
        if len(iso_units) == 2 and not units.keys() & {"year", "month", "day"}:
            return datetime.fromisocalendar(units["iso_year"], units["iso_week"], units.get("weekday", 1))
        if iso_units or "year" not in units:
            raise ValueError("a date needs either a year, or both IYYY and IW")
        return datetime(units["year"], units.get("month", 1), units.get("day", 1))

    def _read_field(self, part: Part, following: Part) -> None:
        if part.field in _NAMES and not part.suffix:
            unit, names = _NAMES[part.field]
            value = names.index(self._take("|".join(names), part).lower()) + 1
        elif part.field in _NUMBERS and not part.suffix:
            unit, width = _NUMBERS[part.field]
            value = self._read_number(part, width, following)
        else:
            raise ValueError(f"the field {part.text}{part.suffix} is not supported")
        self._has_12_hours |= part.field in ("HH", "HH12", "AM", "PM")
        if self._units.setdefault(unit, value) != value:
            raise ValueError(f"there are conflicting values for {part.text}")

    def _read_number(self, part: Part, width: int, following: Part) -> int:
        if part.field == "TZH":
            self._zone_sign = int(self._take("[+-]", part) + "1")
        is_before_digits = (following.field in _NUMBERS and following.field != "TZH") or following.text.isdigit()
        digits = self._take(rf"\d{{{width}}}" if is_before_digits and part.prefix != "FM" else r"\d+", part)
        if part.field in ("MS", "US"):
            return int(digits.ljust(width, "0"))
        if part.field == "YY" and len(digits) < 4:  # a short year means the year that is nearest to 2020
            year = int(digits)
            return 1970 + (year - 70) % 100 if year < 100 else 1520 + (year - 520) % 1000
        return int(digits)

    def _take(self, expression: str, part: Part) -> str:
        match = re.match(expression, self._rest, re.ASCII | re.IGNORECASE)
        if match is None:
            raise ValueError(f"invalid value {self._rest!r} for {part.text}")
        self._rest = self._rest[match.end() :]
        return match[0]

    def _skip_spaces(self) -> None:
        rest = self._rest.lstrip(_SPACES)
        self._surplus_spaces += len(self._rest) - len(rest)
        self._rest = rest
