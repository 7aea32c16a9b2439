"""Patterns of paths mean what they mean in a shell."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.connect.files.file_system import OsLogFiles
from moldau.connect.files.watching.globs import is_pattern, matches


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    for name in ("a.log", "b.log", "c.txt", ".hidden.log", "web/a.log", "web/old/a.log", "db/b.log"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    return tmp_path


@pytest.mark.parametrize(
    ("pattern", "found"),
    [
        ("*.log", ["a.log", "b.log"]),
        ("[ac].*", ["a.log", "c.txt"]),
        ("?.txt", ["c.txt"]),
        ("*/a.log", ["web/a.log"]),
        ("*/b.log", ["db/b.log"]),
        ("**/a.log", ["a.log", "web/a.log", "web/old/a.log"]),
        (".*.log", [".hidden.log"]),
        ("none/*", []),
        ("[^a].log", ["b.log"]),
        ("[[:lower:]].txt", ["c.txt"]),
        ("{db,web}/?.log", ["db/b.log", "web/a.log"]),
    ],
)
def test_a_pattern_finds_the_matching_files(folder: Path, pattern: str, found: list[str]) -> None:
    assert sorted(matches(OsLogFiles(), f"{folder}/{pattern}")) == [f"{folder}/{name}" for name in found]


def test_a_link_to_a_folder_is_followed(folder: Path) -> None:
    (folder / "link").symlink_to("db")
    assert sorted(matches(OsLogFiles(), f"{folder}/*/b.log")) == [f"{folder}/db/b.log", f"{folder}/link/b.log"]


def test_a_folder_that_cannot_be_listed_is_named(folder: Path) -> None:
    class Closed(OsLogFiles):
        def list(self, path: str) -> list[str]:
            if path.endswith("/db"):
                raise PermissionError(13, "Permission denied")
            return super().list(path)

    left_out: dict[str, str] = {}
    assert list(matches(Closed(), f"{folder}/*/*.log", left_out)) == [f"{folder}/web/a.log"]
    assert left_out == {f"{folder}/db": "Permission denied"}


def test_only_paths_with_wildcards_are_patterns() -> None:
    assert [path for path in ("/a/b.log", "/a/*.log", "/a/?", "/a/[b]") if not is_pattern(path)] == ["/a/b.log"]
