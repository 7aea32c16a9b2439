"""Defines the kinds of time windows, and computes their bounds in epoch milliseconds.

The bounds of a `FixedWindow` depend only on the time, and its start identifies it. The bounds of a `DynamicWindow`
depend on the records of a key.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from dataclasses import dataclass, field, replace
from datetime import UTC, date, datetime, timedelta
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

ON_CLOSE = "close"
ON_UPDATE = "update"
ON_RECORD = "record"

# The maximum number of windows per record. It keeps the ids of panes (the slices of windows) within 64 bits.
_OVERLAP_MAX = 100_000
_MILLISECOND = timedelta(milliseconds=1)
_HOUR_MS = 3_600_000
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_CALENDAR_RANGE = (-(10**13), 25 * 10**13)  # the years 1653 to 9892, which `datetime` can handle
_LONGEST_DAYS = {"day": 1, "week": 7, "month": 31}


@dataclass(frozen=True, slots=True, repr=False)
class Window(ABC):
    """The base class of the window definitions that `Grouped.window` takes.

    Do not create it directly: use `tumbling`, `hopping`, `calendar`, `session` or `sliding`.

    Attributes:
        by_clock: Whether records are assigned to windows by processing time instead of by their timestamps.
    """

    by_clock: bool = field(default=False, kw_only=True)

    def __repr__(self) -> str:
        return self._call() + (" of processing time" if self.by_clock else "")

    @abstractmethod
    def _call(self) -> str:
        """Return the call that creates this window, as text. Stored state is checked against this text."""

    @property
    @abstractmethod
    def default_keep_ms(self) -> int:
        """How many milliseconds a closed window can be queried, unless `keep` is given. For internal use."""

    @abstractmethod
    def key_bound(self, timestamp: int) -> int:
        """Return the bound that identifies a window in a record key. For internal use.

        It is the window's start, or its end if the start does not follow from the result's timestamp.

        Args:
            timestamp: The timestamp of the window's result.
        """


@dataclass(frozen=True, slots=True, repr=False)
class FixedWindow(Window):
    """Windows whose bounds follow from the time alone. `size_ms` is the length of the longest one."""

    size_ms: int

    @property
    def default_keep_ms(self) -> int:
        """How long a closed window can be queried by default: the window's size. For internal use."""
        return self.size_ms

    @abstractmethod
    def start(self, timestamp: int) -> int:
        """Return the start of the first window that contains a time. All earlier windows have ended by then.

        For internal use.

        Args:
            timestamp: The time in epoch milliseconds.
        """

    def key_bound(self, timestamp: int) -> int:
        return self.start(timestamp)

    def end(self, start: int) -> int:
        """Return the first millisecond after a window. For internal use.

        Args:
            start: The window's start in epoch milliseconds.
        """
        return start + self.size_ms

    def next_start(self, start: int) -> int:
        """Return the start of the window that follows a window. For internal use.

        Args:
            start: The window's start in epoch milliseconds.
        """
        return self.end(start)

    def previous_end(self, start: int) -> int:
        """Return the first millisecond after the window that precedes a window. For internal use.

        Args:
            start: The window's start in epoch milliseconds.
        """
        return start


@dataclass(frozen=True, slots=True, repr=False)
class Tumbling(FixedWindow):
    """Adjacent windows of `size_ms` milliseconds, aligned to the epoch.

    Do not create it directly: use `tumbling`.
    """

    def _call(self) -> str:
        return f"tumbling({_text(self.size_ms)})"

    def start(self, timestamp: int) -> int:
        return timestamp // self.size_ms * self.size_ms


