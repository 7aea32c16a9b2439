"""Workers lose a partition's paths when it is deleted, moved or cut, and never the disk."""

from __future__ import annotations

import errno
import inspect
from typing import Any

import pytest

from moldau.core.base.errors import StorageError
from moldau.core.base.files import Files, write_all
from moldau.core.log.file_fencing import FencedFiles, FilesGone, ignore_files_gone, is_disk_failure
from tests.support.faults.memory_files import FaultyFiles, MemoryFiles

# Every call of `Files` that names a path, with arguments that work.
BY_PATH: dict[str, tuple[Any, ...]] = {
    "open_append": ("/d/new",),
    "open_read": ("/d/file",),
    "open_write": ("/d/file",),
    "rename": ("/d/file", "/d/other"),
    "unlink": ("/d/file",),
    "make_directory": ("/d/inner",),
    "remove_directory": ("/d/empty",),
    "list": ("/d",),
    "exists": ("/d/file",),
    "is_directory": ("/d",),
    "modified_ms": ("/d/file",),
    "space": ("/d",),
    "filesystem_type": ("/d",),
    "lock": ("/d/lock",),
    "read_file": ("/d/file",),
    "write_file": ("/d/file", b"new"),
    "sync_directory": ("/d",),
}


def prepared() -> tuple[Any, FencedFiles]:
    files = FaultyFiles(MemoryFiles())
    files.make_directory("/d/empty")
    files.write_file("/d/file", b"content")
    return files, FencedFiles(files)


def test_every_call_that_takes_a_path_is_known_here() -> None:
    named = {
        name
        for name, method in vars(Files).items()
        if not name.startswith("_") and {"path", "source"} & set(inspect.signature(method).parameters)
    }
    assert named == BY_PATH.keys()


@pytest.mark.parametrize("name", BY_PATH)
def test_calls_by_path_fail_after_the_fence(name: str) -> None:
    files, fenced = prepared()
    getattr(fenced, name)(*BY_PATH[name])
    files, fenced = prepared()
    fenced.fence()
    before = dict(files.calls)
    with pytest.raises(FilesGone):
        getattr(fenced, name)(*BY_PATH[name])
    assert files.calls == before


def test_open_handles_stay_usable_after_the_fence() -> None:
    _, fenced = prepared()
    handle = fenced.open_write("/d/file")
    fenced.fence()
    fenced.pwrite(handle, b"C", 0)
    fenced.sync_data(handle)
    assert fenced.pread(handle, 100, 0) == b"Content"
    fenced.truncate(handle, 3)
    assert fenced.size(handle) == 3
    fenced.close(handle)


def test_a_fence_waits_for_the_call_that_runs() -> None:
    files, fenced = prepared()
    held: list[bool] = []
    files.before("rename", lambda *_: held.append(fenced._lock.locked()))
    files.before("sync_data", lambda *_: held.append(fenced._lock.locked()))
    fenced.write_file("/d/file", b"new")
    assert held == [False, True], "a sync holds nobody up"


def test_a_file_that_is_replaced_while_it_goes_stays_as_it_was() -> None:
    files, fenced = prepared()
    files.before("sync_data", lambda _: fenced.fence())
    with pytest.raises(FilesGone):
        fenced.write_file("/d/file", b"new")
    assert files.read_file("/d/file") == b"content"


def test_a_fence_during_a_directory_sync_raises_files_gone() -> None:
    files, fenced = prepared()
    with pytest.raises(FileNotFoundError) as missing:
        fenced.sync_directory("/nowhere")
    assert not isinstance(missing.value, FilesGone)
    files.before("sync_directory", lambda _: fenced.fence())
    with pytest.raises(FilesGone):
        fenced.sync_directory("/nowhere")


def test_io_errors_are_disk_failures_and_a_full_disk_is_not() -> None:
    assert is_disk_failure(OSError(errno.EIO, "broken"))
    assert is_disk_failure(FileNotFoundError(errno.ENOENT, "the whole log directory"))
    assert is_disk_failure(StorageError("a sync failed"))
    assert not is_disk_failure(OSError(errno.ENOSPC, "full"))
    assert not is_disk_failure(FilesGone(errno.ENOENT, "deleted"))
    with ignore_files_gone:
        raise FilesGone
    with pytest.raises(FileNotFoundError), ignore_files_gone:
        raise FileNotFoundError


def test_short_writes_go_on() -> None:
    class Short:
        """Takes two bytes a call."""

        def __init__(self) -> None:
            self.content = b""

        def pwrite(self, _handle: int, data: memoryview, position: int) -> int:
            assert position == 5 + len(self.content)
            self.content += data[:2]
            return min(2, len(data))

    files: Any = Short()
    assert write_all(files, 3, b"seven b", 5) == 12
    assert files.content == b"seven b"
