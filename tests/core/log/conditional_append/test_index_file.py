"""Chunks are read as they were written, up to the first that is not whole or knows too much."""

from __future__ import annotations

from moldau.core.log.conditional_append.index_file import IndexChunk, encode_chunk, read_chunks
from moldau.core.log.conditional_append.version_index import ENTRY

ONE = IndexChunk(10, 5, [(b"key", ENTRY.pack(1, 2, 3)), (b"", ENTRY.pack(4, 5, 6))])
TWO = IndexChunk(20, 15, [])
CONTENT = encode_chunk(ONE) + encode_chunk(TWO)


def test_as_they_were_written() -> None:
    one, two = read_chunks(CONTENT, 20)
    assert (one._replace(end=0), two._replace(end=0)) == (ONE, TWO)
    assert (one.end, two.end) == (len(encode_chunk(ONE)), len(CONTENT))


def test_a_chunk_that_knows_more_than_the_log_has_does_not_count() -> None:
    assert len(list(read_chunks(CONTENT, 19))) == 1
    assert list(read_chunks(CONTENT, 9)) == []


def test_what_is_torn_does_not_count() -> None:
    first = len(encode_chunk(ONE))
    for size in range(len(CONTENT)):
        assert len(list(read_chunks(CONTENT[:size], 20))) == (size >= first)
    for position in range(first, len(CONTENT)):
        broken = bytearray(CONTENT)
        broken[position] ^= 1
        assert len(list(read_chunks(bytes(broken), 20))) == 1
