"""Text files in the encodings and line ends that editors, shells and spreadsheets write."""

from __future__ import annotations

import codecs

import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.core.base.text import LineSplitter, TextDecodeError, decode_text

TEXT = "first=1\nžluťoučký=kůň 🐎\n"
FORMS = [
    TEXT.encode(),
    codecs.BOM_UTF8 + TEXT.encode(),
    codecs.BOM_UTF16_LE + TEXT.encode("utf-16-le"),
    codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be"),
    codecs.BOM_UTF32_LE + TEXT.encode("utf-32-le"),
    codecs.BOM_UTF32_BE + TEXT.encode("utf-32-be"),
    TEXT.replace("\n", "\r\n").encode(),
    codecs.BOM_UTF16_LE + TEXT.replace("\n", "\r\n").encode("utf-16-le"),
]


def lines_of(*chunks: bytes, longest: int = 100) -> list[bytes]:
    reader = LineSplitter("standard input", longest)
    lines = [line for chunk in chunks for line in reader.feed(chunk)] + reader.end()
    assert reader.lines == len(lines)
    return lines


@pytest.mark.parametrize("content", [*FORMS, TEXT.encode("utf-16-le"), TEXT.encode("utf-16-be")])
def test_a_whole_file_is_the_same_text_however_it_was_saved(content: bytes) -> None:
    assert decode_text(content, "a.properties") == TEXT


def test_an_empty_file_is_an_empty_text() -> None:
    assert decode_text(b"", "empty") == decode_text(codecs.BOM_UTF8, "empty") == ""


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"a=1\nb=caf\xe9\n", r"^a.txt, line 2: byte 0xE9 is not UTF-8 text; save it as UTF-8"),
        (b"a=1\n\nb=\0\n", r"^a.txt, line 3: a NUL character"),
        (codecs.BOM_UTF16_LE + "a\nb".encode("utf-16-le") + b"c", r"^a.txt, line 2: broken UTF-16-LE"),
    ],
)
def test_undecodable_text_is_rejected_with_its_line(content: bytes, message: str) -> None:
    with pytest.raises(TextDecodeError, match=message):
        decode_text(content, "a.txt")


@pytest.mark.parametrize("content", FORMS)
def test_a_stream_is_the_same_lines_wherever_it_is_cut(content: bytes) -> None:
    expected = [line.encode() for line in TEXT.split("\n")[:-1]]
    assert lines_of(content) == expected
    assert lines_of(*(content[at : at + 1] for at in range(len(content)))) == expected


def test_a_stream_hands_on_bytes_that_are_no_text() -> None:
    assert lines_of(b"\xff\x00\xe9\n\xfe", b"\xfe") == [b"\xff\x00\xe9", b"\xfe\xfe"]


@pytest.mark.parametrize(
    ("content", "lines"),
    [
        (b"", []),
        (b"\xef\xbb", [b"\xef\xbb"]),
        (b"a", [b"a"]),
        (b"a\r", [b"a"]),
        (b"a\r\n\r\nb", [b"a", b"", b"b"]),
        (b"a\rb\r\r\n", [b"a\rb\r"]),
        (b"\n\n", [b"", b""]),
    ],
)
def test_lines_are_the_same_however_the_stream_is_cut(content: bytes, lines: list[bytes]) -> None:
    assert lines_of(content) == lines_of(*(content[at : at + 1] for at in range(len(content)))) == lines


def test_broken_utf_16_in_a_stream_is_refused_with_its_line() -> None:
    reader = LineSplitter("standard input")
    assert reader.feed(codecs.BOM_UTF16_LE + "a\nb\n".encode("utf-16-le")) == [b"a", b"b"]
    with pytest.raises(TextDecodeError, match=r"^standard input, line 4: broken UTF-16-LE"):
        reader.feed("c\n".encode("utf-16-le") + b"\x00\xdc\x00\xdc")


def test_a_line_that_never_ends_is_given_up() -> None:
    with pytest.raises(TextDecodeError, match="line 2: longer than 100 bytes"):
        lines_of(b"a\n", *([b"x" * 10] * 11))


@given(st.lists(st.binary(max_size=6), max_size=5))
def test_a_stream_without_a_mark_keeps_every_byte_but_line_ends(chunks: list[bytes]) -> None:
    content = b"a" + b"".join(chunks)
    lines = [line.removesuffix(b"\r") for line in content.split(b"\n")]
    assert lines_of(b"a", *chunks) == (lines if content[-1:] != b"\n" else lines[:-1])
