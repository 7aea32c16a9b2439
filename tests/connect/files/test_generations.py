"""Offsets that release 0.2 stored still identify their files."""

from __future__ import annotations

from pathlib import Path

from moldau.connect.files.source import FileSource
from moldau.connect.testing import MemoryTopics

# For a file with "one\ntwo\n", on another device and inode.
GENERATION = "fe00-984023-8-12ba0be6"
OFFSET = {"position": 8, "line": 4, "check": 2518091892, "seen": 1798246533757}


def test_a_stored_offset_continues_in_the_rotated_file(tmp_path: Path) -> None:
    log = tmp_path / "a.log"
    topics = MemoryTopics()
    topics.positions.set({"filename": str(log), "generation": GENERATION}, OFFSET)
    (tmp_path / "a.log.1").write_text("one\ntwo\nthree\n")
    log.write_text("four\n")
    for _ in range(2):
        topics.run(FileSource("c", {"file": str(log), "topic": "t"}))
    assert [each.value for each in topics.records] == ["three", "four"]
