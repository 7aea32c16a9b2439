"""What broker and cleaning process tell each other."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import CorruptData
from moldau.core.log.cleaner.batch_filter import LastRecord
from moldau.core.log.cleaner.job import (
    CleanerJob,
    CleanerReport,
    GroupDone,
    RoundDone,
    RoundFailed,
    decode_job,
    decode_report,
    encode_job,
    encode_report,
)
from moldau.core.log.cleaner.segment_groups import SourceSegment

JOB = CleanerJob(
    directory="/data/ünusual-0",
    segments=[
        SourceSegment(base_offset=0, size=100, index_size=8, time_index_size=12),
        SourceSegment(base_offset=10, size=200, index_size=16, time_index_size=24),
    ],
    first_dirty=10,
    upto=20,
    now_ms=5,
    producers={7: LastRecord(15, 3), 1 << 40: LastRecord(-1, 0)},
    segment_bytes=1 << 30,
    segment_index_bytes=1,
    index_interval_bytes=2,
    delete_retention_ms=3,
    map_bytes=4,
    map_load=0.9,
    io_bytes=5,
    io_bytes_per_second=1.7976931348623157e308,
)
REPORTS: list[CleanerReport] = [
    GroupDone([0, 10], replaces=True),
    RoundDone(end_offset=20, records_read=9, records_kept=8, bytes_before=7, bytes_after=6, map_used=0.5),
    RoundFailed("no\nluck", corrupt=True),
]


def test_a_job_is_one_line_and_comes_back_as_it_was() -> None:
    line = encode_job(JOB)
    assert line.index(b"\n") == len(line) - 1
    assert decode_job(line) == JOB


@pytest.mark.parametrize("report", REPORTS, ids=lambda report: type(report).__name__)
def test_reports_come_back_as_they_were(report: CleanerReport) -> None:
    line = encode_report(report)
    assert line.index(b"\n") == len(line) - 1
    assert decode_report(line) == report


@pytest.mark.parametrize("line", [b"", b"{}", b"[1]", b'{"is": "Job"}', b'{"is": "GroupDone", "x": 1}', b"\xff"])
def test_malformed_jobs_and_reports_are_rejected(line: bytes) -> None:
    with pytest.raises(CorruptData):
        decode_report(line)
    with pytest.raises(CorruptData):
        decode_job(line)
