"""One contract for every disk: the real one and the one in memory."""

from __future__ import annotations

import errno
import fcntl
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from moldau.core.base.files import IOV_MAX, Files, OsFiles
from tests.support.faults.memory_files import FaultyFiles, MemoryFiles


@pytest.fixture(params=["os", "memory"])
def disk(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[Files, str]]:
    """A disk and an empty directory on it."""
    if request.param == "os":
        yield OsFiles(), str(tmp_path)
    else:
        files = MemoryFiles()
        files.make_directory("/data")
        yield files, "/data"


Disk = tuple[Files, str]


def test_appends_grow_the_file_and_are_read_at_positions(disk: Disk) -> None:
    files, root = disk
    handle = files.open_append(f"{root}/log")
    assert files.writev(handle, [b"one", memoryview(b"two"), bytearray(b"three")]) == 11
    assert files.writev(handle, [b"!"]) == 1
    assert files.size(handle) == 12
    assert files.pread(handle, 5, 3) == b"twoth"
    assert files.pread(handle, 100, 8) == b"ree!"
    assert files.pread(handle, 100, 12) == b""
    files.close(handle)
    again = files.open_append(f"{root}/log")
    files.writev(again, [b"?"])
    assert files.read_file(f"{root}/log") == b"onetwothree!?"
    files.close(again)


def test_writev_rejects_more_than_iov_max_buffers(disk: Disk) -> None:
    files, root = disk
    handle = files.open_append(f"{root}/log")
    assert files.writev(handle, [b"x"] * IOV_MAX) == IOV_MAX
    with pytest.raises(OSError, match=r".") as caught:
        files.writev(handle, [b"x"] * (IOV_MAX + 1))
    assert caught.value.errno == errno.EINVAL
    files.close(handle)


def test_files_are_written_at_positions_and_truncated(disk: Disk) -> None:
    files, root = disk
    handle = files.open_write(f"{root}/index")
    assert files.pwrite(handle, b"abcdef", 0) == 6
    assert files.pwrite(handle, b"XY", 2) == 2
    assert files.pread(handle, 6, 0) == b"abXYef"
    files.truncate(handle, 3)
    assert files.pread(handle, 6, 0) == b"abX"
    files.truncate(handle, 6)
    assert files.pread(handle, 10, 0) == b"abX\0\0\0"
    files.close(handle)
    handle = files.open_write(f"{root}/index")
    assert files.size(handle) == 6
    files.close(handle)


def test_a_closed_handle_is_an_error(disk: Disk) -> None:
    files, root = disk
    handle = files.open_append(f"{root}/log")
    files.close(handle)
    with pytest.raises(OSError, match=r".") as caught:
        files.pread(handle, 1, 0)
    assert caught.value.errno == errno.EBADF


def test_a_missing_path_raises_file_not_found(disk: Disk) -> None:
    files, root = disk
    for call in (files.open_read, files.read_file, files.unlink, files.list, files.modified_ms, files.remove_directory):
        with pytest.raises(FileNotFoundError):
            call(f"{root}/nothing")
    with pytest.raises(FileNotFoundError):
        files.open_append(f"{root}/no/directory")
    assert not files.exists(f"{root}/nothing")
    assert not files.is_directory(f"{root}/nothing")


def test_writing_a_file_replaces_it_and_leaves_no_temporary_file(disk: Disk) -> None:
    files, root = disk
    files.write_file(f"{root}/checkpoint", b"long old content")
    files.write_file(f"{root}/checkpoint", b"new")
    assert files.read_file(f"{root}/checkpoint") == b"new"
    assert files.list(root) == ["checkpoint"]