@dataclass(frozen=True, slots=True, repr=False)
class Hopping(FixedWindow):
    """Overlapping windows of `size_ms` milliseconds that start at the multiples of `every_ms`.

    Do not create it directly: use `hopping`.
    """

    every_ms: int

    def _call(self) -> str:
        return f"hopping({_text(self.size_ms)}, every={_text(self.every_ms)})"

    @property
    def overlap(self) -> int:
        """The maximum number of windows that a record belongs to. For internal use."""
        return -(-self.size_ms // self.every_ms)

    def start(self, timestamp: int) -> int:
        return ((timestamp - self.size_ms) // self.every_ms + 1) * self.every_ms

    def next_start(self, start: int) -> int:
        return start + self.every_ms

    def previous_end(self, start: int) -> int:
        return start - self.every_ms + self.size_ms


@dataclass(frozen=True, slots=True, repr=False)
class Calendar(FixedWindow):
    """Windows that are the days, weeks or months of a time zone.

    Do not create it directly: use `calendar`.
    """

    unit: str
    zone: ZoneInfo

    def _call(self) -> str:
        return f"calendar({self.unit!r}, {self.zone.key!r})"

    def start(self, timestamp: int) -> int:
        first = self._first_day(timestamp)
        following = self._midnight(self._after(first))
        # Daylight saving time can set the clock back across midnight. The local date is then yesterday's again,
        # although the next window has already begun.
        return following if following <= timestamp else self._midnight(first)

    def end(self, start: int) -> int:
        return self._midnight(self._after(self._first_day(start)))

    def _first_day(self, timestamp: int) -> date:
        """Return the first local date of the day, week or month that contains `timestamp`."""
        least, most = _CALENDAR_RANGE
        day = (_EPOCH + min(max(timestamp, least), most) * _MILLISECOND).astimezone(self.zone).date()
        return day - timedelta(days={"day": 0, "week": day.weekday(), "month": day.day - 1}[self.unit])

    def _after(self, first: date) -> date:
        """Return the first date of the next window, given the first date of a window."""
        later = first + timedelta(days=_LONGEST_DAYS[self.unit])
        return later.replace(day=1) if self.unit == "month" else later

    def _midnight(self, day: date) -> int:
        """Return the start of a local day in epoch milliseconds, even if the clock skips or repeats 00:00."""
        return (datetime(day.year, day.month, day.day, tzinfo=self.zone) - _EPOCH) // _MILLISECOND


@dataclass(frozen=True, slots=True, repr=False)
class DynamicWindow(Window):
    """Base class of the windows whose bounds depend on a key's records: sessions and sliding windows."""

    @property
    @abstractmethod
    def reach_ms(self) -> int:
        """The milliseconds from a record's timestamp to the end of the last window that the record creates.

        For internal use.
        """


@dataclass(frozen=True, slots=True, repr=False)
class Session(DynamicWindow):
    """Windows that start at a group's first record and end `gap_ms` after its last. The end is exclusive.

    Do not create it directly: use `session`. For times that are more precise than milliseconds, `exact_times` can name
    two aggregates: the `min` and the `max` of those times. If a gap equals `gap_ms` in whole milliseconds, these exact
    times decide whether the session ends.
    """

    gap_ms: int
    at_last_record: bool = False
    exact_times: tuple[str, str] | None = None

    def _call(self) -> str:
        return f"session({_text(self.gap_ms)})"

    @property
    def default_keep_ms(self) -> int:
        """How long a closed session can be queried by default: the length of the gap. For internal use."""
        return self.gap_ms

    @property
    def reach_ms(self) -> int:
        return self.gap_ms

    def key_bound(self, timestamp: int) -> int:
        return timestamp + (self.gap_ms if self.at_last_record else 1)


@dataclass(frozen=True, slots=True, repr=False)
class Sliding(DynamicWindow):
    """Windows of `size_ms` milliseconds that are aligned to records, as in Kafka Streams. Bounds are inclusive.

    Do not create it directly: use `sliding`.
    """

    size_ms: int
    per_record: bool

    def _call(self) -> str:
        return f"sliding({_text(self.size_ms)}{', per_record=True' if self.per_record else ''})"

    @property
    def default_keep_ms(self) -> int:
        """How long a closed window can be queried by default: the window's size. For internal use."""
        return self.size_ms

    @property
    def reach_ms(self) -> int:
        return self.size_ms + 1

    def key_bound(self, timestamp: int) -> int:
        return timestamp - self.size_ms


def tumbling(size: timedelta) -> Tumbling:
    """Define adjacent windows of one size, so that each record is in exactly one.

    They are aligned to 1970-01-01T00:00Z. A window includes its start, but not its end.

    Args:
        size: The length of a window.

    Returns:
        A window definition for `Grouped.window`.

    Raises:
        TypeError: A duration is not a `timedelta`.
        ValueError: The size is less than a millisecond.
    """
    return Tumbling(milliseconds(size, "a window's size", least=1))


def hopping(size: timedelta, every: timedelta) -> Hopping:
    """Define overlapping windows of one size. A record counts in each window that contains its time.

    Args:
        size: The length of a window.
        every: The time between the starts of consecutive windows. The starts are aligned to 1970-01-01T00:00Z.

    Returns:
        A window definition for `Grouped.window`.

    Raises:
        TypeError: A duration is not a `timedelta`.
        ValueError: A duration is less than a millisecond, `every` exceeds `size`, or a record would be in more than
            100,000 windows.
    """
    window = Hopping(milliseconds(size, "a window's size", least=1), milliseconds(every, "every", least=1))
    if window.every_ms > window.size_ms:
        raise ValueError(f"every is {every}, more than the size {size}: records between two windows would be lost")
    if window.overlap > _OVERLAP_MAX:
        raise ValueError(f"a record would be in {window.overlap} windows, and the limit is {_OVERLAP_MAX}: raise every")
    return window


def calendar(unit: str, zone: str | ZoneInfo = "UTC") -> Calendar:
    """Define one window for each day, week or month in a time zone.

    With daylight saving time, a day can have 23 or 25 hours.

    Args:
        unit: "day", "week" or "month". A week starts on Monday.
        zone: The time zone, or its IANA name, such as "Europe/Berlin".

    Returns:
        A window definition for `Grouped.window`.

    Raises:
        ValueError: The unit or the time zone is unknown.
        TypeError: The zone is neither a name nor a named `ZoneInfo`.
    """
    if unit not in _LONGEST_DAYS:
        raise ValueError(f"a calendar window must be a 'day', a 'week' or a 'month', not {unit!r}")
    name = zone.key if isinstance(zone, ZoneInfo) else zone
    if not isinstance(name, str):
        raise TypeError(f"the zone must be a name such as 'Europe/Berlin', not {zone!r}")
    try:
        time_zone = ZoneInfo(name)
    except ZoneInfoNotFoundError, ValueError, OSError:
        raise ValueError(
            f"unknown time zone {name!r}: use a name such as 'Europe/Berlin'; "
            "on a system without a time zone database, install the Python package tzdata"
        ) from None
    return Calendar((_LONGEST_DAYS[unit] * 24 + 1) * _HOUR_MS, unit, time_zone)


def session(gap: timedelta, *, timestamp: str = "end") -> Session:
    """Define windows that each cover one period of activity of a group.

    A session starts at its first record, and ends at its last record plus the gap. A record that arrives out of order
    can merge two sessions.

    Args:
        gap: Records that are less than this far apart belong to the same session.
        timestamp: The time of a result: "end" for the session's last millisecond, or "last_record" for the time of its
            last record, as in Kafka Streams. Use the latter to join sessions with the records around them.

    Returns:
        A window definition for `Grouped.window`.

    Raises:
        TypeError: A duration is not a `timedelta`.
        ValueError: The gap is less than a millisecond, or `timestamp` is not valid.

    Example:
        >>> app = App("shop")
        >>> orders = app.stream("orders", value=Order)
        >>> visits = orders.group_by("customer").window(session(timedelta(seconds=10)))
        >>> visits.aggregate("visits", n=count()).to("visits")
        >>> driver = TestDriver(app, now_ms=0)
        >>> for time_ms in 1_000, 8_000, 60_000:
        ...     driver.send("orders", Order("ann", 250), at=time_ms)
        >>> [record.json() for record in driver.read("visits")]
        [{'customer': 'ann', 'window_start': 1000, 'window_end': 18000, 'n': 2}]
    """
    if timestamp not in ("end", "last_record"):
        raise ValueError(f"timestamp must be 'end' or 'last_record', not {timestamp!r}")
    return Session(milliseconds(gap, "a session's gap", least=1), timestamp == "last_record")


def sliding(size: timedelta, *, per_record: bool = False) -> Sliding:
    """Define one window for each distinct set of a group's records that are at most `size` apart.

    As in Kafka Streams, each record creates up to two windows. One ends at the record. The other starts a millisecond
    after the record, and exists only if it is not empty. A window includes both bounds. For groups with many records,
    `hopping` is much cheaper.

    Args:
        size: The length of a window.
        per_record: Whether to have only the windows that end at a record, as in Quix Streams.

    Returns:
        A window definition for `Grouped.window`.

    Raises:
        TypeError: A duration is not a `timedelta`.
        ValueError: The size is less than a millisecond.
    """
    return Sliding(milliseconds(size, "a window's size", least=1), bool(per_record))


def timed[W: Window](window: W, time: str, grace_ms: int) -> W:
    """Validate `time`, and return a copy of the window that uses "event" or "processing" time."""
    if not isinstance(window, Window):
        raise TypeError(f"a window must come from tumbling, hopping, calendar, session or sliding, not {window!r}")
    if time not in ("event", "processing"):
        raise ValueError(f"time must be 'event' or 'processing', not {time!r}")
    if time == "processing" and grace_ms:
        raise ValueError("a window of processing time needs no grace: no record is late")
    return replace(window, by_clock=time == "processing")


def early_interval(emit: str | timedelta) -> int | None:
    """Convert `emit` to the milliseconds between the early results of an open window.

    None means no early results, and 0 means a result after every update.
    """
    if isinstance(emit, timedelta):
        return milliseconds(emit, "emit", least=1)
    if emit not in (ON_CLOSE, ON_UPDATE, ON_RECORD):
        raise ValueError(f"emit must be {ON_CLOSE!r}, {ON_UPDATE!r}, {ON_RECORD!r} or a timedelta, not {emit!r}")
    return None if emit == ON_CLOSE else 0


def milliseconds(time: timedelta, what: str, least: int = 0) -> int:
    """Convert a duration to whole milliseconds. `what` is the argument's name, for error messages.

    Raise TypeError if it is not a timedelta, and ValueError if it is shorter than `least` milliseconds.
    """
    if not isinstance(time, timedelta):
        raise TypeError(f"{what} must be a timedelta, such as timedelta(seconds=10), not {time!r}")
    time_ms = time // _MILLISECOND
    if time_ms < least:
        raise ValueError(f"{what} is {time}; it must be at least {least} ms")
    return time_ms


def _text(time_ms: int) -> str:
    return str(timedelta(milliseconds=time_ms))
