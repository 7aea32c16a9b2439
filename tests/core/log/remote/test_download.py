"""Downloads are checked and stored in pieces, with the same result as in one step."""

import random

import pytest
from google_crc32c import value as crc32c

from moldau.core.base.files import OsFiles
from moldau.core.log.remote.download import PIECE_BYTES, checksum_of, store_chunk
from tests.support.wire import batches


@pytest.mark.parametrize("size", [0, 1, PIECE_BYTES, PIECE_BYTES + 1, 3 * PIECE_BYTES - 1])
def test_the_checksum_of_a_buffer_is_that_of_its_bytes(size):
    content = random.Random(size).randbytes(size)
    assert checksum_of(memoryview(content)) == crc32c(content)


def test_a_chunk_of_several_pieces_is_stored_unchanged(tmp_path):
    content = batches.build([random.Random(0).randbytes(2 * PIECE_BYTES)])
    store_chunk(OsFiles(), memoryview(content), str(tmp_path / "chunk"))
    assert (tmp_path / "chunk").read_bytes() == content
