"""Room ahead of a file: zeros that small appends are written into."""

from __future__ import annotations

import errno

import pytest

from moldau.core.log.segments.preallocation import PREALLOCATE_BYTES, SMALL_BYTES, Preallocation
from tests.support.faults.memory_files import FaultyFiles, MemoryFiles


@pytest.fixture
def files() -> FaultyFiles:
    disk = MemoryFiles()
    disk.write_file("/log", b"held")
    return FaultyFiles(disk)


def test_appends_fill_the_preallocated_space_and_trim_removes_the_rest(files: FaultyFiles) -> None:
    room = Preallocation(files, "/log", 4)  # type: ignore[arg-type]
    assert files.inner.read_file("/log") == b"held" + bytes(PREALLOCATE_BYTES)
    room.write([b" and", b" more"], 4)
    assert files.inner.read_file("/log") == b"held and more".ljust(PREALLOCATE_BYTES + 4, b"\0")
    room.trim(13)
    assert files.inner.read_file("/log") == b"held and more"
    assert files.inner.open_handles() == []


def test_space_is_preallocated_again_only_after_small_appends(files: FaultyFiles) -> None:
    room = Preallocation(files, "/log", 4)  # type: ignore[arg-type]
    position = 4
    while position <= 4 + PREALLOCATE_BYTES:
        room.write([b"x" * SMALL_BYTES], position)
        position += SMALL_BYTES
    assert files.calls["truncate"] == 2
    assert len(files.inner.read_file("/log")) == position + PREALLOCATE_BYTES
    room.write([b"y" * (2 * PREALLOCATE_BYTES)], position)
    assert files.calls["truncate"] == 2
    assert len(files.inner.read_file("/log")) == position + 2 * PREALLOCATE_BYTES
    room.close()


@pytest.mark.parametrize("is_full", [False, True])
@pytest.mark.parametrize(("size", "fills"), [(5000, 2), (SMALL_BYTES, 0)])
def test_zeros_are_written_only_ahead_of_many_small_appends(size: int, fills: int, is_full: bool) -> None:
    filled = []

    class Disk(MemoryFiles):
        def pwrite(self, handle, data, position):
            if not data[0]:
                filled.append(position)
                if is_full:
                    raise OSError(errno.ENOSPC, "full")
            return super().pwrite(handle, data, position)

    disk = Disk()
    room = Preallocation(disk, "/log", 0)
    positions = range(0, 3 * PREALLOCATE_BYTES, size)
    for position in positions:
        room.write([b"x" * size], position)
    assert len(filled) == fills
    assert disk.read_file("/log").rstrip(b"\0") == b"x" * size * len(positions)


def test_short_writes_are_completed(files: FaultyFiles) -> None:
    class Short(MemoryFiles):
        def pwrite(self, handle, data, position):
            return super().pwrite(handle, data[:3], position)

    disk = Short()
    disk.close(disk.open_write("/log"))
    room = Preallocation(disk, "/log", 0)
    room.write([b"in ", b"pieces"], 0)
    room.trim(9)
    assert disk.read_file("/log") == b"in pieces"


def test_without_room_no_handle_stays(files: FaultyFiles) -> None:
    files.fail("truncate", OSError(errno.EFBIG, "no"))
    with pytest.raises(OSError, match="no"):
        Preallocation(files, "/log", 4)  # type: ignore[arg-type]
    assert files.inner.open_handles() == []
