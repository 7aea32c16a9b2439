"""The LZ4 kernel gives the library's output, and stays within its arrays whatever the input is."""

from __future__ import annotations

import random

import cramjam
import numpy as np
import pytest

from moldau.core.protocol.batch import Record, RecordBatch, build_batch
from moldau.core.protocol.compression import DecompressedSizeExceeded
from moldau.streams.columnar import lz4_kernels
from moldau.streams.columnar.decompression import decompressed
from tests.support.guarded_buffer import guarded_buffer
from tests.support.scale import amount

BLOCK_BYTES = 1 << 16
SOURCE, TARGET = guarded_buffer(2 * BLOCK_BYTES), guarded_buffer(lz4_kernels.ROOM)


def by_kernel(block: bytes, checksum: bytes = b"", end_mark: bytes = bytes(4)) -> bytes | None:
    frame = len(block).to_bytes(4, "little") + block + checksum + end_mark
    source = SOURCE[-len(frame) :]
    source[:] = np.frombuffer(frame, np.uint8)
    source.flags.writeable = False
    at, size = lz4_kernels.decompress_blocks(source, 0, len(checksum), TARGET, 0)
    assert size < 0 or at >= len(frame) - 4
    return None if size < 0 else TARGET[:size].tobytes()


def compressed(data: bytes) -> bytes:
    return bytes(cramjam.lz4.compress_block(data, store_size=False))


def random_data(rng: random.Random) -> bytes:
    """Return literals and repeated patterns of many sizes. Sometimes they end at the limit of a block."""
    patterns = [rng.randbytes(rng.randint(1, rng.choice([4, 40, 400]))) for _ in range(5)]
    data = b"".join(
        rng.choice(patterns) * rng.choice([1, 1, 2, 9]) + rng.randbytes(rng.randrange(3)) for _ in range(12)
    )
    return data.rjust(rng.choice([0, BLOCK_BYTES]))


@pytest.mark.slow
def test_a_block_gives_the_output_of_the_library_or_is_rejected_if_damaged() -> None:
    rng, output, rejected = random.Random(1), bytearray(2 * BLOCK_BYTES), 0
    cases = amount("lz4 blocks", test=1_500, prove=500_000)
    for _ in range(cases):
        block = compressed(data := random_data(rng))
        assert by_kernel(block, rng.choice([b"", b"1234"])) == data
        at = rng.randrange(len(block))
        inserted = bytes(rng.choices([0, 15, 240, 255, rng.randrange(256)], k=rng.randint(1, 2)))
        block = block[:at] + inserted + block[at + rng.choice([0, 1, 2, len(block)]) :]
        assert by_kernel(block, end_mark=b"") is None
        if (result := by_kernel(block)) is None:
            rejected += 1
        else:
            assert result == output[: cramjam.lz4.decompress_block_into(block, output, len(output))]
    assert cases // 10 < rejected < cases


@pytest.mark.parametrize(("distance", "expected"), [(0, None), (1, b"aaaaa12345"), (2, None)])
def test_a_match_must_begin_in_the_output_of_its_block(distance: int, expected: bytes | None) -> None:
    assert by_kernel(b"\x10a%c\x00\x5012345" % distance) == expected


@pytest.mark.parametrize("excess", [1, 6, 1000])
def test_a_block_that_expands_too_far_is_rejected(excess: int) -> None:
    assert by_kernel(compressed(bytes(BLOCK_BYTES + excess))) is None


@pytest.mark.slow
def test_a_batch_that_expands_too_far_is_rejected() -> None:
    batch = RecordBatch(build_batch([Record(0, 0, None, bytes(64 << 20))], compression="lz4"))
    with pytest.raises(DecompressedSizeExceeded):
        decompressed([batch], lz4_kernels)
