"""Reads a topic's records from log directories and backups, without a broker.

If a partition has several replicas, the reader uses the replica that is undamaged up to the highest offset. It skips
deleted records, and records in aborted or open transactions. Only one batch is in memory at a time.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import zip_longest
from typing import NamedTuple

from moldau.core.base.errors import StorageError, some_of
from moldau.core.base.files import Files, OsFiles, reading
from moldau.core.base.options import LONG_MAX
from moldau.core.log.cleaner.transaction_metadata import ABORT, marker_type
from moldau.core.log.file_names import (
    CLEANER_OFFSETS_FILE,
    LOG_SUFFIX,
    RECOVERY_POINTS_FILE,
    REMOTE_START_FILE,
    START_OFFSETS_FILE,
    parse_partition_directory,
    segment_file,
)
from moldau.core.log.log_dirs.startup import read_offsets
from moldau.core.log.remote.start_file import read_remote_start
from moldau.core.log.segments.batch_scan import (
    ATTRIBUTES,
    BASE_OFFSET,
    LAST_OFFSET_DELTA,
    PRODUCER_ID,
    BatchHeader,
    BatchScan,
)
from moldau.core.log.segments.damage import load_damage
from moldau.core.log.segments.preallocation import is_preallocated
from moldau.core.metadata.configs.remote_topics import ORIGIN_CONFIGS, is_tiered
from moldau.core.offline.backup.series import reject_series
from moldau.core.offline.topic_layout import TopicLayout, held_partitions, topic_layout
from moldau.core.offline.verify_repair import segments_of
from moldau.core.protocol.batch import CONTROL, HEADER_SIZE, TRANSACTIONAL, Headers, Record, RecordBatch
from moldau.core.protocol.mirrors import FORCED_EPOCH, MIRROR
from moldau.security.tenants.tenant import NAME_SEPARATOR

ProblemCallback = Callable[[str], None]

_CHECKPOINTS = (START_OFFSETS_FILE, RECOVERY_POINTS_FILE, CLEANER_OFFSETS_FILE)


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
    segments: list[int]
    start: int  # records below it were deleted
    synced: int  # the log is known to have reached this offset
    cleaned: int  # offsets below it may have been compacted


class _Reach(NamedTuple):
    """How far a replica's log reaches. A better replica compares as greater."""

    intact_end: int
    end: int
    is_intact: bool


class _LazyBatch(NamedTuple):
    header: BatchHeader
    read: Callable[[], RecordBatch]


def topic_records(topic: str, directories: Sequence[str], complain: ProblemCallback) -> Iterator[list[OfflineMessage]]:
    """Yield a topic's committed records from log directories, batch by batch and partition by partition.

    `complain` is called wherever damage makes records unreadable. Raise StorageError if the topic is not found.
    """
    files = OsFiles()
    layout = topic_layout(topic, _roots(directories))
    is_compacted = layout is None or "compact" in layout.configs.get("cleanup.policy", "")
    for partition, copies in sorted(_copies(files, topic, directories).items()):
        # Allow offset gaps anywhere in a compacted topic. The cleaner writes its checkpoint last, so the checkpoint in
        # a backup may be out of date.
        if is_compacted:
            copies = [copy._replace(cleaned=LONG_MAX) for copy in copies]
        for records in _committed(files, _best(files, copies, complain), complain):
            yield [OfflineMessage(topic, partition, record) for record in records]


def stored_layout(topic: str, directories: Sequence[str]) -> TopicLayout:
    """Return a topic's partition count and configs from log directories or backups.

    Without a metadata log, the count comes from the partition directories. Raise StorageError if the topic is not
    found.
    """
    with_records = max(_copies(OsFiles(), topic, directories)) + 1
    layout = topic_layout(topic, _roots(directories)) or TopicLayout(0, {})
    # Leave out the restore settings, which would make a new topic reuse the original's folder in remote storage.
    # The settings of a mirror are left out too, because no client may set them.
    configs = {
        name: value for name, value in layout.configs.items() if name not in (*ORIGIN_CONFIGS, MIRROR, FORCED_EPOCH)
    }
    return layout._replace(partitions=max(layout.partitions, with_records), configs=configs)


