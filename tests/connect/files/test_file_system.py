"""The operating system's files as a follower sees them."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.connect.files.file_system import OsLogFiles, why_not_text


def test_stat_follows_links_to_files_but_not_to_directories(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"text")
    (tmp_path / "folder").mkdir()
    (tmp_path / "link").symlink_to("file")
    (tmp_path / "round").symlink_to(tmp_path)
    files = OsLogFiles()
    assert files.list(str(tmp_path)) == ["file", "folder", "link", "round"]
    kinds = {name: files.stat(str(tmp_path / name)).kind for name in files.list(str(tmp_path))}
    assert kinds == {"file": "file", "folder": "directory", "link": "file", "round": "other"}


def test_an_open_file_reports_its_size_and_reads_at_an_offset(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"some text")
    files = OsLogFiles()
    handle = files.open(str(tmp_path / "file"))
    assert (files.fstat(handle).size, files.pread(handle, 4, 5)) == (9, b"text")
    files.close(handle)


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"text\n", None),
        (b"\xef\xbb\xbftext\n", None),
        (b"caf\xe9\n", None),
        (b"\x1f\x8b\x08", "compressed"),
        (b"a\0b\n", None),
        (b"\0" * 5000 + b"text\n", None),
        (b"\7\0\0\0pts/0\0\0\1\2", "binary"),
    ],
)
def test_files_that_are_not_text_are_detected_with_a_reason(data: bytes, reason: str | None) -> None:
    assert why_not_text(data) == reason
