"""Reads a topic's records from log directories and backups, without a broker.

Of several replicas of a partition, the one with the highest end offset is read. Deleted records and those of aborted or
open transactions are skipped. Only one batch is in memory at a time.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import NamedTuple

from moldau.core.base.errors import StorageError
from moldau.core.base.files import Files, OsFiles
from moldau.core.base.options import LONG_MAX
from moldau.core.log.cleaner.transaction_metadata import ABORT, marker_type
from moldau.core.log.file_names import LOG_SUFFIX, START_OFFSETS_FILE, parse_partition_directory, segment_file
from moldau.core.log.log_dirs.startup import read_offsets
from moldau.core.log.segments.batch_scan import (
    ATTRIBUTES,
    BASE_OFFSET,
    LAST_OFFSET_DELTA,
    PRODUCER_ID,
    BatchHeader,
    BatchScan,
)
from moldau.core.offline.topic_layout import TopicLayout, topic_layout
from moldau.core.offline.verify_repair import segments_of
from moldau.core.protocol.batch import CONTROL, HEADER_SIZE, TRANSACTIONAL, Headers, Record, RecordBatch

ProblemCallback = Callable[[str], None]


class OfflineMessage(NamedTuple):
    """One record, with the methods of confluent-kafka's Message."""

    name: str
    number: int
    record: Record

    def topic(self) -> str:
        return self.name

    def partition(self) -> int:
        return self.number

    def offset(self) -> int:
        return self.record.offset

    def timestamp(self) -> tuple[int, int]:
        return 1, self.record.timestamp

    def key(self) -> bytes | None:
        return self.record.key

    def value(self) -> bytes | None:
        return self.record.value

    def headers(self) -> Headers:
        return self.record.headers


class _ReplicaFiles(NamedTuple):
    path: str
    start: int  # records below it were deleted
    segments: list[int]


class _LazyBatch(NamedTuple):
    header: BatchHeader
    read: Callable[[], RecordBatch]


def topic_records(topic: str, directories: Sequence[str], complain: ProblemCallback) -> Iterator[list[OfflineMessage]]:
    """The records, batch by batch and partition by partition. Raises StorageError if the topic is not found."""
    files = OsFiles()
    for partition, found in sorted(_copies(files, topic, directories).items()):
        copy = found[0] if len(found) == 1 else max(found, key=lambda each: _end(files, each))
        for records in _committed(files, copy, complain):
            yield [OfflineMessage(topic, partition, record) for record in records]


def stored_layout(topic: str, directories: Sequence[str]) -> TopicLayout:
    """Without metadata in the directories, the partitions that have records count. Raises StorageError as above."""
    with_records = max(_copies(OsFiles(), topic, directories)) + 1
    layout = topic_layout(topic, _roots(directories)) or TopicLayout(0, {})
    return layout._replace(partitions=max(layout.partitions, with_records))


def missing_partitions(topic: str, directories: Sequence[str], count: int) -> list[int]:
    """Those of `count` partitions that no directory has files of, including any that were never written to."""
    present = {parse_partition_directory(name) for root in _roots(directories) for name in os.listdir(root)}
    return [partition for partition in range(count) if (topic, partition) not in present]


def _copies(files: Files, topic: str, directories: Sequence[str]) -> dict[int, list[_ReplicaFiles]]:
    copies: dict[int, list[_ReplicaFiles]] = {}
    for root in _roots(directories):
        starts = read_offsets(files, root, START_OFFSETS_FILE)
        for name in os.listdir(root):
            key = parse_partition_directory(name)
            if key is not None and key[0] == topic and (segments := segments_of(f"{root}/{name}")):
                copies.setdefault(key[1], []).append(_ReplicaFiles(f"{root}/{name}", starts.get(key, 0), segments))
    if not copies:
        raise StorageError(f"{', '.join(directories)}: there are no records of the topic {topic}")
    return copies


def _roots(directories: Sequence[str]) -> Iterator[str]:
    """The given directories, and the numbered log directories of a backup within them."""
    for path in directories:
        yield path
        yield from (f"{path}/{name}" for name in sorted(os.listdir(path)) if name.isdecimal())


def _end(files: Files, copy: _ReplicaFiles) -> int:
    end = copy.segments[-1]
    for batch in _batches(files, copy._replace(segments=copy.segments[-1:]), lambda _: None):
        end = batch.header[BASE_OFFSET] + batch.header[LAST_OFFSET_DELTA] + 1
    return end


def _committed(files: Files, copy: _ReplicaFiles, complain: ProblemCallback) -> Iterator[list[Record]]:
    left_out = _not_committed(files, copy)
    for header, read in _batches(files, copy, complain):
        offset, producer = header[BASE_OFFSET], header[PRODUCER_ID]
        if header[ATTRIBUTES] & CONTROL:
            continue
        in_transaction = header[ATTRIBUTES] & TRANSACTIONAL
        if in_transaction and any(first <= offset < end for first, end in left_out.get(producer, ())):
            continue
        records = [record for record in read().records() if record.offset >= copy.start]
        if records:
            yield records


def _not_committed(files: Files, copy: _ReplicaFiles) -> dict[int, list[tuple[int, int]]]:
    """The offset ranges [first, end) of each producer's aborted and open transactions."""
    found: dict[int, list[tuple[int, int]]] = {}
    begun: dict[int, int] = {}
    for header, read in _batches(files, copy, lambda _: None):
        offset, producer = header[BASE_OFFSET], header[PRODUCER_ID]
        if not header[ATTRIBUTES] & TRANSACTIONAL:
            continue
        if not header[ATTRIBUTES] & CONTROL:
            begun.setdefault(producer, offset)
            continue
        first = begun.pop(producer, offset)
        if marker_type(bytes(read().data()[HEADER_SIZE:])) == ABORT:
            found.setdefault(producer, []).append((first, offset))
    for producer, first in begun.items():
        found.setdefault(producer, []).append((first, LONG_MAX))
    return found


def _batches(files: Files, copy: _ReplicaFiles, complain: ProblemCallback) -> Iterator[_LazyBatch]:
    next_offset = 0
    for base in copy.segments:
        path = f"{copy.path}/{segment_file(base, LOG_SUFFIX)}"
        handle = files.open_read(path)
        try:
            scan = BatchScan(files, handle, 0, files.size(handle), check=True, next_offset=max(base, next_offset))
            for position, size, header in scan:
                yield _LazyBatch(header, partial(_read, files, handle, size, position))
            next_offset = scan.next_offset
            if scan.problem is not None:
                complain(f"{path}: {scan.problem} (position {scan.position}): later records in the file are skipped")
        finally:
            files.close(handle)


def _read(files: Files, handle: int, size: int, position: int) -> RecordBatch:
    return RecordBatch(files.pread(handle, size, position))