def test_directories_are_created_renamed_and_removed(disk: Disk) -> None:
    files, root = disk
    files.make_directory(f"{root}/a/b")
    files.make_directory(f"{root}/a/b")
    files.write_file(f"{root}/a/b/file", b"x")
    assert files.list(f"{root}/a") == ["b"]
    assert files.is_directory(f"{root}/a/b")
    assert not files.is_directory(f"{root}/a/b/file")
    with pytest.raises(OSError, match=r".") as caught:
        files.remove_directory(f"{root}/a/b")
    assert caught.value.errno == errno.ENOTEMPTY
    files.rename(f"{root}/a", f"{root}/c")
    assert files.read_file(f"{root}/c/b/file") == b"x"
    files.unlink(f"{root}/c/b/file")
    files.remove_directory(f"{root}/c/b")
    assert files.list(f"{root}/c") == []


def test_reserved_blocks_do_not_count_as_used(monkeypatch: pytest.MonkeyPatch) -> None:
    blocks = 250
    free = 220
    available = 60
    monkeypatch.setattr(os, "statvfs", lambda _: os.statvfs_result((10, 10, blocks, free, available, 0, 0, 0, 0, 255)))
    assert OsFiles().space("/") == (900, 600)


def test_space_reports_total_and_free_bytes(disk: Disk) -> None:
    files, root = disk
    total, free = files.space(root)
    assert total >= free > 0
    with pytest.raises(FileNotFoundError):
        files.space(f"{root}/nothing")


def test_allocated_room_is_taken_from_the_disk(disk: Disk) -> None:
    files, root = disk
    if isinstance(files, MemoryFiles):
        files.capacity = 2000
    handle = files.open_write(f"{root}/room")
    files.allocate(handle, 1500)
    with pytest.raises(OSError, match=r".") as caught:
        files.allocate(handle, 1 << 60)
    assert caught.value.errno in (errno.ENOSPC, errno.EFBIG)
    files.close(handle)
    if isinstance(files, MemoryFiles):
        assert files.space(root) == (2000, 500)
    else:
        assert os.stat(f"{root}/room").st_blocks > 0


def test_an_open_file_outlives_its_name(disk: Disk) -> None:
    files, root = disk
    files.write_file(f"{root}/file", b"content")
    handle = files.open_read(f"{root}/file")
    files.unlink(f"{root}/file")
    assert files.pread(handle, 7, 0) == b"content"
    files.close(handle)


def test_syncs_and_hints_do_not_change_what_is_read(disk: Disk) -> None:
    files, root = disk
    handle = files.open_append(f"{root}/log")
    files.writev(handle, [b"content"])
    files.sync_data(handle)
    files.sync_filesystem(handle)
    files.sync_directory(root)
    files.drop_cached(handle)
    assert files.pread(handle, 7, 0) == b"content"
    files.close(handle)
    assert isinstance(files.boot_id(), str)
    assert isinstance(files.filesystem_sync_reports_errors(), bool)


def test_a_lock_is_held_once(disk: Disk) -> None:
    files, root = disk
    handle = files.lock(f"{root}/.lock")
    with pytest.raises(BlockingIOError):
        files.lock(f"{root}/.lock")
    files.close(handle)
    files.close(files.lock(f"{root}/.lock"))


LOCK_AS_A_JVM = """
import fcntl, sys
with open(sys.argv[1], "r+") as file:
    try:
        fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        sys.exit("locked")
"""


def locked_for_jvms(path: Path) -> bool:
    """Whether another process is refused the kind of lock that Java takes."""
    return subprocess.run([sys.executable, "-c", LOCK_AS_A_JVM, str(path)], stderr=subprocess.DEVNULL).returncode != 0


@pytest.mark.parametrize("of_the_open_file", [True, False])
def test_a_refused_second_lock_leaves_the_first(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, of_the_open_file: bool
) -> None:
    if not of_the_open_file:  # macOS
        monkeypatch.delattr("fcntl.F_OFD_SETLK", raising=False)
    path = tmp_path / ".lock"
    handle = OsFiles().lock(str(path))
    with pytest.raises(BlockingIOError):
        OsFiles().lock(str(path))
    assert locked_for_jvms(path)
    OsFiles().close(handle)
    assert not locked_for_jvms(path)
    OsFiles().close(OsFiles().lock(str(path)))


