"""The files of a cleaned segment: indexes that fit, everything on the disk, nothing left of an earlier try."""

from __future__ import annotations

import errno
from itertools import pairwise

import pytest

from moldau.core.log.cleaner.cleaned_segment import SYNC_BYTES, CleanedSegment
from moldau.core.log.file_names import CLEANED_SUFFIX
from moldau.core.log.producer_state.transaction_index import AbortedTransaction, decode_aborted
from moldau.core.log.segments.indexes import OffsetIndex, TimeIndex
from moldau.core.protocol.batch import RecordBatch
from tests.support.faults.memory_files import FaultyFiles, MemoryFiles
from tests.support.log.cleaning_rig import DIRECTORY, NOW, batch_of

BASE = 5_000_000_000
NAME = f"{DIRECTORY}/{BASE:020d}"


def disk() -> MemoryFiles:
    files = MemoryFiles()
    files.make_directory(DIRECTORY)
    files.sync_directory("/")
    files.sync_directory("/data")
    return files


def fill(segment: CleanedSegment, count: int = 20) -> list[bytes]:
    """Batches of about 100 bytes at every tenth offset, their timestamps going up and down."""
    batches: list[bytes] = []
    for n in range(count):
        batch = batch_of(BASE + 10 * n, [(b"key", b"x" * 30)], timestamp=NOW + (n if n % 2 else -n))
        batches.append(batch)
        segment.add(batch, BASE + 10 * n, RecordBatch(batch).max_timestamp)
    return batches


def test_the_files_survive_a_power_loss_and_fit_each_other() -> None:
    files = disk()
    segment = CleanedSegment(files, DIRECTORY, BASE, 250, 300)
    batches = fill(segment)
    written = segment.finish([])
    assert written > 0
    files.crash()
    content = files.read_file(f"{NAME}.log{CLEANED_SUFFIX}")
    assert content == b"".join(batches)
    assert segment.size == len(content)

    offsets = OffsetIndex(files, DIRECTORY, f"{BASE:020d}.index{CLEANED_SUFFIX}", BASE)
    assert offsets.load()
    assert len(offsets) > 3
    for last_offset, position in offsets.entries():
        assert RecordBatch(content, position).last_offset == last_offset
    positions = [0, *(position for _, position in offsets.entries())]
    assert all(later - earlier > 250 for earlier, later in pairwise(positions))

    times = TimeIndex(files, DIRECTORY, f"{BASE:020d}.timeindex{CLEANED_SUFFIX}", BASE)
    assert times.load()
    assert times.last == (NOW + 19, BASE + 190) == (segment.max_timestamp, segment.max_timestamp_offset)
    assert not files.exists(f"{NAME}.txnindex{CLEANED_SUFFIX}")


def test_aborted_transactions_get_their_index() -> None:
    files = disk()
    segment = CleanedSegment(files, DIRECTORY, BASE, 250, 300)
    entry = AbortedTransaction(BASE, 7, BASE + 9, BASE)
    segment.finish([entry])
    assert decode_aborted(files.read_file(f"{NAME}.txnindex{CLEANED_SUFFIX}")) == [entry]
    assert segment.size == 0
    assert files.read_file(f"{NAME}.timeindex{CLEANED_SUFFIX}") == b""


def test_nothing_of_an_earlier_try_stays() -> None:
    files = disk()
    first = CleanedSegment(files, DIRECTORY, BASE, 250, 300)
    fill(first)
    first.finish([AbortedTransaction(BASE, 7, BASE + 9, BASE)])
    second = CleanedSegment(files, DIRECTORY, BASE, 250, 300)
    assert files.read_file(f"{NAME}.log{CLEANED_SUFFIX}") == b""
    second.finish([])
    assert not files.exists(f"{NAME}.txnindex{CLEANED_SUFFIX}")


def test_a_discarded_segment_leaves_no_file_or_handle() -> None:
    files = disk()
    segment = CleanedSegment(files, DIRECTORY, BASE, 250, 300)
    fill(segment)
    segment.discard()
    assert files.list(DIRECTORY) == []
    assert files.open_handles() == []


def test_a_large_segment_goes_to_the_disk_in_parts() -> None:
    files = FaultyFiles(disk())
    segment = CleanedSegment(files, DIRECTORY, BASE, 4096, SYNC_BYTES // 4)
    batch = batch_of(BASE, [(b"key", bytes(SYNC_BYTES // 8))])
    for _ in range(24):
        segment.add(batch, BASE, NOW)
    assert files.calls["sync_data"] >= 2


def test_a_full_disk_raises() -> None:
    files = FaultyFiles(disk())
    segment = CleanedSegment(files, DIRECTORY, BASE, 4096, 100)
    files.fail("pwrite", OSError(errno.ENOSPC, "full"))
    with pytest.raises(OSError, match="full"):
        fill(segment)
