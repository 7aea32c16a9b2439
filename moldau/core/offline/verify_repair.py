"""Reads, verifies and repairs partition directories that no broker is using."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, pairwise, takewhile
from operator import attrgetter
from typing import Any

from moldau.core.base.errors import CorruptData, StorageError
from moldau.core.base.files import Files, OsFiles, reading, writing
from moldau.core.log.file_names import (
    DAMAGE_FILE,
    INDEX_SUFFIX,
    LOCK_FILE,
    LOG_SUFFIX,
    RECOVERY_POINTS_FILE,
    TIME_INDEX_SUFFIX,
    TRANSACTION_INDEX_SUFFIX,
    parse_partition_directory,
    parse_segment_file,
    segment_file,
)
from moldau.core.log.log_dirs.startup import read_offsets
from moldau.core.log.producer_state.abort_scan import AbortCheck, AbortScan, ScannedMarker
from moldau.core.log.producer_state.transaction_index import ENTRY, AbortedTransaction, decode_aborted, encode_aborted
from moldau.core.log.producer_state.transactions import content_at
from moldau.core.log.segments.batch_scan import (
    ATTRIBUTES,
    BASE_OFFSET,
    LAST_OFFSET_DELTA,
    MAX_TIMESTAMP,
    RECORD_COUNT,
    BatchHeader,
    BatchScan,
)
from moldau.core.log.segments.damage import load_damage
from moldau.core.log.segments.indexes import OffsetIndex, SparseIndex, TimeIndex
from moldau.core.log.segments.preallocation import is_preallocated
from moldau.core.offline.backup.series import reject_series
from moldau.core.protocol import compression
from moldau.core.protocol.batch import TRANSACTIONAL, RecordBatch, read_batches

INDEX_INTERVAL = 4096
DAMAGED_SUFFIX = ".damaged"


@dataclass(frozen=True, slots=True)
class FileProblem:
    """A problem with one file. `repair` describes what a repair does; it is empty if there is no repair."""

    path: str
    what: str
    repair: str = ""


@dataclass(slots=True)
class PartitionReport:
    """The result of verifying a partition. `cut` is where a repair truncates it, if anywhere."""

    path: str
    segments: list[int]
    batches: int = 0
    records: int = 0
    bytes: int = 0
    start: int = 0
    end: int = 0
    problems: list[FileProblem] = field(default_factory=list)
    cut: tuple[int, int] | None = None  # base offset of a segment, and the position in its file
    # The correct entries for each transaction index that a repair must rewrite, by path.
    rebuilt: dict[str, list[AbortedTransaction]] = field(default_factory=dict)


class _TransactionIndexCheck:
    """Compares a partition's transaction indexes with the markers in its log.

    Only markers before the recovery point are compared, because the broker replays the rest of the log at startup.
    """

    def __init__(self, report: PartitionReport, files: Files) -> None:
        root, name = os.path.split(os.path.abspath(report.path))
        key = parse_partition_directory(name) or ("", 0)
        self._synced = read_offsets(files, root, RECOVERY_POINTS_FILE).get(key, 0)
        self._report = report
        self._stored = {base: _stored_aborts(self._path(base), files) for base in report.segments}
        self._entries = AbortCheck(entry for entries in self._stored.values() for entry in entries)
        self._entries_by_segment = {base: AbortCheck(entries) for base, entries in self._stored.items()}
        self._scan = AbortScan()
        self._derived: dict[int, list[AbortedTransaction]] = {base: [] for base in report.segments}
        self._problems: dict[int, str] = {}  # by base offset: the first contradiction between index and log

    def add(self, base: int, header: BatchHeader, content: Callable[[], bytes]) -> None:
        """Check the next transactional batch against the transaction indexes. `base` identifies its segment."""
        marker = self._scan.add(header, content)
        if marker is None:
            return
        if marker.is_abort and marker.first_offset is not None:
            oldest = self._scan.oldest_open
            stable = marker.offset + 1 if oldest is None else oldest.offset
            self._derived[base].append(
                AbortedTransaction(marker.first_offset, marker.producer_id, marker.offset, stable)
            )
        if marker.offset < self._synced and self._entries.problem(marker):
            self._blame(base, marker)

    def _blame(self, base: int, marker: ScannedMarker) -> None:
        """Record which segment's transaction index contradicts a marker in the segment `base`.

        An abort must be listed in the index of the segment that has its marker, but not in the other indexes.
        """
        elsewhere = marker._replace(first_offset=None) if marker.is_abort else marker
        for suspect in chain([base], self._problems, self._stored):
            if problem := self._entries_by_segment[suspect].problem(marker if suspect == base else elsewhere):
                self._problems.setdefault(suspect, problem)
                return

    def finish(self) -> None:
        """Report the transaction indexes that contradict the log, and prepare their rebuilt content.

        An index is not reported just because it differs from a rebuilt one, since compaction causes harmless
        differences.
        """
        for base, derived in self._derived.items():
            if base in self._problems:
                self._report.problems.append(FileProblem(self._path(base), self._problems[base], "rebuilt"))
            # Once any index is wrong, rebuild every index that differs, because one error can hide another.
            if self._problems and derived != self._stored[base]:
                self._report.rebuilt[self._path(base)] = derived

    def _path(self, base: int) -> str:
        return _file(self._report.path, base, TRANSACTION_INDEX_SUFFIX)


def partitions_below(path: str) -> list[str]:
    """Return the partition directories in `path`, or `path` itself if it is one.

    Raise StorageError if there is no partition with segments.
    """
    path = os.path.normpath(path)
    if segments_of(path):
        return [path]
    candidates = (os.path.join(path, name) for name in os.listdir(path) if parse_partition_directory(name) is not None)
    partitions = sorted(filter(segments_of, candidates))
    if not partitions:
        reject_series(path)
        raise StorageError(f"{path} is not a partition directory and contains none with segments")
    return partitions


def verify_partition(path: str, files: Files) -> PartitionReport:
    """Verify the checksums, offset order and indexes of a partition, without changing it."""
    report = PartitionReport(path, segments_of(path))
    aborts = _TransactionIndexCheck(report, files)
    next_offset = 0
    for number, base in enumerate(report.segments):
        last = number == len(report.segments) - 1
        if number and base < next_offset:
            report.problems.append(
                FileProblem(_file(path, base), f"begins below offset {next_offset}, where the previous segment ends")
            )
        next_offset = _check_segment(report, base, max(base, next_offset), files, last=last, aborts=aborts)
        if report.cut is not None:
            break
    aborts.finish()
    damage = load_damage(files, path)
    if damage is not None:
        report.problems.append(FileProblem(f"{path}/{DAMAGE_FILE}", damage.reason, "the loss is accepted"))
    report.start = report.segments[0]
    report.end = next_offset
    return report


def repair_partition(report: PartitionReport, files: Files) -> None:
    """Truncate after the last valid batch, rename later segments to `.damaged`, and rebuild indexes."""
    if report.cut is not None:
        base, position = report.cut
        with writing(files, _file(report.path, base)) as handle:
            files.truncate(handle, position)
            files.sync_data(handle)
        for later in report.segments[report.segments.index(base) + 1 :]:
            for suffix in (INDEX_SUFFIX, TIME_INDEX_SUFFIX, LOG_SUFFIX):
                name = f"{report.path}/{segment_file(later, suffix)}"
                if files.exists(name):
                    files.rename(name, name + DAMAGED_SUFFIX)
    if files.exists(f"{report.path}/{DAMAGE_FILE}"):
        _accept_losses(report.path, files)
    for path, aborted in report.rebuilt.items():
        files.write_file(path, encode_aborted(aborted))
    broken = {problem.path for problem in report.problems if problem.repair}
    for base in report.segments:
        names = {_file(report.path, base, suffix) for suffix in (LOG_SUFFIX, INDEX_SUFFIX, TIME_INDEX_SUFFIX)}
        if names & broken and files.exists(_file(report.path, base)):
            _rebuild_indexes(report.path, base, files)
    files.sync_directory(report.path)


def _accept_losses(path: str, files: Files) -> None:
    """Mark a partition's lost offsets as accepted, and delete the file that records the damage.

    Each gap gets an empty segment, so that the broker does not report it at startup.
    """
    for base, following in pairwise(segments_of(path)):
        end = _check_segment(PartitionReport(path, [base]), base, base, files, last=False)
        if base < end < following:
            files.write_file(_file(path, end), b"")
            _rebuild_indexes(path, end, files)
        elif end == base:
            _rebuild_indexes(path, base, files)
    files.unlink(f"{path}/{DAMAGE_FILE}")


def lock_log_directory(partition: str, files: Files) -> None:
    """Lock the log directory that contains `partition`. Raise StorageError if a broker is using it."""
    parent = os.path.dirname(os.path.abspath(partition))
    if not files.exists(f"{parent}/meta.properties"):
        return  # the partition is not inside a log directory, so there is nothing to lock
    try:
        files.lock(f"{parent}/{LOCK_FILE}")
    except BlockingIOError as error:
        raise StorageError(f"a broker is using {parent}: stop it first") from error
    except OSError as error:
        raise StorageError(f"{parent} cannot be locked: {error.strerror or error}") from error


def batches_of(path: str) -> Iterator[tuple[int, RecordBatch, bool]]:
    """Yield (position, batch, whether the checksum is right) for each batch in a segment or snapshot file.

    Raise CorruptData for a malformed batch.
    """
    with open(path, "rb") as file:
        content = file.read()
    position = 0
    try:
        for batch in read_batches(content, verify=False):
            yield position, batch, batch.is_intact()
            position += batch.size
    except CorruptData:
        if content[position:].strip(b"\0"):  # zeros are preallocated space
            raise


def batch_row(position: int, batch: RecordBatch, intact: bool) -> dict[str, Any]:
    """Return the row that the `dump` command shows for a batch."""
    return {
        "position": position,
        "base_offset": batch.base_offset,
        "last_offset": batch.last_offset,
        "count": batch.count,
        "size": batch.size,
        "codec": compression.BY_NUMBER[batch.codec].name if batch.codec in compression.BY_NUMBER else str(batch.codec),
        "timestamp": batch.max_timestamp,
        "append_time": batch.is_append_time,
        "leader_epoch": batch.epoch,
        "producer_id": batch.producer_id,
        "producer_epoch": batch.producer_epoch,
        "sequence": batch.base_sequence,
        "transactional": batch.is_transactional,
        "control": batch.is_control,
        "intact": intact,
    }


def index_entries(path: str) -> list[dict[str, Any]]:
    """Return the entries of an .index or .timeindex file. Raise CorruptData if it is malformed."""
    directory, name = os.path.split(path)
    parsed = parse_segment_file(name)
    base = parsed[0] if parsed is not None else 0
    files = OsFiles()
    time_index = path.endswith(TIME_INDEX_SUFFIX)
    index_type = TimeIndex if time_index else OffsetIndex
    index = index_type(files, directory or os.curdir, name, base)
    if not index.load():
        raise CorruptData(f"{path} is not a valid index")
    names = ("timestamp", "offset") if time_index else ("offset", "position")
    return [dict(zip(names, entry, strict=True)) for entry in index.entries()]


def segments_of(path: str) -> list[int]:
    """Return the sorted base offsets of a partition's segments, or [] if `path` is not a partition directory."""
    if not os.path.isdir(path):
        return []
    parsed = (parse_segment_file(name) for name in os.listdir(path))
    return sorted(file[0] for file in parsed if file is not None and file[1] == LOG_SUFFIX)


