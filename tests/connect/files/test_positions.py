"""Headers that say which bytes of a file a line took up."""

from __future__ import annotations

import zlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.connect.files.positions import CHECKSUM_BYTES, LineBlock, position_header, position_of


@given(st.binary(max_size=50), st.integers(0, 1 << 60), st.booleans())
def test_a_position_round_trips_through_its_header(value: bytes, start: int, newline: bool) -> None:
    end = start + len(value) + newline
    found = position_of("key", value, position_header("g-1", start, end), 5)
    assert found is not None
    generation, position = found
    assert (generation, position.start, position.end, position.seen_ms) == ("g-1", start, end, 5)


@pytest.mark.parametrize("header", [b"", b"a b c", b"g 1", b"\xff 1 x", b"g 1 2 3"])
def test_foreign_headers_are_no_positions(header: bytes) -> None:
    assert position_of("key", b"v", header, 0) is None


@given(
    st.sampled_from([0, 7]),
    st.one_of(st.binary(max_size=9), st.integers(CHECKSUM_BYTES - 5, CHECKSUM_BYTES + 1).map(lambda size: b"x" * size)),
    st.sampled_from([b"", b"\n", b"\r\n"]),
    st.booleans(),
)
def test_the_checksum_of_a_line_includes_its_byte_order_mark_and_line_end(
    start: int, value: bytes, line_end: bytes, marked: bool
) -> None:
    stored = (b"\xef\xbb\xbf" if marked and start == 0 else b"") + value + line_end
    found = position_of("key", value, position_header("g-1", start, start + len(stored)), 5)
    assert found is not None
    assert found[1].check == zlib.crc32(stored[:CHECKSUM_BYTES])


@given(
    st.lists(st.sampled_from([b"", b"a", b"\r", "\ufeffä".encode(), b"b\r"]), min_size=1, max_size=9),
    st.sampled_from([0, 7]),
    st.integers(1, 4),
    st.booleans(),
)
def test_lines_in_utf8_are_the_same_without_decoding(lines: list[bytes], start: int, most: int, ended: bool) -> None:
    data = b"\n".join(lines) + b"\n" * ended
    if not data:
        return
    block = LineBlock("a", "g", data, start)
    assert block.is_utf8
    pieces = list(block.pieces(most))
    assert [line.decode() for _, some in pieces for line in some] == block.texts()
    assert b"".join(piece.data for piece, _ in pieces) == data
    assert all(
        piece.start == start + len(b"".join(before.data for before, _ in pieces[:number]))
        for number, (piece, _) in enumerate(pieces)
    )


def test_a_block_that_is_not_utf8_is_detected() -> None:
    assert not LineBlock("a", "g", b"\xe4\n", 0).is_utf8
    assert not LineBlock("a", "g", b"a\n", 0, "iso8859-1").is_utf8
