"""What the broker and the process that cleans tell each other: one JSON text a line.

Lives here: the messages and their form. Down goes a `Job`, back come a `GroupDone` for each cleaned segment whose
files are complete, then a `RoundDone` or a `Failed`. What never lives here: the process, and what follows.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from typing import Any

from moldau.core.base.errors import CorruptData
from moldau.core.log.cleaning.batches import LastRecord
from moldau.core.log.cleaning.grouping import SourceSegment


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """One log, to be cleaned from `first_dirty` on and below `upto`, where a segment begins."""

    directory: str
    segments: list[SourceSegment]  # all below `upto`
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
    keeps_deletions: bool = False  # a replica is out of sync and may still need the tombstones and markers


@dataclass(frozen=True, slots=True)
class GroupDone:
    """The segments `bases` were cleaned into one, whose files lie beside them. Without `replaces` nothing changed."""

    bases: list[int]
    replaces: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class RoundDone:
    """Everything below `end_offset` is clean now."""

    end_offset: int
    records_read: int
    records_kept: int
    bytes_before: int
    bytes_after: int
    map_used: float  # share of the map's room


@dataclass(frozen=True, slots=True)
class Failed:
    """The round came to no end. `corrupt`: what stands in the log is to blame, so trying again does not help."""

    reason: str
    corrupt: bool
    damaged: bool = False  # the bytes changed on this disk, so another replica may have good ones


Report = GroupDone | RoundDone | Failed

_REPORTS: dict[str, type[Any]] = {kind.__name__: kind for kind in (GroupDone, RoundDone, Failed)}


def encode_job(job: Job) -> bytes:
    """A line."""
    return json.dumps(asdict(job)).encode() + b"\n"


def decode_job(line: bytes) -> Job:
    """Raises CorruptData."""
    try:
        fields = json.loads(line)
        fields["segments"] = [SourceSegment(*each) for each in fields["segments"]]
        fields["producers"] = {int(each): LastRecord(*last) for each, last in fields["producers"].items()}
        return Job(**fields)
    except (ValueError, TypeError, KeyError, AttributeError) as error:
        raise CorruptData(f"not a job: {error}") from error


def encode_report(report: Report) -> bytes:
    """A line."""
    return json.dumps({"is": type(report).__name__, **asdict(report)}).encode() + b"\n"


def decode_report(line: bytes) -> Report:
    """Raises CorruptData."""
    try:
        fields = json.loads(line)
        report: Report = _REPORTS[fields.pop("is")](**fields)
    except (ValueError, TypeError, KeyError, AttributeError) as error:
        raise CorruptData(f"not a report: {error}") from error
    return report
