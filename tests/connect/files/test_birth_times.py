"""A file that is given the inode of a deleted one is a new file, even if it begins with the same lines."""

from __future__ import annotations

import gzip
import os
from pathlib import Path

import pytest

from moldau.connect.files import generations
from moldau.connect.files.birth_times import birth_time_us
from moldau.connect.files.source import FileSource
from moldau.connect.testing import MemoryTopics
from tests.support.requirements import unavailable

LINES = ["backup started", "backup ok"]
TEXT = "backup started\nbackup ok\n"


def run(topics: MemoryTopics, folder: Path) -> list[str]:
    before = len(topics.records)
    topics.run(FileSource("c", {"file": f"{folder}/*.log", "topic": "t"}))
    return [record.value for record in topics.records[before:]]


@pytest.mark.external
def test_the_birth_time_outlasts_changes_to_a_file(tmp_path: Path) -> None:
    path = tmp_path / "a"
    path.touch()
    if (birth_us := birth_time_us(str(path))) is None:
        unavailable("a file system with birth times")
    assert abs(birth_us - path.stat().st_mtime_ns // 1000) < 60_000_000
    os.utime(path, (1, 1))
    with path.rename(tmp_path / "b").open() as file:
        assert (birth_time_us(file.fileno()), birth_time_us(str(path))) == (birth_us, None)


@pytest.mark.parametrize(
    ("name", "has_archive", "birth_us", "expected"),
    [
        ("tuesday.log", False, 2, [*LINES, "more"]),
        ("monday.log", True, 2, [*LINES, "more"]),
        ("monday.log", False, 2, ["more"]),  # replaced by its copy
        ("tuesday.log", False, 1, ["more"]),  # renamed
        ("tuesday.log", False, None, ["more"]),
    ],
)
def test_a_later_file_in_the_same_inode_is_read_from_its_start(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    name: str,
    has_archive: bool,
    birth_us: int | None,
    expected: list[str],
) -> None:
    topics = MemoryTopics()
    folder = tmp_path / "logs"
    folder.mkdir()
    (folder / "monday.log").write_text(TEXT)
    monkeypatch.setattr(generations, "birth_time_us", lambda _file: 1)
    assert run(topics, folder) == LINES
    if has_archive:
        (folder / "monday.log.1.gz").write_bytes(gzip.compress(TEXT.encode()))
    (folder / "monday.log").rename(folder / name).write_text(f"{TEXT}more\n")
    monkeypatch.setattr(generations, "birth_time_us", lambda _file: birth_us)
    assert [run(topics, folder), run(topics, folder)] == [expected, []]
