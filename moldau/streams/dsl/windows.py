"""Windows of time. Pure arithmetic on milliseconds since 1970.

The bounds of a `FixedWindow` follow from the time alone, and its start identifies it. Those of a `DynamicWindow` depend
on the records of a key.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from dataclasses import dataclass, field, replace
from datetime import UTC, date, datetime, timedelta
from typing import TypeVar
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

ON_CLOSE = "close"
ON_UPDATE = "update"

_OVERLAP_MAX = 100_000  # windows per record; the ids of panes must fit into 64 bits
_MILLISECOND = timedelta(milliseconds=1)
_HOUR_MS = 3_600_000
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_CALENDAR_RANGE = (-(10**13), 25 * 10**13)  # the years 1653 to 9892, which `datetime` can handle
_LONGEST_DAYS = {"day": 1, "week": 7, "month": 31}


@dataclass(frozen=True, slots=True, repr=False)
class Window(ABC):
    """Base class. `by_clock`: a record belongs to the time when it is processed, not to its timestamp."""

    by_clock: bool = field(default=False, kw_only=True)

    def __repr__(self) -> str:
        return self._call() + (" of processing time" if self.by_clock else "")

    @abstractmethod
    def _call(self) -> str:
        """The call that creates it. It is part of the shape of stored state."""

    @property
    @abstractmethod
    def default_keep_ms(self) -> int: ...


@dataclass(frozen=True, slots=True, repr=False)
class FixedWindow(Window):
    """`size_ms`: the length of the longest window."""

    size_ms: int

    @property
    def default_keep_ms(self) -> int:
        return self.size_ms

    @abstractmethod
    def start(self, timestamp: int) -> int:
        """The start of the first window that contains `timestamp`. All earlier windows have ended by then."""

    def end(self, start: int) -> int:
        """The first millisecond after a window."""
        return start + self.size_ms

    def next_start(self, start: int) -> int:
        return self.end(start)

    def previous_end(self, start: int) -> int:
        return start


@dataclass(frozen=True, slots=True, repr=False)
class Tumbling(FixedWindow):
    """Adjacent windows aligned to the epoch: [start, start + size_ms)."""

    def _call(self) -> str:
        return f"tumbling({_text(self.size_ms)})"

    def start(self, timestamp: int) -> int:
        return timestamp // self.size_ms * self.size_ms


@dataclass(frozen=True, slots=True, repr=False)
class Hopping(FixedWindow):
    """Overlapping windows that start at the multiples of `every_ms`."""

    every_ms: int

    def _call(self) -> str:
        return f"hopping({_text(self.size_ms)}, every={_text(self.every_ms)})"

    @property
    def overlap(self) -> int:
        """The most windows that a record belongs to."""
        return -(-self.size_ms // self.every_ms)

    def start(self, timestamp: int) -> int:
        return ((timestamp - self.size_ms) // self.every_ms + 1) * self.every_ms

    def next_start(self, start: int) -> int:
        return start + self.every_ms

    def previous_end(self, start: int) -> int:
        return start - self.every_ms + self.size_ms


@dataclass(frozen=True, slots=True, repr=False)
class Calendar(FixedWindow):
    """Days, weeks or months in a time zone."""

    unit: str
    zone: ZoneInfo

    def _call(self) -> str:
        return f"calendar({self.unit!r}, {self.zone.key!r})"

    def start(self, timestamp: int) -> int:
        first = self._first_day(timestamp)
        following = self._midnight(self._after(first))
        # A clock that is set back across midnight shows the earlier date again.
        return following if following <= timestamp else self._midnight(first)

    def end(self, start: int) -> int:
        return self._midnight(self._after(self._first_day(start)))

    def _first_day(self, timestamp: int) -> date:
        least, most = _CALENDAR_RANGE
        day = (_EPOCH + min(max(timestamp, least), most) * _MILLISECOND).astimezone(self.zone).date()
        return day - timedelta(days={"day": 0, "week": day.weekday(), "month": day.day - 1}[self.unit])

    def _after(self, first: date) -> date:
        later = first + timedelta(days=_LONGEST_DAYS[self.unit])
        return later.replace(day=1) if self.unit == "month" else later

    def _midnight(self, day: date) -> int:
        """The first moment of a day, also if the clock skips or repeats 00:00."""
        return (datetime(day.year, day.month, day.day, tzinfo=self.zone) - _EPOCH) // _MILLISECOND


@dataclass(frozen=True, slots=True, repr=False)
class DynamicWindow(Window):
    @property
    @abstractmethod
    def reach_ms(self) -> int:
        """The last window that a record creates on its own has ended this long after its timestamp."""


@dataclass(frozen=True, slots=True, repr=False)
class Session(DynamicWindow):
    """From a key's first record to its last record plus the gap: [start, end)."""

    gap_ms: int

    def _call(self) -> str:
        return f"session({_text(self.gap_ms)})"

    @property
    def default_keep_ms(self) -> int:
        return self.gap_ms

    @property
    def reach_ms(self) -> int:
        return self.gap_ms


