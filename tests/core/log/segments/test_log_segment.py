"""Counted handles, slices, and finding a batch in a segment."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import CorruptData
from moldau.core.base.files import OpenFile
from moldau.core.log.config import LogConfig
from moldau.core.log.segments.log_segment import FileSlice, LogSegment
from tests.support.faults.memory_files import MemoryFiles
from tests.support.log.log_batches import TIMESTAMP, make_batch


def segment_with(files: MemoryFiles, base: int, count: int, step: int = 1) -> tuple[LogSegment, list[int]]:
    files.make_directory("/d")
    segment = LogSegment(files, "/d", base)
    positions = []
    for n in range(count):
        batch = make_batch([b"v"] * step, base_offset=base + n * step, timestamp=TIMESTAMP + n)
        positions.append(segment.size)
        segment.size += files.writev(segment.opened().handle, [batch])
    return segment, positions


def test_segment_files_are_named_by_their_base_offset() -> None:
    segment = LogSegment(MemoryFiles(), "/d", 42)
    assert segment.path() == "/d/00000000000000000042.log"
    assert segment.path(".index") == segment.offsets.path


def test_a_file_closes_when_the_last_holder_lets_go() -> None:
    files = MemoryFiles()
    segment, _ = segment_with(files, 0, 3)
    piece = FileSlice(segment.opened(), 0, 10)
    segment.close()
    segment.close()
    assert files.open_handles() != []
    piece.retain()
    piece.release()
    assert len(piece) == 10
    assert piece.read() == files.read_file(segment.path())[:10]
    assert piece.handle == piece.file.handle
    piece.release()
    assert files.open_handles() == []


def test_a_file_closes_when_its_last_reference_is_released() -> None:
    files = MemoryFiles()
    file = OpenFile(files, files.open_append("/f"))
    file.retain()
    file.release()
    assert files.open_handles() == ["/f"]
    file.release()
    assert files.open_handles() == []


def test_the_file_is_opened_when_needed() -> None:
    files = MemoryFiles()
    files.make_directory("/d")
    segment = LogSegment(files, "/d", 0)
    assert segment.file is None
    assert segment.opened() is segment.opened()


def test_find_returns_the_position_of_the_batch_with_an_offset() -> None:
    segment, positions = segment_with(MemoryFiles(), 100, 20, step=3)
    segment.offsets.append(100 + 3 * 10 + 2, positions[10])
    for offset, number in ((100, 0), (102, 0), (103, 1), (129, 9), (132, 10), (133, 11), (159, 19)):
        assert segment.find(offset, segment.size) == positions[number]
    assert segment.find(160, segment.size) is None
    assert segment.find(0, segment.size) == 0


@pytest.mark.parametrize("entry", [(132, 17), (132, 0), (131, 10), (132, 11), (129, 10), (120, 12)])
def test_an_index_entry_that_does_not_match_the_log_is_skipped(
    entry: tuple[int, int], caplog: pytest.LogCaptureFixture
) -> None:
    segment, positions = segment_with(MemoryFiles(), 100, 20, step=3)
    offset, position = entry
    segment.offsets.append(offset, positions[position] if position < 17 else position)
    for n in range(20):
        assert segment.find(101 + 3 * n, segment.size) == positions[n]
    assert "does not match the log" in caplog.text


def test_an_index_entry_of_an_unwritten_batch_is_ignored(caplog: pytest.LogCaptureFixture) -> None:
    segment, positions = segment_with(MemoryFiles(), 100, 20, step=3)
    segment.offsets.append(132, positions[10])
    segment.offsets.append(162, segment.size)
    assert segment.find(162, segment.size) is None
    assert segment.find(159, segment.size) == positions[19]
    assert caplog.messages == []


def test_the_end_is_not_searched_from_the_beginning(monkeypatch: pytest.MonkeyPatch) -> None:
    files = MemoryFiles()
    segment, positions = segment_with(files, 0, 2000)
    segment.offsets.append(1500, positions[1500])
    read: list[int] = []
    whole = files.pread

    def pread(handle: int, size: int, position: int) -> bytes:
        read.append(position)
        return whole(handle, size, position)

    monkeypatch.setattr(files, "pread", pread)
    assert segment.find(1501, positions[1500]) is None
    assert segment.find(1501, segment.size) == positions[1501]
    assert min(read) == positions[1500]


def test_find_raises_at_a_corrupt_batch_header() -> None:
    files = MemoryFiles()
    segment, positions = segment_with(files, 0, 5)
    files.pwrite(segment.opened().handle, b"\xff", positions[2] + 16)
    assert segment.find(1, segment.size) == positions[1]
    with pytest.raises(CorruptData, match="header is invalid"):
        segment.find(3, segment.size)


def test_find_ignores_batches_beyond_the_written_size() -> None:
    segment, positions = segment_with(MemoryFiles(), 0, 5)
    assert segment.find(4, positions[4]) is None


def test_the_first_timestamp_is_reloaded_from_the_file() -> None:
    segment, _ = segment_with(MemoryFiles(), 0, 2)
    segment.reload_first_timestamp()
    assert segment.first_timestamp == TIMESTAMP


def test_the_roll_time_follows_jitter_and_the_compaction_lag() -> None:
    files = MemoryFiles()
    segments = [LogSegment(files, "/d", base) for base in range(50)]
    plain = LogConfig(segment_ms=1000)
    assert {segment.roll_ms(plain) for segment in segments} == {1000}
    jitter = LogConfig(segment_ms=1000, segment_jitter_ms=100)
    times = [segment.roll_ms(jitter) for segment in segments]
    assert all(900 < each <= 1000 for each in times)
    assert len(set(times)) > 10
    assert times == [LogSegment(files, "/d", base).roll_ms(jitter) for base in range(50)]
    more = LogConfig(segment_ms=1000, segment_jitter_ms=1 << 40)
    assert all(0 < segment.roll_ms(more) <= 1000 for segment in segments)
    compacted = LogConfig(segment_ms=1000, max_compaction_lag_ms=400, cleanup_policy=("compact",))
    assert segments[0].roll_ms(compacted) == 400


@pytest.mark.parametrize("count", [0, 3])
def test_a_relocated_segment_is_durable_only_if_it_had_files(count: int) -> None:
    """What is made later in the new directory needs a sync of its entry."""
    files = MemoryFiles()
    segment, _ = segment_with(files, 5, count)
    segment.relocate("/e")
    assert (segment.file, files.open_handles()) == (None, [])
    assert {segment.path(), segment.offsets.path, segment.times.path} == {
        f"/e/{5:020d}{suffix}" for suffix in (".log", ".index", ".timeindex")
    }
    assert segment.durable == (count > 0)
