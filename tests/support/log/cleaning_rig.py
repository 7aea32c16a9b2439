"""Logs on a memory disk that are cleaned in the same process: segments in, segments out, no broker.

Lives here: making the files of a log, running rounds over them, putting the cleaned segments in their places.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any

from moldau.core.base.files import Files
from moldau.core.log.cleaner.batch_filter import LastRecord
from moldau.core.log.cleaner.job import CleanerJob, CleanerReport, GroupDone, RoundDone
from moldau.core.log.cleaner.round import CleanerRound
from moldau.core.log.cleaner.segment_groups import SourceSegment
from moldau.core.log.file_names import (
    CLEANED_SUFFIX,
    INDEX_SUFFIX,
    LOG_SUFFIX,
    TIME_INDEX_SUFFIX,
    TRANSACTION_INDEX_SUFFIX,
    parse_segment_file,
    segment_file,
)
from moldau.core.protocol.batch import Record, RecordBatch, build_batch, read_batches

DIRECTORY = "/data/orders-0"
NOW = 1_700_000_000_000
DAY = 86_400_000

# Key and value of one record; without a value it is a tombstone.
Pair = tuple[bytes | None, bytes | None]


def batch_of(
    base_offset: int, pairs: Sequence[Pair], *, timestamp: int = NOW, step_ms: int = 1, **options: Any
) -> bytes:
    """A stored batch of these records at dense offsets, `step_ms` apart."""
    records = [Record(base_offset + n, timestamp + n * step_ms, key, value) for n, (key, value) in enumerate(pairs)]
    return build_batch(records, base_offset=base_offset, **options)


class CleaningRig:
    """One log's directory. `segments` are lists of batches."""

    def __init__(
        self, files: Files, segments: Iterable[Sequence[bytes]], directory: str = DIRECTORY, **settings: Any
    ) -> None:
        self.files = files
        self.directory = directory
        files.make_directory(directory)
        self.end = 0
        for batches in segments:
            base = RecordBatch(batches[0]).base_offset
            self.write(base, LOG_SUFFIX, b"".join(batches))
            self.end = RecordBatch(batches[-1]).next_offset
        self.spent = 0
        self.template = CleanerJob(
            directory=directory,
            segments=[],
            first_dirty=0,
            upto=self.end,
            now_ms=NOW,
            producers={},
            segment_bytes=1 << 30,
            segment_index_bytes=10 << 20,
            index_interval_bytes=4096,
            delete_retention_ms=DAY,
            map_bytes=1 << 20,
            map_load=0.9,
            io_bytes=1 << 19,
            io_bytes_per_second=1e18,
        )
        self.template = replace(self.template, **settings)

    def write(self, base: int, suffix: str, content: bytes) -> None:
        handle = self.files.open_write(f"{self.directory}/{segment_file(base, suffix)}")
        self.files.truncate(handle, 0)
        self.files.pwrite(handle, content, 0)
        self.files.sync_data(handle)
        self.files.close(handle)

    def bases(self) -> list[int]:
        parsed = [parse_segment_file(name) for name in self.files.list(self.directory)]
        return sorted(each[0] for each in parsed if each is not None and each[1] == LOG_SUFFIX)

    def read(self, base: int, suffix: str = LOG_SUFFIX) -> bytes:
        path = f"{self.directory}/{segment_file(base, suffix)}"
        return self.files.read_file(path) if self.files.exists(path) else b""

    def job(self, **changes: Any) -> CleanerJob:
        job = replace(self.template, **changes)
        segments = [SourceSegment(base, len(self.read(base)), 0, 0) for base in self.bases() if base < job.upto]
        return replace(job, segments=segments)

    def clean(self, **changes: Any) -> RoundDone:
        """A round, with its groups put in their places; what it came to."""
        *groups, done = self.reports(**changes)
        for group in groups:
            assert isinstance(group, GroupDone)
            if group.replaces:
                self.put_in_place(group)
        assert isinstance(done, RoundDone)
        assert [name for name in self.files.list(self.directory) if name.endswith(CLEANED_SUFFIX)] == []
        return done

    def reports(self, **changes: Any) -> list[CleanerReport]:
        return list(CleanerRound(self.files, self.job(**changes), self._spend).run())

    def put_in_place(self, group: GroupDone) -> None:
        for base in group.bases:
            for suffix in (LOG_SUFFIX, INDEX_SUFFIX, TIME_INDEX_SUFFIX, TRANSACTION_INDEX_SUFFIX):
                path = f"{self.directory}/{segment_file(base, suffix)}"
                if self.files.exists(path):
                    self.files.unlink(path)
                if base == group.bases[0] and self.files.exists(path + CLEANED_SUFFIX):
                    self.files.rename(path + CLEANED_SUFFIX, path)

    def batches(self) -> list[RecordBatch]:
        """Every batch that is stored, its checksum looked at."""
        return [batch for base in self.bases() for batch in read_batches(self.read(base))]

    def records(self) -> list[Record]:
        return [record for batch in self.batches() for record in batch.records()]

    def pairs(self) -> list[tuple[int, bytes | None, bytes | None]]:
        """Offset, key and value of every record."""
        return [(record.offset, record.key, record.value) for record in self.records()]

    def _spend(self, size: int) -> None:
        self.spent += size


def last_of(batch: bytes, epoch: int = 0) -> LastRecord:
    """What the batch's producer wrote last, if that batch is it."""
    return LastRecord(RecordBatch(batch).last_offset, epoch)
