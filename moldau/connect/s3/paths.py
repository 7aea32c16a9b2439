"""Chooses the directory and the object key for each record, as Confluent's partitioners do.

A key has the form `TOPICS_DIR/TOPIC/DIRECTORY/TOPIC+PARTITION+OFFSET`. Depending on `partitioner.class`, DIRECTORY
comes from the record's partition, fields or time. Times are formatted with Joda-Time patterns.
"""

from __future__ import annotations

import hashlib
import logging
import re
from collections.abc import Callable, Sequence
from datetime import UTC, date, datetime, time, timedelta
from functools import lru_cache
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

from moldau.connect.records import SinkRecord, TopicPartition
from moldau.connect.s3.settings import S3Settings
from moldau.connect.settings import BadSettings, checking
from moldau.connect.time_zones import parse_zone
from moldau.connect.transforms.java.date_format import DAY_MS, MONTHS, WEEKDAYS, means_week_year
from moldau.core.base.log_limiter import LogLimiter

if TYPE_CHECKING:
    from moldau.connect.columnar.arrays import Column

NULL = "__HIVE_DEFAULT_PARTITION__"  # query engines read it as NULL

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MS = timedelta(milliseconds=1)
_HOUR_MS = 3_600_000
# The maximum length of a value in a directory name. Some stores use a file system, which limits a name to 255 bytes.
_VALUE_MAX = 160
_STEM_MAX = 980  # S3 limits a key to 1,024 bytes
_FIRST_MS, _LAST_MS = -62_135_424_000_000, 253_402_128_000_000  # the years 1 to 9999, in any zone
# Timestamps in this range are probably in seconds (the years 2001 to 2096). Read as milliseconds, they would fall in
# the first weeks of 1970.
_SECONDS = range(10**9, 4 * 10**9)
_IN_SECONDS = "timestamp.field=%s has %d, a time in 1970 if read as milliseconds; multiply seconds by 1000"

_TOKEN = re.compile(r"(([a-zA-Z])\2*)|'((?:[^']|'')*)'|([^a-zA-Z']+)|'")
_NUMBERS: dict[str, Callable[[datetime], int]] = {
    "y": lambda at: at.year,
    "Y": lambda at: at.year,
    "x": lambda at: at.isocalendar().year,
    "w": lambda at: at.isocalendar().week,
    "e": lambda at: at.isoweekday(),
    "M": lambda at: at.month,
    "d": lambda at: at.day,
    "D": lambda at: at.timetuple().tm_yday,
    "H": lambda at: at.hour,
    "k": lambda at: at.hour or 24,
    "K": lambda at: at.hour % 12,
    "h": lambda at: at.hour % 12 or 12,
    "m": lambda at: at.minute,
    "s": lambda at: at.second,
}


def escaped(text: str, longest: int = _VALUE_MAX) -> str:
    """Percent-encode text for a directory name, in the form that Hive, Spark and DuckDB read.

    A result longer than `longest` is truncated, and ends with a hash of the whole text.
    """
    content = text.encode(errors="surrogatepass")
    safe = quote(content, safe="") if text.strip(".") else text.replace(".", "%2E")
    if len(safe) <= longest:
        return safe
    start = text[: longest - 17]
    while len(safe := quote(start, safe="", errors="replace")) > longest - 17:
        start = start[:-1]
    return f"{safe}~{hashlib.sha256(content).hexdigest()[:16]}"


def joined(*parts: str) -> str:
    """Join the parts into an object key, leaving out empty directory names."""
    return "/".join(filter(None, "/".join(parts).split("/")))