@dataclass(frozen=True, slots=True, repr=False)
class Sliding(DynamicWindow):
    """[end - size_ms, end], as in Kafka Streams. `per_record`: only the windows that end at a record."""

    size_ms: int
    per_record: bool

    def _call(self) -> str:
        return f"sliding({_text(self.size_ms)}{', per_record=True' if self.per_record else ''})"

    @property
    def default_keep_ms(self) -> int:
        return self.size_ms

    @property
    def reach_ms(self) -> int:
        return self.size_ms + 1


def tumbling(size: timedelta) -> Tumbling:
    """Adjacent windows of one size. Raises ValueError unless `size` is at least a millisecond."""
    return Tumbling(milliseconds(size, "a window's size", least=1))


def hopping(size: timedelta, every: timedelta) -> Hopping:
    """Windows of one size, of which one starts `every` so often. A record counts in each that contains it."""
    found = Hopping(milliseconds(size, "a window's size", least=1), milliseconds(every, "every", least=1))
    if found.every_ms > found.size_ms:
        raise ValueError(f"every is {every}, more than the size {size}: records between two windows would be lost")
    if found.overlap > _OVERLAP_MAX:
        raise ValueError(f"a record would be in {found.overlap} windows, and the limit is {_OVERLAP_MAX}: raise every")
    return found


def calendar(unit: str, zone: str | ZoneInfo = "UTC") -> Calendar:
    """A window per "day", "week" (from Monday) or "month" in a time zone, such as "Europe/Berlin"."""
    if unit not in _LONGEST_DAYS:
        raise ValueError(f"a calendar window is a 'day', a 'week' or a 'month', not {unit!r}")
    name = zone.key if isinstance(zone, ZoneInfo) else zone
    if not isinstance(name, str):
        raise TypeError(f"the zone must be a name such as 'Europe/Berlin', not {zone!r}")
    try:
        found = ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        raise ValueError(
            f"unknown time zone {name!r}: use a name such as 'Europe/Berlin'; "
            "on a system without a time zone database, install the Python package tzdata"
        ) from None
    return Calendar((_LONGEST_DAYS[unit] * 24 + 1) * _HOUR_MS, unit, found)


def session(gap: timedelta) -> Session:
    """Records of a group that are less than `gap` apart are one session. It ends at its last record plus the gap."""
    return Session(milliseconds(gap, "a session's gap", least=1))


def sliding(size: timedelta, *, per_record: bool = False) -> Sliding:
    """A window for each distinct set of a group's records that are at most `size` apart.

    A window ends at each record, and another starts just after it. With `per_record` there is only the first kind:
    the last `size` as seen from each record.
    """
    return Sliding(milliseconds(size, "a window's size", least=1), bool(per_record))


W = TypeVar("W", bound=Window)


def timed(window: W, time: str, grace_ms: int) -> W:
    """`window` by "event" or "processing" time."""
    if not isinstance(window, Window):
        raise TypeError(f"a window is made by tumbling, hopping, calendar, session or sliding, not {window!r}")
    if time not in ("event", "processing"):
        raise ValueError(f"time must be 'event' or 'processing', not {time!r}")
    if time == "processing" and grace_ms:
        raise ValueError("a window of processing time needs no grace: no record is late")
    return replace(window, by_clock=time == "processing")


def early_interval(emit: str | timedelta) -> int | None:
    """The time between early results: None for none, 0 for one after every update."""
    if isinstance(emit, timedelta):
        return milliseconds(emit, "emit", least=1)
    if emit not in (ON_CLOSE, ON_UPDATE):
        raise ValueError(f"emit must be {ON_CLOSE!r}, {ON_UPDATE!r} or a timedelta, not {emit!r}")
    return None if emit == ON_CLOSE else 0


def milliseconds(time: timedelta, what: str, least: int = 0) -> int:
    """Raises ValueError below `least`, TypeError for anything but a timedelta."""
    if not isinstance(time, timedelta):
        raise TypeError(f"{what} must be a timedelta, such as timedelta(seconds=10), not {time!r}")
    found = time // _MILLISECOND
    if found < least:
        raise ValueError(f"{what} is {time}; it must be at least {least} ms")
    return found


def _text(time_ms: int) -> str:
    return str(timedelta(milliseconds=time_ms))