def _file(path: str, base: int, suffix: str = LOG_SUFFIX) -> str:
    return f"{path}/{segment_file(base, suffix)}"


def _check_segment(
    report: PartitionReport,
    base: int,
    next_offset: int,
    files: Files,
    *,
    last: bool,
    aborts: _TransactionIndexCheck | None = None,
) -> int:
    """Verify one segment and its indexes, and return its end offset."""
    path = _file(report.path, base)
    positions: dict[int, int] = {}  # position of each batch, and its last offset
    newest: dict[int, int] = {}  # last offset of each batch, and the largest timestamp up to it
    largest = -1
    with reading(files, path) as handle:
        size = files.size(handle)
        scan = BatchScan(files, handle, 0, size, check=True, next_offset=next_offset)
        for position, length, header in scan:
            report.batches += 1
            report.records += max(0, header[RECORD_COUNT])
            report.bytes += length
            positions[position] = header[BASE_OFFSET] + header[LAST_OFFSET_DELTA]
            largest = max(largest, header[MAX_TIMESTAMP])
            newest[header[BASE_OFFSET] + header[LAST_OFFSET_DELTA]] = largest
            if aborts is not None and header[ATTRIBUTES] & TRANSACTIONAL:
                aborts.add(base, header, partial(content_at, files, handle, position, length))
        only_zeros = scan.problem is not None and last and is_preallocated(files, handle, scan.position, size)
    if scan.problem is not None and not only_zeros:
        lost = size - scan.position
        what = f"{scan.problem} (position {scan.position}; {lost} bytes from there on)"
        repair_by = "truncated there" if last else "truncated there, later segments renamed to .damaged"
        report.problems.append(FileProblem(path, what, repair_by))
        report.cut = (base, scan.position)
    _check_index(
        report, OffsetIndex(files, report.path, segment_file(base, INDEX_SUFFIX), base), positions, may_miss=last
    )
    _check_index(
        report, TimeIndex(files, report.path, segment_file(base, TIME_INDEX_SUFFIX), base), newest, may_miss=last
    )
    return scan.next_offset


