"""Which files of a folder are named after another."""

from __future__ import annotations

from pathlib import Path

from moldau.connect.files.file_system import OsLogFiles
from moldau.connect.files.rotations.listings import DirectoryListings


def test_a_name_counts_only_as_a_whole(tmp_path: Path) -> None:
    for name in ("web1.log.1", "web1-2026.log", "web10.log", "cobweb1.log"):
        (tmp_path / name).touch()
    found = DirectoryListings(OsLogFiles(), ()).of(str(tmp_path)).named_after("web1.log")
    assert sorted(Path(path).name for path in found) == ["web1-2026.log", "web1.log.1"]
