"""Lines of standard input: a pipe, or a file that is looked through first."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.cli.records.input_lines import line_batches, prevalidate_file
from moldau.core.base.text import TextDecodeError


@contextmanager
def opened(path: Path) -> Iterator[int]:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def all_lines(descriptor: int) -> list[bytes]:
    return [line for batch in line_batches(descriptor) for line in batch]


@given(st.lists(st.binary(max_size=20).map(lambda text: b"x" + text.replace(b"\n", b"") + b"x"), max_size=20))
def test_all_lines_of_a_pipe_are_read(lines: list[bytes]) -> None:
    reader, writer = os.pipe()
    os.write(writer, b"\n".join(lines))
    os.close(writer)
    found = all_lines(reader)
    os.close(reader)
    assert found == lines


def test_prevalidation_restores_the_file_position(tmp_path: Path) -> None:
    file = tmp_path / "lines"
    file.write_bytes(b"title\none\ntwo")
    seen: list[bytes] = []
    with opened(file) as descriptor:
        os.read(descriptor, len(b"title\n"))
        prevalidate_file(descriptor, seen.extend)
        assert seen == all_lines(descriptor) == [b"one", b"two"]


def test_a_pipe_is_not_prevalidated() -> None:
    reader, writer = os.pipe()
    os.write(writer, b"one\n")
    os.close(writer)
    prevalidate_file(reader, lambda _: pytest.fail("nothing can be read twice here"))
    assert all_lines(reader) == [b"one"]
    os.close(reader)


def test_without_a_line_check_prevalidation_checks_only_the_encoding(tmp_path: Path) -> None:
    file = tmp_path / "lines"
    file.write_bytes(b"\xe9\n")
    with opened(file) as descriptor:
        prevalidate_file(descriptor, None)
        assert all_lines(descriptor) == [b"\xe9"]
    file.write_bytes("\ufeffone\ntwo".encode("utf-16-le") + b"\0")
    with opened(file) as descriptor, pytest.raises(TextDecodeError, match="standard input, line 2"):
        prevalidate_file(descriptor, None)
