"""Files that wait for their removal."""

from __future__ import annotations

import errno
from typing import Any

import pytest

from moldau.core.base.files import Files, remove_tree
from moldau.core.log import file_names
from moldau.core.log.file_fencing import FencedFiles
from moldau.core.log.log_dirs.file_deletion import FileDeleter, LogStartChange, persist_start_offsets
from tests.support.faults.memory_files import FaultyFiles, MemoryFiles
from tests.support.log.log_rig import ManualWorker
from tests.support.manual_clock import ManualClock


def test_each_file_is_deleted_at_its_deadline(caplog: pytest.LogCaptureFixture) -> None:
    files = MemoryFiles()
    clock = ManualClock()
    worker = ManualWorker()
    removals = FileDeleter(files, clock, worker)
    for name in ("/d/tree/inner", "/d/gone"):
        files.make_directory(name)
    for name in ("/d/now", "/d/a", "/d/b", "/d/tree/inner/c"):
        files.write_file(name, b"")
    removals.files(["/d/now"], 0)
    removals.files(["/d/a", "/d/never"], 10)
    removals.tree("/d/tree", 20)
    removals.tree("/d/gone", 20)
    worker.run()
    assert (files.list("/d"), len(removals)) == (["a", "b", "gone", "tree"], 3)
    clock.advance(10)
    removals.run(clock.monotonic_ms())
    worker.run()
    assert files.list("/d") == ["b", "gone", "tree"]
    files.remove_directory("/d/gone")
    clock.advance(10)
    removals.run(clock.monotonic_ms())
    worker.run()
    assert (files.list("/d"), len(removals)) == (["b"], 0)
    assert "could not be removed, and remain until the next start" in caplog.text


def shortening(files: Files, **changes: Any) -> LogStartChange:
    return LogStartChange(
        FencedFiles(files), ["/d/segment", "/d/never"], delay_ms=5, fresh=None, snapshot=None
    )._replace(**changes)


def test_start_offsets_are_on_the_disk_before_files_go() -> None:
    files = FaultyFiles(MemoryFiles())
    files.make_directory("/d")
    files.write_file("/d/segment", b"x")
    files.fail("write_file", OSError(errno.EIO, "broken"))
    with pytest.raises(OSError, match="broken"):
        persist_start_offsets(files, "/d", b"starts", [shortening(files)])
    assert files.exists("/d/segment")
    assert persist_start_offsets(files, "/d", b"starts", [shortening(files)]) == [(5, ["/d/segment.deleted"])]
    assert files.list("/d") == [file_names.START_OFFSETS_FILE, "segment.deleted"]


def test_an_emptied_log_gets_its_new_segment_before_the_old_ones_are_deleted() -> None:
    files = FaultyFiles(MemoryFiles())
    files.make_directory("/d")
    files.write_file("/d/segment", b"x")
    files.fail("rename", OSError(errno.EIO, "broken"))
    emptied = shortening(files, fresh="/d/fresh", snapshot=("/d/snapshot", b"producers"))
    with pytest.raises(OSError, match="broken"):
        persist_start_offsets(files, "/d", b"starts", [emptied])
    assert "segment" in files.list("/d")
    assert persist_start_offsets(files, "/d", b"starts", [emptied, shortening(files, paths=[])]) == [
        (5, ["/d/segment.deleted"])
    ]
    assert files.read_file("/d/fresh") == b""
    assert files.read_file("/d/snapshot") == b"producers"


def test_a_log_that_was_deleted_meanwhile_is_left_alone() -> None:
    """Its directory has another name by now; one with its old name belongs to a topic that was made again."""
    files = FaultyFiles(MemoryFiles())
    files.make_directory("/d")
    files.write_file("/d/segment", b"another's")
    deleted = shortening(files, fresh="/d/fresh")
    deleted.files.fence()
    assert persist_start_offsets(files, "/d", b"starts", [deleted]) == []
    assert files.list("/d") == [file_names.START_OFFSETS_FILE, "segment"]
    assert persist_start_offsets(files, "/d", b"starts", [deleted, shortening(files)]) == [(5, ["/d/segment.deleted"])]

    missing = shortening(files, fresh="/gone/fresh")
    with pytest.raises(FileNotFoundError):
        persist_start_offsets(files, "/d", b"starts", [missing])


def test_a_tree_is_removed() -> None:
    files = MemoryFiles()
    files.make_directory("/d/inner/deep")
    files.write_file("/d/a", b"")
    files.write_file("/d/inner/deep/b", b"")
    remove_tree(files, "/d")
    assert files.list("/") == []