@pytest.mark.skipif(not hasattr(fcntl, "F_OFD_SETLK"), reason="this system has locks of processes only")
def test_a_lock_outlives_other_handles_of_its_file(tmp_path: Path) -> None:
    path = tmp_path / ".lock"
    handle = OsFiles().lock(str(path))
    path.read_bytes()  # opens and closes it
    assert locked_for_jvms(path)
    OsFiles().close(handle)


# What only the memory disk does.


def written(files: MemoryFiles, path: str, content: bytes) -> int:
    handle = files.open_append(path)
    files.writev(handle, [content])
    return handle


def test_a_power_loss_takes_what_was_not_synced() -> None:
    files = MemoryFiles()
    files.make_directory("/d")
    handle = written(files, "/d/log", b"safe")
    files.sync_data(handle)
    files.sync_directory("/")
    files.sync_directory("/d")
    files.writev(handle, [b"lost"])
    written(files, "/d/new", b"x")
    before = files.boot_id()
    files.crash()
    assert files.read_file("/d/log") == b"safe"
    assert files.list("/d") == ["log"]
    assert files.boot_id() != before
    with pytest.raises(OSError, match=r"."):
        files.writev(handle, [b"x"])


def test_a_synced_file_without_a_synced_name_is_lost() -> None:
    files = MemoryFiles()
    files.sync_data(written(files, "/log", b"content"))
    files.crash()
    assert files.list("/") == []


def test_a_torn_write_leaves_some_of_it() -> None:
    left = set()
    for seed in range(40):
        files = MemoryFiles()
        handle = written(files, "/log", b"safe")
        files.sync_data(handle)
        files.sync_directory("/")
        files.writev(handle, [b"torn" * 400])
        files.crash(seed)
        content = files.read_file("/log")
        assert content[:4] == b"safe"
        left.add(len(content))
    assert len(left) > 5


def test_a_kill_keeps_every_written_byte_and_frees_the_lock() -> None:
    files = MemoryFiles()
    files.lock("/.lock")
    written(files, "/log", b"content")
    before = files.boot_id()
    files.kill()
    assert files.read_file("/log") == b"content"
    assert files.boot_id() == before
    assert files.open_handles() == []
    files.lock("/.lock")


def test_a_full_disk_takes_what_fits() -> None:
    files = MemoryFiles()
    files.capacity = 6
    handle = written(files, "/log", b"1234")
    assert files.writev(handle, [b"5678"]) == 2
    with pytest.raises(OSError, match=r".") as caught:
        files.writev(handle, [b"9"])
    assert caught.value.errno == errno.ENOSPC
    assert files.space("/log") == (6, 0)
    with pytest.raises(OSError, match=r"."):
        files.pwrite(handle, b"9", 6)


def test_chosen_calls_fail_or_are_watched() -> None:
    files = FaultyFiles(MemoryFiles())
    seen: list[tuple[object, ...]] = []
    handle = files.open_append("/log")
    files.before("writev", lambda *args: seen.append(args))
    files.fail("sync_data", OSError(errno.EIO, "broken"), times=2)
    files.writev(handle, [b"x"])
    for _ in range(2):
        with pytest.raises(OSError, match="broken"):
            files.sync_data(handle)
    files.sync_data(handle)
    assert seen == [(handle, [b"x"])]
    assert files.calls == {"open_append": 1, "writev": 1, "sync_data": 3}
    files.heal()
    files.writev(handle, [b"y"])
    assert len(seen) == 1


def test_the_last_descriptors_are_not_for_files_that_stay_open(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("moldau.core.base.file_descriptors.segment_fd_limit", lambda _limit: 3)
    files = OsFiles()
    with pytest.raises(OSError, match="Too many open files") as caught:
        files.open_append(str(tmp_path / "segment"))
    assert caught.value.errno == errno.EMFILE
    files.close(files.open_write(str(tmp_path / "checkpoint")))