def remote_offsets(topic: str, directories: Sequence[str], layout: TopicLayout) -> dict[int, range]:
    """Return a topic's offsets that are only in remote storage and not in these directories, by partition."""
    files = OsFiles()
    remote = {}
    for partition, copies in sorted(_copies(files, topic, directories).items()):
        if is_tiered(layout.configs) or any(files.exists(f"{copy.path}/{REMOTE_START_FILE}") for copy in copies):
            copy = _best(files, copies, lambda _: None)
            earliest = copy.start  # in Apache Kafka, the checkpointed start offset includes remote records
            if files.exists(f"{copy.path}/{REMOTE_START_FILE}"):
                earliest, _ = read_remote_start(files, copy.path) or (0, 0)
            if offsets := range(earliest, max(copy.start, copy.segments[0])):
                remote[partition] = offsets
    return remote


def missing_partitions(topic: str, directories: Sequence[str], count: int) -> list[int]:
    """Return the partitions that are absent from these directories but may have records elsewhere.

    A partition's files are created only with its first record, so an absent partition may simply be empty. It counts as
    empty if two conditions hold. First, the metadata assigns an in-sync replica of the partition to these directories.
    Second, no checkpoint file shows a write to the partition.
    """
    files = OsFiles()
    roots = list(_roots(directories))
    present = {parse_partition_directory(name) for root in roots for name in os.listdir(root)}
    written = {key for root in roots for key, end in read_offsets(files, root, RECOVERY_POINTS_FILE).items() if end}
    held = held_partitions(topic, roots)
    absent = (partition for partition in range(count) if (topic, partition) not in present)
    return [partition for partition in absent if partition not in held or (topic, partition) in written]


def _copies(files: Files, topic: str, directories: Sequence[str]) -> dict[int, list[_ReplicaFiles]]:
    """Find the replicas of a topic in the directories, by partition. Raise StorageError if there are none."""
    copies: dict[int, list[_ReplicaFiles]] = {}
    of_tenants: set[str] = set()
    for root in _roots(directories):
        checkpoints = [read_offsets(files, root, name) for name in _CHECKPOINTS]
        for name in os.listdir(root):
            key = parse_partition_directory(name)
            if key is not None and key[0] == topic and (segments := segments_of(f"{root}/{name}")):
                start, synced, cleaned = (offsets.get(key, 0) for offsets in checkpoints)
                copies.setdefault(key[1], []).append(_ReplicaFiles(f"{root}/{name}", segments, start, synced, cleaned))
            elif key is not None and key[0].partition(NAME_SEPARATOR)[2] == topic:
                of_tenants.add(key[0])
    if not copies:
        for path in directories:
            reject_series(path)
        problem = f"{', '.join(directories)}: there are no records of the topic {topic}"
        if of_tenants:
            problem += f". A tenant's topic is stored as TENANT.TOPIC; try {some_of(sorted(of_tenants))}"
        raise StorageError(problem)
    return copies


def _roots(directories: Sequence[str]) -> Iterator[str]:
    """Yield each directory, and the numbered log directories inside it if it is a backup."""
    for path in directories:
        yield path
        yield from (f"{path}/{name}" for name in sorted(os.listdir(path)) if name.isdecimal())


def _best(files: Files, copies: Sequence[_ReplicaFiles], complain: ProblemCallback) -> _ReplicaFiles:
    """Return the replica that reaches furthest without damage. Complain if a damaged replica has later records."""
    if len(copies) == 1:
        return copies[0]
    reaches = [_reach(files, copy) for copy in copies]
    best = reaches.index(max(reaches))
    for copy, reach in zip(copies, reaches, strict=True):
        if reach.end > reaches[best].end:
            complain(f"{copy.path} is damaged, and no other replica has its records from offset {reaches[best].end} on")
    return copies[best]