def _stored_aborts(path: str, files: Files) -> list[AbortedTransaction]:
    """Return the entries of a transaction index, or [] if it is missing or malformed."""
    content = files.read_file(path) if files.exists(path) else b""
    entries: list[AbortedTransaction] = []
    with suppress(CorruptData):
        entries = decode_aborted(content[: len(content) - len(content) % ENTRY.size])
    return list(takewhile(attrgetter("last_offset"), entries))  # stop at the zeros that a crash may have left


def _check_index(report: PartitionReport, index: SparseIndex, known: dict[int, int], *, may_miss: bool) -> None:
    """Report a problem if an index is unreadable, or has an entry that matches no batch.

    For an offset index, `known` maps positions to last offsets. For a time index, it maps last offsets to timestamps.
    """
    if may_miss and not os.path.exists(index.path):
        return  # the active segment's indexes are only written at checkpoints
    if not index.load():
        report.problems.append(FileProblem(index.path, "is missing or malformed", "rebuilt"))
        return
    for first, second in index.entries():
        if known.get(second) != first:
            report.problems.append(FileProblem(index.path, f"the entry {first}, {second} matches no batch", "rebuilt"))
            return


def _rebuild_indexes(path: str, base: int, files: Files) -> None:
    """Rewrite a segment's offset index and time index from its batches."""
    offsets = OffsetIndex(files, path, segment_file(base, INDEX_SUFFIX), base)
    times = TimeIndex(files, path, segment_file(base, TIME_INDEX_SUFFIX), base)
    indexed = 0
    largest = -1
    at = base
    with reading(files, _file(path, base)) as handle:
        for position, _, header in BatchScan(files, handle, 0, files.size(handle), check=False):
            last_offset = header[BASE_OFFSET] + header[LAST_OFFSET_DELTA]
            if header[MAX_TIMESTAMP] > largest:
                largest = header[MAX_TIMESTAMP]
                at = last_offset
            if position > indexed + INDEX_INTERVAL:
                offsets.append(last_offset, position)
                times.append(largest, at)
                indexed = position
    if largest >= 0:
        times.append(largest, at)
    for index in (offsets, times):
        files.write_file(index.path, index.unflushed(1 << 63))
