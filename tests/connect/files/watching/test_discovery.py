"""Which files there are to follow, and why others are not among them."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.connect.files.file_system import OsLogFiles
from moldau.connect.files.watching.discovery import FileFinder, FileSelection


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    for name in ("a.log", "a.log.1", "b.log", "c.log.xz", "web/d.log", "own/e.log"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    return tmp_path


def found(folder: Path, named: list[str], **where: list[str]) -> tuple[list[str], dict[str, str]]:
    left_out: dict[str, str] = {}
    full = {kind: [f"{folder}/{path}" for path in paths] for kind, paths in {"named": named, **where}.items()}
    without = tuple(full.pop("without", []))
    finder = FileFinder(OsLogFiles(), FileSelection(**full, excluded_folders=without), left_out)
    paths = [path.removeprefix(f"{folder}/") for path, _ in finder.find()]
    return paths, {path.removeprefix(f"{folder}/"): why for path, why in left_out.items()}


def test_a_folder_gives_all_below_it(folder: Path) -> None:
    paths, left_out = found(folder, [], folders=[""], without=["own"])
    assert paths == ["a.log", "a.log.1", "b.log", "web/d.log"]
    assert left_out == {"c.log.xz": "compressed"}


def test_named_files_come_first(folder: Path) -> None:
    assert found(folder, ["b.log"], patterns=["*.log"])[0] == ["b.log", "a.log", "b.log"]


def test_skipped_paths_are_reported_with_a_reason(folder: Path) -> None:
    paths, left_out = found(folder, ["none", "web"], patterns=["*.log"])
    assert paths == ["a.log", "b.log"]
    assert left_out == {
        "none": "No such file or directory",
        "web": "not a regular file",
    }


def test_a_pattern_without_matches_is_reported(folder: Path) -> None:
    assert found(folder, [], patterns=["*.log", "*.txt"])[1]["*.txt"] == "no file matches it"
