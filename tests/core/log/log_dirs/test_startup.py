"""What a log directory says of itself."""

from __future__ import annotations

import errno

import pytest

from moldau.core.base.errors import StorageError
from moldau.core.log.log_dirs.startup import (
    DirectoryInUse,
    lock_directory,
    partition_directories,
    prune_checkpoint,
    read_meta,
    read_offsets,
)
from moldau.core.log.recovery.checkpoint_files import (
    MetaProperties,
    decode_offsets,
    encode_meta_properties,
    encode_offsets,
)
from tests.support.faults.memory_files import FaultyFiles, MemoryFiles

UNIQUE = "0" * 32


def test_meta_properties_are_read_and_an_unknown_version_rejected() -> None:
    files = MemoryFiles()
    files.make_directory("/d")
    assert read_meta(files, "/d") is None
    meta = MetaProperties("cluster", 1, bytes(range(16)))
    files.write_file("/d/meta.properties", encode_meta_properties(meta))
    assert read_meta(files, "/d") == meta
    files.write_file("/d/meta.properties", b"version=7\n")
    with pytest.raises(StorageError, match="not usable"):
        read_meta(files, "/d")


def test_a_missing_or_damaged_checkpoint_reads_as_empty(caplog: pytest.LogCaptureFixture) -> None:
    files = MemoryFiles()
    files.make_directory("/d")
    assert read_offsets(files, "/d", "points") == {}
    files.write_file("/d/points", b"")
    assert read_offsets(files, "/d", "points") == {}
    assert caplog.text == ""
    files.write_file("/d/points", encode_offsets({("orders", 0): 7}))
    assert read_offsets(files, "/d", "points") == {("orders", 0): 7}
    files.write_file("/d/points", b"7")
    assert read_offsets(files, "/d", "points") == {}
    assert "ignoring /d/points: " in caplog.text


def test_partition_directories_are_listed_and_other_names_ignored(caplog: pytest.LogCaptureFixture) -> None:
    files = MemoryFiles()
    names = ("orders-0", f"orders-1.{UNIQUE}-delete", f"orders-2.{UNIQUE}-stray", "lost+found", "else")
    for name in names:
        files.make_directory(f"/d/{name}")
    files.write_file("/d/orders-3", b"a file")
    assert partition_directories(files, "/d") == ([("orders", 0)], [f"/d/{names[1]}"], [], [], {})
    assert "ignoring /d/else: " in caplog.text
    assert f"ignoring /d/{names[2]}: no topic has this partition" in caplog.text


def test_a_directory_can_be_locked_by_one_process_at_a_time() -> None:
    files = MemoryFiles()
    files.make_directory("/d")
    handle = lock_directory(files, "/d")
    with pytest.raises(DirectoryInUse, match="/d is in use by another process"):
        lock_directory(files, "/d")
    files.close(handle)
    files.close(lock_directory(files, "/d"))


def test_checkpoint_entries_of_missing_partitions_are_pruned() -> None:
    files = FaultyFiles(MemoryFiles())
    here = ("orders", 0)
    gone = ("orders", 1)
    empty = ("orders", 2)
    files.write_file("/points", encode_offsets({here: 7, empty: 0}))
    files.fail("write_file", OSError(errno.EIO, "nothing has to be written"))
    assert prune_checkpoint(files, "", "points", {here}) == {here: 7}
    files.heal()
    files.write_file("/points", encode_offsets({here: 7, gone: 9}))
    files.fail("write_file", OSError(errno.ENOSPC, "full"))
    assert prune_checkpoint(files, "", "points", {here}) == {here: 7}
    assert decode_offsets(files.read_file("/points")) == {here: 7, gone: 9}
    assert prune_checkpoint(files, "", "points", {here}) == {here: 7}
    assert decode_offsets(files.read_file("/points")) == {here: 7}


def test_a_start_resolves_moves_that_were_interrupted_between_directories() -> None:
    """A start finds what was on its way here, and what lives elsewhere by now or does not."""
    files = MemoryFiles()
    here = {number: f"/a/orders-{number}.{UNIQUE}" for number in range(3)}
    for path in (f"{here[0]}-future", f"{here[1]}-moved", f"{here[2]}-moved", "/b/orders-1"):
        files.make_directory(path)
    files.write_file("/a/meta.properties", b"")
    left = [f"{here[0]}-future", f"{here[1]}-moved"]
    assert partition_directories(files, "/a", ["/b"]) == ([], left, [("orders", 0)], [("orders", 2)], {}), (
        "/b may be another disk"
    )
    files.write_file("/b/meta.properties", b"")
    assert partition_directories(files, "/a", ["/b"]) == ([("orders", 2)], left, [("orders", 0)], [], {})
    assert files.is_directory("/a/orders-2")