def _reach(files: Files, copy: _ReplicaFiles) -> _Reach:
    """Scan a replica to find its end offset, and the offset up to which it is undamaged."""
    problems: list[str] = []
    end = intact_end = copy.segments[0]
    for batch in _batches(files, copy, problems.append):
        end = batch.header[BASE_OFFSET] + batch.header[LAST_OFFSET_DELTA] + 1
        if not problems:
            intact_end = end
    end = max(end, copy.segments[-1], copy.synced)
    return _Reach(intact_end if problems else end, end, not problems)


def _committed(files: Files, copy: _ReplicaFiles, complain: ProblemCallback) -> Iterator[list[Record]]:
    """Yield a replica's records batch by batch, without deleted records and aborted or open transactions."""
    left_out = _not_committed(files, copy)
    for header, read in _batches(files, copy, complain):
        offset = header[BASE_OFFSET]
        producer = header[PRODUCER_ID]
        if header[ATTRIBUTES] & CONTROL:
            continue
        in_transaction = header[ATTRIBUTES] & TRANSACTIONAL
        if in_transaction and any(first <= offset < end for first, end in left_out.get(producer, ())):
            continue
        records = [record for record in read().records() if record.offset >= copy.start]
        if records:
            yield records


def _not_committed(files: Files, copy: _ReplicaFiles) -> dict[int, list[tuple[int, int]]]:
    """Return the offset ranges [first, end) of the aborted and open transactions, by producer id."""
    ranges: dict[int, list[tuple[int, int]]] = {}
    begun: dict[int, int] = {}
    for header, read in _batches(files, copy, lambda _: None):
        offset = header[BASE_OFFSET]
        producer = header[PRODUCER_ID]
        if not header[ATTRIBUTES] & TRANSACTIONAL:
            continue
        if not header[ATTRIBUTES] & CONTROL:
            begun.setdefault(producer, offset)
            continue
        first = begun.pop(producer, offset)
        if marker_type(bytes(read().data()[HEADER_SIZE:])) == ABORT:
            ranges.setdefault(producer, []).append((first, offset))
    for producer, first in begun.items():
        ranges.setdefault(producer, []).append((first, LONG_MAX))
    return ranges


def _batches(files: Files, copy: _ReplicaFiles, complain: ProblemCallback) -> Iterator[_LazyBatch]:
    """Yield the valid batches of a replica, and call `complain` for damage and for missing offsets."""
    if (damage := load_damage(files, copy.path)) is not None and not damage.expired(copy.start):
        complain(f"{copy.path}: {damage.reason}")
    next_offset = 0
    for base, following in zip_longest(copy.segments, copy.segments[1:]):
        if following is not None and following <= copy.start:
            continue  # all its records were deleted
        path = f"{copy.path}/{segment_file(base, LOG_SUFFIX)}"
        with reading(files, path) as handle:
            size = files.size(handle)
            scan = BatchScan(files, handle, 0, size, check=True, next_offset=max(base, next_offset))
            for position, length, header in scan:
                yield _LazyBatch(header, partial(_read, files, handle, length, position))
            next_offset = scan.next_offset
            if scan.problem is not None and not is_preallocated(files, handle, scan.position, size):
                complain(f"{path}: {scan.problem} (position {scan.position}): later records in the file are skipped")
            elif following is None and next_offset < copy.synced:
                complain(f"{copy.path}: offsets {next_offset} to {copy.synced - 1} are missing")
            elif following is not None and size and max(next_offset, copy.cleaned) < following:
                # Only compaction and repairs leave legitimate gaps. A repair marks its gap with an empty segment.
                complain(f"{copy.path}: offsets {next_offset} to {following - 1} are missing")


def _read(files: Files, handle: int, size: int, position: int) -> RecordBatch:
    return RecordBatch(files.pread(handle, size, position))
