"""Files in other encodings, and gzip files that the setting `file` names."""

from __future__ import annotations

import gzip
import lzma
import os
from contextlib import closing
from pathlib import Path

import pytest

from moldau.connect.files.file_system import OsLogFiles
from moldau.connect.files.following.follow_context import FollowOptions
from moldau.connect.files.following.follower import FileFollower
from moldau.connect.files.generations import ReadHistory
from moldau.connect.files.source import FileSource
from moldau.connect.files.watching.discovery import FileSelection
from moldau.connect.testing import MemoryTopics


def read(topics: MemoryTopics, *paths: Path, **settings: str) -> list[str]:
    topics.run(FileSource("c", {"file": ",".join(map(str, paths)), "topic": "t", **settings}))
    return [record.value for record in topics.records]


def archive(path: Path, content: bytes, modified_s: int = 1_700_000_000) -> Path:
    path.write_bytes(gzip.compress(content, mtime=0))
    os.utime(path, (modified_s, modified_s))
    return path


@pytest.mark.parametrize(
    ("written", "configured", "lines"),
    [
        ("cp1252", "UTF-8", ["Z\\xfcrich"]),
        ("utf-16-le", "UTF-8", []),
        ("cp1252", "windows-1252", ["Zürich"]),
        ("utf-8-sig", "windows-1252", ["Zürich"]),
        ("utf-16", "UTF-8", ["Zürich"]),
    ],
)
def test_a_file_is_read_correctly_or_a_warning_names_the_setting(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, written: str, configured: str, lines: list[str]
) -> None:
    (tmp_path / "a").write_text("Zürich\n", written)
    assert read(MemoryTopics(), tmp_path / "a", encoding=configured) == lines
    assert ("`encoding`" in caplog.text) == (lines != ["Zürich"])


@pytest.mark.parametrize(("encoding", "message", "errors"), [("utf-8", "Zürich", 0), ("cp1252", "Z\\xfcrich", 1)])
def test_a_containers_line_is_checked_after_its_parts_are_joined(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, encoding: str, message: str, errors: int
) -> None:
    text = "Zürich".encode(encoding)
    lines = b"2026-03-14T09:00:04Z stdout P %s\n2026-03-14T09:00:04Z stdout F %s\n"
    (tmp_path / "0.log").write_bytes(lines % (text[:2], text[2:]))
    source = FileSource("c", {"file": str(tmp_path / "0.log"), "topic": "t", "container.format": "cri"})
    topics = MemoryTopics()
    topics.run(source)
    assert [record.value["message"] for record in topics.records] == [message]
    assert source.counts["encoding_errors"] == caplog.text.count("0.log is not valid UTF-8") == errors


@pytest.mark.parametrize("form", ["app.log.%d.gz", "app-2026-01-0%d.log.gz", "part%d.csv.gz"])
def test_named_gzip_files_are_imported_once(tmp_path: Path, form: str, caplog: pytest.LogCaptureFixture) -> None:
    paths = [archive(tmp_path / (form % n), b"a%d\nb%d" % (n, n), 1_700_000_000 + n) for n in range(1, 5)]
    topics = MemoryTopics()
    for _ in range(2):
        assert read(topics, paths[1]) == ["a2", "b2"]
    for _ in range(2):
        assert read(topics, paths[1], paths[2]) == ["a2", "b2", "a3", "b3"]
    assert not caplog.text


@pytest.mark.parametrize("names", [["."], ["app.log*"], ["*.gz", "app.log"], ["app.log", "app.log.1.gz"]])
def test_old_rotations_are_not_imported(tmp_path: Path, names: list[str]) -> None:
    archive(tmp_path / "app.log.1.gz", b"old\n")
    archive(tmp_path / "other.gz", b"other\n")
    (tmp_path / "app.log").write_text("new\n")
    assert read(MemoryTopics(), *(tmp_path / name for name in names)) == ["new"]


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("renames", [False, True])
def test_a_gzip_file_may_be_completed_extended_and_replaced(tmp_path: Path, restarts: bool, renames: bool) -> None:
    path = tmp_path / "export.gz"
    topics = MemoryTopics()
    first = gzip.compress(b"a" * 300 + b"\n")
    lines: list[str] = []
    follower = FileFollower(OsLogFiles(), FileSelection([str(path)]), ReadHistory({}), FollowOptions())
    with closing(follower):
        for step, content in enumerate(
            [first[:-4], first, first, first + gzip.compress(b"b\n"), gzip.compress(b"c\n")]
        ):
            written = tmp_path / "new" if renames else path
            written.write_bytes(content)
            written.rename(path)
            if restarts:
                lines = read(topics, path)
                continue
            for poll in range(3):
                now_ms = path.stat().st_mtime_ns // 10**6 + (3 * step + poll) * 1000
                lines += [line for block in follower.read(now_ms) for line in block.texts()]
    assert lines == ["a" * 300, "b", "c"]


def test_another_compression_gets_no_advice_about_gzip(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / "a.xz").write_bytes(lzma.compress(b"a\n"))
    assert read(MemoryTopics(), tmp_path / "a.xz") == []
    assert "a.xz is not read: compressed; decompress it" in caplog.text
