"""Plans the offset reset of a consumer group: parses `--to` and computes each partition's new offset.

earliest, latest, current
N            that offset
+N, -N       a shift from the committed offset
@TIME        the first record at or after a time, in milliseconds or ISO-8601
-PT1H30M     that long ago, as an ISO-8601 duration
"""

from __future__ import annotations

import csv
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from enum import Enum

from moldau.client.consumer.start_offset import milliseconds
from moldau.client.model import PartitionKey, TopicDescription

_DURATION = re.compile(r"-?P(?:(\d+)W)?(?:(\d+)D)?(?:T(?:(\d+)H)?(?:(\d+)M)?(?:(\d+)S)?)?")
_SECONDS = (604_800, 86_400, 3_600, 60, 1)
_DURATION_MAX_S = 10**12


class ResetStrategy(Enum):
    EARLIEST = "earliest"
    LATEST = "latest"
    CURRENT = "current"
    OFFSET = "offset"
    SHIFT = "shift"
    TIME = "time"


@dataclass(frozen=True, slots=True)
class ResetTarget:
    """Where to reset offsets to. Depending on `kind`, `number` is an offset, a shift or a timestamp in ms."""

    kind: ResetStrategy
    number: int = 0


@dataclass(frozen=True, slots=True)
class OffsetChange:
    """The planned offset change of one partition. `current` is None if nothing is committed."""

    topic: str
    partition: int
    current: int | None
    new: int

    @property
    def key(self) -> PartitionKey:
        return self.topic, self.partition

    @property
    def change(self) -> int | None:
        return None if self.current is None else self.new - self.current


@dataclass(frozen=True, slots=True)
class OffsetBounds:
    """A partition's offset range [start, end).

    `at_time` is the offset at the target time, or -1 if all records are older.
    """

    start: int
    end: int
    at_time: int = -1


def parse_target(text: str, now_ms: int) -> ResetTarget:
    """Parse the target of an offset reset (`--to`). Raise ValueError if it is invalid."""
    for kind in (ResetStrategy.EARLIEST, ResetStrategy.LATEST, ResetStrategy.CURRENT):
        if text == kind.value:
            return ResetTarget(kind)
    if text in ("start", "beginning"):
        return ResetTarget(ResetStrategy.EARLIEST)
    if text == "end":
        return ResetTarget(ResetStrategy.LATEST)
    if text.startswith("@"):
        return ResetTarget(ResetStrategy.TIME, milliseconds(text[1:]))
    if text.startswith(("P", "-P")):
        return ResetTarget(ResetStrategy.TIME, max(0, now_ms - 1000 * duration_s(text)))
    digits = text.lstrip("+-")
    if not digits.isascii() or not digits.isdigit() or len(text) - len(digits) > 1:
        raise ValueError(
            f"{text!r} is not earliest, latest, current, an offset, +N, -N, @TIME or a duration like -PT1H"
        )
    return ResetTarget(ResetStrategy.OFFSET if text == digits else ResetStrategy.SHIFT, int(text))


def plan(
    target: ResetTarget, committed: Mapping[PartitionKey, int], bounds: Mapping[PartitionKey, OffsetBounds]
) -> list[OffsetChange]:
    """Return the offset change for each partition in `bounds`, sorted. New offsets are clamped to the bounds.

    Raise ValueError if the target needs a committed offset and there is none.
    """
    return [_step(target, key, committed.get(key), held) for key, held in sorted(bounds.items())]


def read_plan(lines: Iterable[str], committed: Mapping[PartitionKey, int]) -> list[OffsetChange]:
    """Parse a reset plan from TOPIC,PARTITION,OFFSET lines, as Kafka's tool writes them, or raise ValueError."""
    steps: dict[PartitionKey, OffsetChange] = {}
    for number, row in enumerate(csv.reader(lines), 1):
        if not row or row[0].startswith("#"):
            continue
        if len(row) < 3 or not row[1].strip().isdecimal() or not row[2].strip().isdecimal():
            raise ValueError(f"line {number} is not TOPIC,PARTITION,OFFSET: {','.join(row)!r}")
        key = (row[0].strip(), int(row[1]))
        steps[key] = OffsetChange(*key, committed.get(key), int(row[2]))
    return [steps[key] for key in sorted(steps)]


def clamped(
    steps: Iterable[OffsetChange], starts: Mapping[PartitionKey, int], ends: Mapping[PartitionKey, int]
) -> list[OffsetChange]:
    """Return the offset changes with each new offset clamped to its partition's range."""
    return [replace(step, new=min(max(starts[step.key], step.new), ends[step.key])) for step in steps]


def parse_topics(texts: Iterable[str]) -> dict[str, frozenset[int]]:
    """Parse `TOPIC` or `TOPIC:0,1,2` into partitions by topic, or raise ValueError. An empty set means all."""
    wanted: dict[str, frozenset[int]] = {}
    for text in texts:
        topic, colon, numbers = text.partition(":")
        parts = [part.strip() for part in numbers.split(",")] if colon else []
        if not topic or not all(part.isascii() and part.isdigit() for part in parts):
            raise ValueError(f"{text!r} is not TOPIC or TOPIC:PARTITION,...")
        wanted[topic] = wanted.get(topic, frozenset()) | frozenset(map(int, parts))
    return wanted


def partitions_of(topics: Iterable[TopicDescription], wanted: Mapping[str, frozenset[int]]) -> list[PartitionKey]:
    """Return the partitions of `topics` that `wanted` selects. An empty set selects all partitions of a topic.

    Raise ValueError if a selected partition does not exist.
    """
    keys: list[PartitionKey] = []
    for item in topics:
        numbers = {partition.id for partition in item.partitions}
        missing = wanted[item.name] - numbers
        if missing:
            raise ValueError(f"topic {item.name} has no partition {min(missing)}, only 0 to {max(numbers)}")
        keys += [(item.name, number) for number in sorted(wanted[item.name] or numbers)]
    return keys


def _step(target: ResetTarget, key: PartitionKey, current: int | None, bounds: OffsetBounds) -> OffsetChange:
    """Compute one partition's new offset for a reset target, clamped to the partition's bounds."""
    if target.kind is ResetStrategy.EARLIEST:
        new = bounds.start
    elif target.kind is ResetStrategy.LATEST:
        new = bounds.end
    elif target.kind is ResetStrategy.OFFSET:
        new = target.number
    elif target.kind is ResetStrategy.TIME:
        new = bounds.at_time if bounds.at_time >= 0 else bounds.end
    elif current is None and target.kind is ResetStrategy.SHIFT:
        raise ValueError(f"{key[0]}-{key[1]} has no committed offset to shift from")
    else:
        new = (bounds.end if current is None else current) + target.number
    return OffsetChange(*key, current, min(max(bounds.start, new), bounds.end))


def duration_s(text: str) -> int:
    """Parse a duration such as -PT1H30M into seconds, or raise ValueError.

    The result is capped at an age that is older than any record.
    """
    match = _DURATION.fullmatch(text)
    numbers = match.groups() if match is not None else ()
    if not any(numbers) or text.endswith("T"):
        raise ValueError(f"{text!r} is not a duration like -PT1H30M or -P2D")
    return min(
        _DURATION_MAX_S, sum(int(number or 0) * seconds for number, seconds in zip(numbers, _SECONDS, strict=True))
    )
