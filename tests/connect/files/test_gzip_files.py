"""Compressed files read as if they were not."""

from __future__ import annotations

import gzip
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.connect.files.file_system import OsLogFiles
from moldau.connect.files.gzip_files import GzipFiles, peek_gzip
from tests.support.scale import examples

CONTENT = b"".join(b"line %d of a log\n" % number for number in range(200_000))


@pytest.fixture(scope="module")
def path(tmp_path_factory: pytest.TempPathFactory) -> str:
    """Two files, one behind the other, as `cat a.gz b.gz` makes them."""
    path = tmp_path_factory.mktemp("gz") / "app.log.1.gz"
    path.write_bytes(gzip.compress(CONTENT[:1_000_000]) + gzip.compress(CONTENT[1_000_000:]))
    return str(path)


@pytest.mark.slow
@given(reads=st.lists(st.tuples(st.integers(0, len(CONTENT) + 9), st.integers(1, 1 << 19)), max_size=5))
@settings(max_examples=examples(10), deadline=None)
def test_any_piece_can_be_read(path: str, reads: list[tuple[int, int]]) -> None:
    files = GzipFiles(OsLogFiles())
    handle = files.open(path)
    assert files.fstat(handle).size == len(CONTENT)
    for position, size in reads:
        assert files.pread(handle, size, position) == CONTENT[position : position + size]
    files.close(handle)


def test_long_repetitions_come_out_whole(tmp_path: Path) -> None:
    (tmp_path / "a.gz").write_bytes(gzip.compress(b"\n" * 5_000_000))
    files = GzipFiles(OsLogFiles())
    handle = files.open(str(tmp_path / "a.gz"))
    assert files.pread(handle, 10, 4_999_995) == b"\n" * 5
    assert files.fstat(handle).size == 5_000_000
    files.close(handle)


def test_peek_returns_the_head_and_the_uncompressed_length(tmp_path: Path) -> None:
    (tmp_path / "a.gz").write_bytes(gzip.compress(CONTENT))
    found = peek_gzip(OsLogFiles(), str(tmp_path / "a.gz"))
    assert (found.head, found.length) == (CONTENT[:4096], len(CONTENT))


def test_an_incomplete_gzip_file_is_an_error(tmp_path: Path) -> None:
    half = tmp_path / "half.gz"
    files = GzipFiles(OsLogFiles())
    for content in (b"", gzip.compress(CONTENT)[:-9], b"no gzip at all, but long enough\n"):
        half.write_bytes(content)
        handle = files.open(str(half))
        with pytest.raises(OSError, match="not a complete gzip file"):
            files.fstat(handle)
        files.close(handle)
    with pytest.raises(OSError, match="not a complete gzip file"):
        peek_gzip(OsLogFiles(), str(half))


def test_uncompressed_files_are_read_unchanged(tmp_path: Path) -> None:
    (tmp_path / "a.log").write_bytes(b"text")
    files = GzipFiles(OsLogFiles())
    assert files.list(str(tmp_path)) == ["a.log"]
    handle = files.open(str(tmp_path / "a.log"))
    assert (files.fstat(handle).size, files.pread(handle, 2, 1)) == (4, b"ex")
    files.close(handle)
