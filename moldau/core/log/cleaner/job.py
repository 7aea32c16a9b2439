"""The messages between the broker and the cleaner process, one JSON object per line.

The broker sends a `CleanerJob`. The process replies with a `GroupDone` for each finished segment, then with a
`RoundDone` or a `RoundFailed`.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field
from typing import Any

from moldau.core.base.errors import CorruptData
from moldau.core.log.cleaner.batch_filter import LastRecord
from moldau.core.log.cleaner.segment_groups import SourceSegment


@dataclass(frozen=True, slots=True, kw_only=True)
class CleanerJob:
    """A request to compact one log from the offset `first_dirty` up to `upto`, which is a segment's base offset."""

    directory: str
    segments: list[SourceSegment]  # all segments below `upto`
    first_dirty: int
    upto: int
    now_ms: int
    producers: dict[int, LastRecord]
    segment_bytes: int
    segment_index_bytes: int
    index_interval_bytes: int
    delete_retention_ms: int
    map_bytes: int
    map_load: float
    io_bytes: int
    io_bytes_per_second: float
    keeps_deletions: bool = False  # keep tombstones and markers, because an out-of-sync replica may need them
    # The remaining fields are set only for an event topic. There the job removes only the events of deleted streams.
    index_runs: list[str] = field(default_factory=list)  # the files of the stream index, oldest first
    topic_id: str = ""  # in hex
    start_offset: int = 0


@dataclass(frozen=True, slots=True)
class GroupDone:
    """Reports that the segments with the base offsets `bases` were compacted into one `.cleaned` segment.

    If `replaces` is false, nothing changed and the old segment stays.
    """

    bases: list[int]
    replaces: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class RoundDone:
    """Reports that a compaction job has finished and the log is clean below `end_offset`."""

    end_offset: int
    records_read: int
    records_kept: int
    bytes_before: int
    bytes_after: int
    map_used: float  # utilization of the offset map
    tombstones_kept: int = 0


@dataclass(frozen=True, slots=True)
class RoundFailed:
    """Reports a failed job. `corrupt` means that the log's content is the cause, so a retry will not help."""

    reason: str
    corrupt: bool
    damaged: bool = False  # the data was damaged on this disk, so another replica may have an intact copy
    damaged_run: str = ""  # the path of an unreadable file of the stream index


CleanerReport = GroupDone | RoundDone | RoundFailed

_REPORTS: dict[str, type[Any]] = {kind.__name__: kind for kind in (GroupDone, RoundDone, RoundFailed)}


def encode_job(job: CleanerJob) -> bytes:
    return json.dumps(asdict(job)).encode() + b"\n"


def decode_job(line: bytes) -> CleanerJob:
    """Parse a line of JSON into a cleaner job. Raise CorruptData if it is malformed."""
    try:
        fields = json.loads(line)
        fields["segments"] = [SourceSegment(*segment) for segment in fields["segments"]]
        fields["producers"] = {int(producer): LastRecord(*last) for producer, last in fields["producers"].items()}
        return CleanerJob(**fields)
    except (ValueError, TypeError, KeyError, AttributeError) as error:
        raise CorruptData(f"not a job: {error}") from error


def encode_report(report: CleanerReport) -> bytes:
    return json.dumps({"is": type(report).__name__, **asdict(report)}).encode() + b"\n"


def decode_report(line: bytes) -> CleanerReport:
    """Parse a line of JSON into a report of the cleaner. Raise CorruptData if it is malformed."""
    try:
        fields = json.loads(line)
        report: CleanerReport = _REPORTS[fields.pop("is")](**fields)
    except (ValueError, TypeError, KeyError, AttributeError) as error:
        raise CorruptData(f"not a report: {error}") from error
    return report
