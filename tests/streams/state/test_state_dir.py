"""Only snapshots are removed, and only those that nobody uses."""

from __future__ import annotations

from pathlib import Path

from moldau.streams.state.state_dir import MAX_SNAPSHOT_AGE_MS, clean, make, path_of, remove
from tests.support.faults.memory_files import MemoryFiles

DIRECTORY = "/state/app"


def files_with(*names: str) -> MemoryFiles:
    files = MemoryFiles()
    files.make_directory(DIRECTORY)
    for name in names:
        files.write_file(f"{DIRECTORY}/{name}", b"x")
    return files


def test_the_state_directory_is_private(tmp_path: Path) -> None:
    for _ in range(2):
        make(str(tmp_path / "state" / "app"))
    assert (tmp_path / "state" / "app").stat().st_mode & 0o777 == 0o700


def test_old_snapshots_and_what_killed_processes_left_are_removed() -> None:
    files = files_with("t-0.snapshot", "t-1.snapshot.7-8.tmp", "notes.txt", "notes.tmp")
    files.now_ms = MAX_SNAPSHOT_AGE_MS // 2
    files.write_file(path_of(DIRECTORY, "t", 2), b"x")
    clean(DIRECTORY, files, MAX_SNAPSHOT_AGE_MS // 2)
    assert files.list(DIRECTORY) == ["notes.tmp", "notes.txt", "t-0.snapshot", "t-2.snapshot"]
    clean(DIRECTORY, files, MAX_SNAPSHOT_AGE_MS + 1)
    assert files.list(DIRECTORY) == ["notes.tmp", "notes.txt", "t-2.snapshot"]


def test_a_reset_removes_all_snapshots_and_nothing_else() -> None:
    files = files_with("t-0.snapshot", "notes.txt")
    assert remove(DIRECTORY, files)
    assert files.list(DIRECTORY) == ["notes.txt"]
    assert not remove(DIRECTORY, files)
    assert not remove("/state/other", files)
    files = files_with("t-0.snapshot")
    assert remove(DIRECTORY, files)
    assert not files.exists(DIRECTORY)