class Paths:
    """Computes the directories and keys of records. Methods raise ValueError for an unsuitable record."""

    def __init__(self, settings: S3Settings) -> None:
        """Prepare the configured partitioner. Raise BadSettings if its settings are invalid."""
        self._settings = settings
        self._reminders = LogLimiter(logging.getLogger("moldau.connect"), interval_ms=60_000)
        self._kind = settings.partitioner.removesuffix("Partitioner")
        self._delimiter = settings.directory_delimiter
        self._fields = [(name, escaped(name)) for name in settings.partition_fields]
        with checking("timezone"):
            self._zone = parse_zone(settings.timezone_name)
        if self._kind == "Field" and not self._fields:
            raise BadSettings({"partition.field.name": "FieldPartitioner requires it"})
        self._is_timed = self._kind not in ("Default", "Field")
        self._duration_ms, self._pattern = self._period() if self._is_timed else (1, [])
        self._of_second = lru_cache(4096)(self._time_directory)
        self._escaped = lru_cache(4096)(escaped)
        self._check_keys()

    def _period(self) -> tuple[int, list[Callable[[datetime], str]]]:
        """Return the time span of a directory in ms, and the functions that format the parts of its name."""
        settings = self._settings
        daily = ["'year'=YYYY", "'month'=MM", "'day'=dd"]
        duration_ms, pattern = {
            "Daily": (DAY_MS, self._delimiter.join(daily)),
            "Hourly": (_HOUR_MS, self._delimiter.join([*daily, "'hour'=HH"])),
        }.get(self._kind, (settings.duration_ms, settings.path_format or ""))
        if not pattern:
            raise BadSettings({"path.format": "TimeBasedPartitioner needs a format, such as 'year'=YYYY/'month'=MM"})
        if duration_ms < 1000 and duration_ms != -1:
            raise BadSettings({"partition.duration.ms": "it must be at least 1000"})
        is_english = re.match(r"(en|us)(\b|_)", settings.locale, re.IGNORECASE) is not None
        tokens = list(_TOKEN.finditer(pattern))
        is_week_year = means_week_year({token[2] for token in tokens})
        return max(duration_ms, 1000), [_formatter(token, is_english, is_week_year) for token in tokens]

    def _check_keys(self) -> None:
        """Raise BadSettings if a setting would make object keys invalid."""
        settings = self._settings
        texts = {
            "topics.dir": settings.topics_dir,
            "commits.dir": settings.commits_dir,
            "directory.delim": f"a{self._delimiter}a",
            "file.delim": f"a{settings.file_delimiter}a",
            "tombstone.encoded.partition": settings.tombstone_directory,
            "format.bytearray.extension": f"a{settings.bytes_extension}",
            "path.format": self._time_directory(0),
        }
        why = "an object key cannot contain control characters, or a directory named '.' or '..'"
        bad = [name for name, text in texts.items() if {".", ".."} & set(text.split("/")) or not text.isprintable()]
        if bad:
            raise BadSettings(dict.fromkeys(bad, why))

    def times(self, records: Sequence[SinkRecord], now_ms: int) -> Sequence[int]:
        """Return the time of each record in ms, as `timestamp.extractor` defines it.

        If the settings do not use the time, all records get `now_ms`. If the time comes from a field, a tombstone gets
        0.
        """
        if self._settings.extractor == "Wallclock" or not (self._is_timed or self._settings.rotate_ms > 0):
            return [now_ms] * len(records)
        if self._settings.extractor == "Record":
            times = [record.timestamp for record in records]
            if min(times) < 0:
                raise ValueError("the record has no timestamp: timestamp.extractor=Wallclock needs none, unlike Record")
        else:
            name = self._settings.timestamp_field
            times = [
                0 if record.value is None else self._millis(_field(record.value, name), name) for record in records
            ]
        if min(times) < _FIRST_MS or max(times) > _LAST_MS:
            raise ValueError("the record's time, in milliseconds since 1970, is not within the years 1 to 9999")
        return times

    def _millis(self, value: Any, name: str) -> int:
        """Convert the value of the timestamp field `name` to milliseconds since 1970."""
        if type(value) is int:
            if _SECONDS.start <= value < _SECONDS.stop:
                self._reminders.warn(_IN_SECONDS, name, value)
            return value
        try:
            at = datetime.fromisoformat(value) if isinstance(value, str) else value
        except ValueError:
            at = None
        if not isinstance(at, date):
            raise ValueError(
                f"the field {name} (timestamp.field) must hold milliseconds since 1970 or an ISO 8601 time"
            )
        at = at if isinstance(at, datetime) else datetime.combine(at, time())
        return (at.replace(tzinfo=at.tzinfo or self._zone) - _EPOCH) // _MS

    def partitions(self, records: Sequence[SinkRecord], times: Sequence[int]) -> list[str]:
        """Return each record's directory below the topic directory. The records are from one partition."""
        if self._is_timed:
            paths = [self._of_second(at_ms // 1000) for at_ms in times]
        elif self._kind == "Field":
            paths = [self._field_directory(record.value) if record.value is not None else "" for record in records]
        else:
            paths = [f"partition={records[0].partition}"] * len(records)
        if self._settings.null_values != "write":
            return paths
        tombstones = self._settings.tombstone_directory
        return [tombstones if record.value is None else path for record, path in zip(records, paths, strict=True)]

    @property
    def needs_fields(self) -> bool:
        """Whether a record's path or time comes from a field of its value."""
        has_times = self._is_timed or self._settings.rotate_ms > 0
        return self._kind == "Field" or (has_times and self._settings.extractor == "RecordField")

    @property
    def takes_columns(self) -> bool:
        """Whether the settings allow `common_directory`."""
        needs_records = self._kind == "Field" or (self._is_timed and self._settings.extractor == "Record")
        return not needs_records and self._settings.rotate_ms <= 0

    def common_directory(self, values: Column, partition: int, now_ms: int) -> str | None:
        """Return the directory of all the values, or None if their records have to be examined separately."""
        if not self._is_timed:
            return f"partition={partition}"
        if self._settings.extractor == "Wallclock":
            return self._of_second(now_ms // 1000)
        name = self._settings.timestamp_field
        kind = values.kind.fields.get(name)
        if "." in name or kind is None or kind.name != "int" or values.array.field(name).null_count:
            return None
        import pyarrow.compute as pc

        seconds = pc.divide(values.array.field(name), 1000).unique().to_pylist()
        if min(seconds) * 1000 < _SECONDS.stop or max(seconds) * 1000 >= _LAST_MS:
            return None
        paths = set(map(self._of_second, seconds))
        return paths.pop() if len(paths) == 1 else None

    def _time_directory(self, second: int) -> str:
        """Return the directory for a Unix time. Periods follow local time, so a day begins at midnight."""
        local_ms = self._local_ms(second * 1000)
        start = _EPOCH + max(local_ms - local_ms % self._duration_ms, _FIRST_MS) * _MS
        return "".join(part(start) for part in self._pattern)

    def _local_ms(self, millis: int) -> int:
        """Add the configured zone's UTC offset to a time in milliseconds."""
        return millis + ((_EPOCH + millis * _MS).astimezone(self._zone).utcoffset() or timedelta()) // _MS

    def _field_directory(self, value: Any) -> str:
        return self._delimiter.join(f"{key}={self._text(_field(value, name), name)}" for name, key in self._fields)

    def _text(self, value: Any, name: str) -> str:
        """Return the value of the partition field `name` as text for a directory name."""
        if isinstance(value, str):
            return self._escaped(value) if len(value) <= _VALUE_MAX else escaped(value)
        if isinstance(value, dict | list | bytes):
            raise ValueError(f"the field {name} (partition.field.name) must be text, a number, a boolean or a time")
        if value is None:
            return NULL
        return str(value).lower() if isinstance(value, bool) else escaped(str(value))

    def stem(self, topic: str, partition: str, origin: TopicPartition, offset: int) -> str:
        """Return the object key, without extension, for a file that starts at `offset`.

        The file name has the original topic, because transforms may route several topics into one.
        """
        settings = self._settings
        name = settings.file_delimiter.join([origin.topic, str(origin.partition), f"{offset:0{settings.offset_width}}"])
        stem = joined(self._delimiter.join(filter(None, [settings.topics_dir, escaped(topic, 249), partition, name])))
        if len(stem.encode()) > _STEM_MAX:
            raise ValueError(f"the record's object key would have more than {_STEM_MAX} bytes")
        return stem

    def next_scheduled_ms(self, now_ms: int) -> int:
        """Return the next rotation time: a multiple of `rotate.schedule.interval.ms` after local midnight.

        With an interval of up to a day, midnight is also a rotation time, because the schedule begins again each day.
        """
        period_ms = self._settings.schedule_ms
        of_day = self._local_ms(now_ms) % DAY_MS
        wait_ms = period_ms - of_day % period_ms
        return now_ms + (min(wait_ms, DAY_MS - of_day) if period_ms <= DAY_MS else wait_ms)


def _field(value: Any, name: str) -> Any:
    """Return the field with this name or dotted path, or None if it is missing."""
    if not isinstance(value, dict):
        raise ValueError(f"the record's value is not an object, so it has no field {name}")
    if name in value:
        return value[name]
    for part in name.split("."):
        value = value.get(part) if isinstance(value, dict) else None
    return value


def _formatter(token: re.Match[str], is_english: bool, is_week_year: bool | None) -> Callable[[datetime], str]:
    """Return a function that formats a time for one token of a Joda-Time pattern.

    `is_week_year` says whether the year letters mean the ISO week year. If it is None, only `x` has that meaning.
    """
    if token[0] == "'":
        raise BadSettings({"path.format": "a single quote is not closed"})
    if not token[1]:
        text = token[4] or token[3].replace("''", "'") or "'"
        return lambda _: text
    letter, width = token[2], len(token[1])
    if letter in "Ea" or (letter == "M" and width > 2):
        if not is_english:
            raise BadSettings({"locale": f"Moldau has only English names for {token[1]}; use en-US, or numbers"})
        end = 3 if width < 4 else None
        if letter == "a":
            return lambda at: "AM" if at.hour < 12 else "PM"
        return lambda at: (MONTHS[at.month - 1] if letter == "M" else WEEKDAYS[at.isoweekday() % 7])[:end]
    if letter not in _NUMBERS:
        raise BadSettings({"path.format": f"{token[1]} is not supported; put literal text in single quotes"})
    if letter in "yYx" and is_week_year is not None:
        letter = "x" if is_week_year else "y"
    number = _NUMBERS[letter]
    modulus = 100 if letter in "yYx" and width == 2 else 10_000
    return lambda at: f"{number(at) % modulus:0{width}}"
