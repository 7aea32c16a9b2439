"""What a worker does when a partition moves: bytes and names."""

from __future__ import annotations

import pytest

from moldau.core.base.files import OpenFile
from moldau.core.log.log_dirs.replica_copy import (
    CopyRound,
    FileRange,
    FinalCopy,
    MoveRollbackFailed,
    SmallFile,
    complete_move,
    copy_round,
)
from tests.support.faults.memory_files import FaultyFiles, MemoryFiles


def disk() -> FaultyFiles:
    files = FaultyFiles(MemoryFiles())
    for path in ("/a/t-0", "/b/t-0.x-future"):
        files.make_directory(path)
    files.write_file("/a/t-0/0.log", b"0123456789")
    files.write_file("/a/t-0/0.index", b"abcd")
    return files


def arrival(files: FaultyFiles) -> FinalCopy:
    file = OpenFile(files, files.open_read("/a/t-0/0.log"))
    rest = CopyRound(
        [FileRange(file, "/b/t-0.x-future/0.log", 0, 10)], [SmallFile("/a/t-0/0.index", "/b/t-0.x-future/0.index", 2)]
    )
    return FinalCopy(
        rest,
        contents=[("/b/t-0.x-future/epochs", b"e")],
        future="/b/t-0.x-future",
        old="/a/t-0",
        moved="/a/t-0.x-moved",
        new="/b/t-0",
    )


def test_copy_rounds_append_replace_and_delete_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("moldau.core.log.log_dirs.replica_copy.BLOCK", 3)
    files = disk()
    file = OpenFile(files, files.open_read("/a/t-0/0.log"))
    copy_round(files, CopyRound([FileRange(file, "/b/0.log", 0, 4)], []))
    copy_round(files, CopyRound([FileRange(file, "/b/0.log", 4, 10)], []))
    assert files.read_file("/b/0.log") == b"0123456789"
    copy_round(files, CopyRound([FileRange(file, "/b/0.log", 0, 2)], [SmallFile("/a/t-0/0.index", "/b/0.index", -1)]))
    assert (files.read_file("/b/0.log"), files.read_file("/b/0.index")) == (b"01", b"abcd")
    copy_round(files, CopyRound([], [], ["/b/0.log", "/b/none.log"]))
    assert not files.exists("/b/0.log")
    with pytest.raises(OSError, match=r"0\.log"):
        copy_round(files, CopyRound([FileRange(file, "/b/0.log", 0, 11)], []))


def test_a_completed_move_survives_a_crash_under_its_final_names() -> None:
    files = disk()
    complete_move(files, arrival(files))
    files.inner.crash()
    assert (files.list("/a"), files.list("/b")) == (["t-0.x-moved"], ["t-0"])
    assert {name: files.read_file(f"/b/t-0/{name}") for name in files.list("/b/t-0")} == {
        "0.index": b"ab",
        "0.log": b"0123456789",
        "epochs": b"e",
    }


@pytest.mark.parametrize("call", [2, 3])
def test_a_step_that_fails_is_taken_back(call: int) -> None:
    files = disk()
    calls = 0

    def fails(_path: str) -> None:
        nonlocal calls
        calls += 1
        if calls == call:
            raise OSError(5, "no")

    files.before("sync_directory", fails)
    with pytest.raises(OSError, match="no"):
        complete_move(files, arrival(files))
    assert (files.list("/a"), files.list("/b")) == (["t-0"], ["t-0.x-future"])


def test_a_move_that_cannot_be_rolled_back_raises_rollback_failed() -> None:
    files = disk()
    names = iter(["moved", "future"])

    def fails(_source: str, _target: str) -> None:
        if next(names, None) != "moved":
            raise OSError(5, "no")

    files.before("rename", fails)
    with pytest.raises(MoveRollbackFailed):
        complete_move(files, arrival(files))
