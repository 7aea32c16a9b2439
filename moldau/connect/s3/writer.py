"""Buffers the records of one topic partition, and groups them into commits to the bucket."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from moldau.connect.columnar.records import PartitionColumn
from moldau.connect.columnar.values import UNWRITABLE
from moldau.connect.fingerprinting import LastRecord
from moldau.connect.records import SinkRecord, TopicPartition
from moldau.connect.s3.buffers import PartitionBuffer, Piece, by_file, chunks_of
from moldau.connect.s3.commits import Commit, File, PartitionCommits
from moldau.connect.s3.formats import FileFormat
from moldau.connect.s3.paths import Paths
from moldau.connect.s3.settings import S3Settings
from moldau.core.base.errors import MoldauError

_FLUSH_MS = 60_000
_COMMIT_FILES = 200  # Queued commits are merged if the merged commit has at most this many files.
_COLUMN_FILE_RECORDS_MIN = 200  # Smaller files are built faster from records than by splitting a column.

Reject = Callable[[SinkRecord, str], None]


class OffsetWentBack(MoldauError):
    """A record arrived with an offset below the stored offset.

    When the task restarts, it checks whether the topic was recreated.
    """


class Run(NamedTuple):
    """Consecutive records for the same commit."""

    pieces: list[Piece]
    first_ms: int
    offset: int  # the offset after the last record
    ends_commit: bool


@dataclass
class PartitionWriter:
    """Buffers and commits the records of one topic partition.

    `stored` is the offset after the last published record, or None if it is unknown.
    """

    place: TopicPartition
    commits: PartitionCommits
    settings: S3Settings
    paths: Paths
    formats: Mapping[str, FileFormat]

    def __post_init__(self) -> None:
        """Start buffering a partition's records at the offset that is committed in the bucket."""
        self._tags = dict(tag.split(":", 1) for tag in self.settings.tags) if self.settings.tagging else None
        self._closed: deque[Commit] = deque()
        # `_offset` is the offset after the last buffered record.
        self._offset = self.stored = self.commits.record.offset
        self.buffer = PartitionBuffer(self.formats)
        self.last_record: LastRecord | None = None  # identifies the last record of the latest batch

    def plan(self, records: Sequence[SinkRecord], now_ms: int, reject: Reject) -> list[Run]:
        """Encode the records and split them into one `Run` for each commit. Call `reject` for bad records.

        The buffer is not changed, so the batch can still be rejected. Raise OffsetWentBack if the records begin below
        the expected offset.
        """
        if self._offset is not None and records[0].offset < self._offset:
            raise OffsetWentBack(
                f"{self.place.topic}-{self.place.partition} continues at offset {records[0].offset}, but the bucket "
                f"already has its records up to {self._offset}: the topic was created again or truncated. If this "
                "repeats, stop the connector and alter its offsets"
            )
        try:
            times = self.paths.times(records, now_ms)
            directories = self.paths.partitions(records, times)
        except ValueError:
            for record in records:
                try:
                    self.paths.partitions([record], self.paths.times([record], now_ms))
                except ValueError as error:
                    reject(record, str(error))
            return []
        runs = []
        start = 0
        for end in [*self._ends(records, times), None]:
            pieces = self._pieces(records[start:end], directories[start:end], reject)
            if end is not None or start < len(records):
                offset = records[-1].offset + 1 if end in (None, len(records)) else records[end or 0].offset
                runs.append(Run(pieces, times[start], offset, end is not None))
            start = end or 0
        return runs

    def plan_column(self, column: PartitionColumn, now_ms: int) -> list[Run]:
        """Return what `plan` would for these values, if each commit has one file. Otherwise return an empty list."""
        from moldau.connect.s3.parquet import column_chunk

        count = len(column.values.array)
        size = self.settings.flush_size
        room = size - self.buffer.records
        path = self.paths.common_directory(column.values, self.place.partition, now_ms)
        if path is None or room <= 0 or column.first < (self._offset or 0):
            return []
        if count > room and size < _COLUMN_FILE_RECORDS_MIN:
            return []
        # Each file's records are decoded again, because its columns and their types must depend only on these records.
        spans = map(slice, [0, *range(room, count, size)], range(room, count + size, size))
        parts = [column] if count <= room else list(map(column.part, spans))
        runs = []
        for index, part in enumerate(parts):
            if part is None:
                return []
            records = len(part.values.array)
            stem = self.paths.stem(self.place.topic, path, self.place, part.first)
            chunks = {"values": column_chunk(part.values)}
            piece = Piece((self.place.topic, path), stem, chunks, part.first, part.last, records)
            following = parts[index + 1] if index + 1 < len(parts) else None
            offset = following.first if following else part.last + 1
            runs.append(Run([piece], now_ms, offset, ends_commit=records == (size if index else room)))
        return runs

    def _ends(self, records: Sequence[SinkRecord], times: Sequence[int]) -> list[int]:
        """Return the indexes of the records before which a commit must end, because of a size or time limit.

        A commit never ends between records that came from the same Kafka message.
        """
        size = self.settings.flush_size
        span_ms = self.settings.rotate_ms
        count = self.buffer.records
        first_ms = self.buffer.first_ms
        ends = []
        if span_ms > 0 or count + len(records) > size:
            for index, at_ms in enumerate(times):
                is_full = count >= size or (count and 0 < span_ms <= at_ms - first_ms)
                if is_full and (not index or records[index].offset != records[index - 1].offset):
                    ends.append(index)
                    count = 0
                if not count:
                    first_ms = at_ms
                count += 1
        else:
            count += len(records)
        return [*ends, len(records)] if count >= size else ends

    def _pieces(self, records: Sequence[SinkRecord], directories: Sequence[str], reject: Reject) -> list[Piece]:
        """Group the records by directory, and encode them. Each result has records that can share a file."""
        groups: dict[tuple[str, str], list[SinkRecord]] = {}
        if len(set(directories)) == 1 and len({record.topic for record in records}) == 1:
            groups[records[0].topic, directories[0]] = list(records)
        else:
            for record, path in zip(records, directories, strict=True):
                groups.setdefault((record.topic, path), []).append(record)
        pieces = []
        for directory, group in groups.items():
            try:
                pieces.append(self._piece(directory, group))
            except UNWRITABLE:
                parts = [group]
                with suppress(*UNWRITABLE):
                    parts = by_file(group, self.formats)
                pieces += [piece for part in parts for piece in self._split(directory, part, reject)]
        return pieces

    def _piece(self, directory: tuple[str, str], records: Sequence[SinkRecord]) -> Piece:
        """Encode records for one file. Raise one of UNWRITABLE if they cannot be written together."""
        first, last = records[0].offset, records[-1].offset
        stem = self.paths.stem(*directory, self.place, first)
        return Piece(directory, stem, chunks_of(records, self.formats), first, last, len(records))

    def _split(self, directory: tuple[str, str], records: Sequence[SinkRecord], reject: Reject) -> list[Piece]:
        """Encode records that cannot all share a file, by halving the group repeatedly. Reject bad records."""
        try:
            return [self._piece(directory, records)]
        except UNWRITABLE as error:
            if len(records) == 1:
                reject(records[0], str(error))
                return []
        half = len(records) // 2
        return self._split(directory, records[:half], reject) + self._split(directory, records[half:], reject)

    def add(self, run: Run, now_ms: int) -> None:
        """Add encoded records to the buffer, and close the files if these records complete a commit."""
        if not self.buffer.records:
            self.buffer.first_ms, self.buffer.due_s = run.first_ms, self._due_ms(now_ms) / 1000
        for piece in run.pieces:
            self.buffer.add(piece)
        self._offset = run.offset
        if run.ends_commit:
            self.close_files()

    def _due_ms(self, now_ms: int) -> int:
        """Return the commit deadline for a buffer that starts now."""
        settings = self.settings
        due = [now_ms + longest_open_ms(settings)]
        if settings.schedule_ms > 0:
            due.append(self.paths.next_scheduled_ms(now_ms))
        if settings.rotate_ms > 0 and settings.extractor == "Wallclock":
            due.append(now_ms + settings.rotate_ms)
        return min(due)

    def close_files(self) -> None:
        """Turn the buffered records into files, and queue those files for a commit to the bucket."""
        if self.buffer.records:
            files = self.buffer.files(self._tags)
            self.buffer = PartitionBuffer(self.formats)
            self._queue(files)

    def skip_to(self, offset: int) -> None:
        """Advance the offset past messages that were filtered out or sent to the dead letter queue."""
        if offset > (self._offset or 0):
            self._offset = offset
            if not self.buffer.records:
                self._queue([])

    def _queue(self, files: list[File]) -> None:
        """Queue the files for a commit. Add them to the last queued commit if it has room and is not uploaded yet."""
        assert self._offset is not None
        last = self._closed[-1] if self._closed else None
        if last is not None and last.record is None and len(last.files) + len(files) <= _COMMIT_FILES:
            last.files = [*last.files, *files]
            last.offset = self._offset
            last.last_record = self.last_record
        else:
            self._closed.append(Commit(files, self._offset, self.last_record))

    @property
    def has_closed_files(self) -> bool:
        return bool(self._closed)

    def store(self, count: Callable[[Commit], None]) -> None:
        """Store the queued commits in order, and call `count` for each.

        May raise StoreRejected, Fenced or StoreUnavailable. After StoreUnavailable, the next call resumes the work.
        """
        while self._closed:
            self.commits.store(self._closed[0])
            self.stored = self._closed[0].offset
            count(self._closed.popleft())


def longest_open_ms(settings: S3Settings) -> int:
    """Return how long a file stays open at most, before it is uploaded."""
    return settings.flush_ms or max(_FLUSH_MS, settings.rotate_ms, settings.schedule_ms)
