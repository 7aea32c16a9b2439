"""Selects the next log to compact: the one with the highest dirty ratio, as in Kafka.

    0            first_dirty          upto           active segment
    |-- clean ---|---- cleanable -----|-- too young --|

A segment is cleanable if it is committed, not active, and older than `min.compaction.lag.ms`. A log needs cleaning if
its dirty ratio exceeds `min.cleanable.dirty.ratio` or a dirty record is older than `max.compaction.lag.ms`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from moldau.core.base.options import LONG_MAX
from moldau.core.log.log_dirs.log_directory import LogDirectory
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.segments.log_segment import LogSegment
from moldau.core.protocol.batch import NO_TIMESTAMP


class DirtyRange(NamedTuple):
    """The cleanable range of one log."""

    first_dirty: int
    upto: int  # the end of the range, which is always a segment's base offset
    clean_bytes: int
    cleanable_bytes: int
    overdue: bool

    @property
    def ratio(self) -> float:
        """The dirty ratio: cleanable bytes over clean and cleanable bytes."""
        total = self.clean_bytes + self.cleanable_bytes
        return self.cleanable_bytes / total if total else 0.0


class LogToClean(NamedTuple):
    directory: LogDirectory
    log: PartitionLog
    dirt: DirtyRange


def dirty_range(log: PartitionLog, cleaned_to: int, now_ms: int) -> DirtyRange:
    """Return the dirty range of a log that is clean below `cleaned_to`.

    `now_ms` is wall-clock time. Raise OSError if a segment cannot be read.
    """
    segments = log.segments
    first_dirty = cleaned_to if log.start_offset <= cleaned_to <= log.end_offset else log.start_offset
    dirty = [number for number in range(len(segments) - 1) if segments[number + 1].base_offset > first_dirty]
    stop = _first_uncleanable(log, dirty, now_ms)
    cleanable = [segments[number] for number in dirty if number < stop]
    clean_bytes = sum(segment.size for segment in segments[:stop] if segment.base_offset < first_dirty)
    cleanable_bytes = sum(segment.size for segment in cleanable)
    upto = max(segments[stop].base_offset, first_dirty)
    return DirtyRange(first_dirty, upto, clean_bytes, cleanable_bytes, _overdue(log, cleanable, now_ms))


def needs_cleaning(log: PartitionLog, dirt: DirtyRange) -> bool:
    return dirt.cleanable_bytes > 0 and (dirt.overdue or dirt.ratio > log.config.min_cleanable_dirty_ratio)


def dirtiest_first(candidates: Iterable[LogToClean]) -> list[LogToClean]:
    """Return the logs that need cleaning, highest dirty ratio first."""
    due = [candidate for candidate in candidates if needs_cleaning(candidate.log, candidate.dirt)]
    return sorted(due, key=lambda candidate: candidate.dirt.ratio, reverse=True)


def _first_uncleanable(log: PartitionLog, dirty: list[int], now_ms: int) -> int:
    """Return the index of the first segment that cannot be cleaned yet.

    That is the first dirty segment that is uncommitted or too young. If there is none, it is the active segment.
    """
    segments = log.segments
    committed = log.committed_offset
    young_ms = now_ms - log.config.min_compaction_lag_ms
    for number in dirty:
        if segments[number + 1].base_offset > committed:
            return number
        if log.config.min_compaction_lag_ms and segments[number].max_timestamp > young_ms:
            return number
    return len(segments) - 1


def _overdue(log: PartitionLog, segments: list[LogSegment], now_ms: int) -> bool:
    """Return whether a record in `segments` has waited longer than `max.compaction.lag.ms`."""
    lag_ms = log.config.max_compaction_lag_ms
    if lag_ms == LONG_MAX:
        return False
    for segment in segments:
        if segment.first_timestamp == NO_TIMESTAMP and segment.size:
            log.opened(segment)
            segment.reload_first_timestamp()
        if 0 < segment.first_timestamp < now_ms - lag_ms:
            return True
    return False
