"""Fetched batches become the same columns with compiled code and without; broken ones are refused by both."""

from __future__ import annotations

import random
from collections.abc import Sequence

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.client.consumer.bulk_reader import FetchedPartition
from moldau.core.base.errors import CorruptData
from moldau.core.protocol.batch import Record, RecordBatch, build_batch
from moldau.streams.columnar.records import RecordColumns, columns, columns_without_kernels, merged_columns

OCTETS = st.none() | st.binary(max_size=200)
RECORDS = st.lists(
    st.builds(
        Record,
        st.integers(0, 3),  # how many offsets compaction has taken before it
        st.integers(-(1 << 40), 1 << 40),
        OCTETS,
        OCTETS | st.sampled_from([b"a\nb", b"\n"]),
        st.lists(st.tuples(st.text(max_size=3), OCTETS), max_size=2),
    ),
    min_size=1,
    max_size=9,
)


def part(batches: Sequence[Sequence[Record]], position: int = 0, codec: str = "none") -> FetchedPartition:
    offset = 5
    built = []
    for records in batches:
        placed = []
        for record in records:
            offset += record.offset
            placed.append(record._replace(offset=offset))
            offset += 1
        built.append(RecordBatch(build_batch(placed, base_offset=placed[0].offset, compression=codec)))
    return FetchedPartition(topic="t", partition=0, position=position, next_position=offset, batches=built, end=offset)


def content(records: RecordColumns) -> list[list[object]]:
    cells = [None] * len(records) if records.headers is None else records.headers.to_list()
    return [records.keys.to_list(), list(records.values), records.timestamps.tolist(), records.offsets.tolist(), cells]


@pytest.mark.slow
@settings(deadline=None)
@given(st.lists(RECORDS, min_size=1, max_size=3), st.integers(0, 20), st.sampled_from(["none", "zstd", "lz4"]))
def test_compiled_and_plain_decoding_give_the_same_records(
    batches: list[list[Record]], position: int, codec: str
) -> None:
    fetched = part(batches, position, codec)
    compiled = columns(fetched)
    assert content(compiled) == content(columns_without_kernels(fetched))
    if compiled.lines is not None:
        assert bytes(compiled.lines).split(b"\n") == [*compiled.values, b""]


def test_a_slice_keeps_its_values_as_lines() -> None:
    fetched = part([[Record(0, number, b"k", b"v" * number) for number in range(6)]])
    for start, stop in ((0, 2), (2, 5), (3, 9), (5, 5)):
        piece = columns(fetched).slice(1, 6).slice(start, stop)
        assert content(piece) == content(columns_without_kernels(fetched).slice(1, 6).slice(start, stop))
        assert bytes(piece.lines).split(b"\n") == [*piece.values, b""]


def test_values_without_line_feeds_are_lines() -> None:
    assert (
        columns(
            part(
                [
                    [
                        Record(offset=0, timestamp=0, key=None, value=b"a"),
                        Record(offset=0, timestamp=0, key=b"k", value=b""),
                    ]
                ]
            )
        ).lines
        is not None
    )
    assert columns(part([[Record(offset=0, timestamp=0, key=None, value=b"a\nb")]])).lines is None
    assert columns(part([[Record(offset=0, timestamp=0, key=None, value=None)]])).lines is None


def test_broken_records_are_refused() -> None:
    """No changed byte makes the compiled code read beyond the batch. It skips headers, and what is wrong in them."""
    rng = random.Random(7)
    whole = part([[Record(0, number, b"key", b"value" * number) for number in range(9)]])
    refused = 0
    for _ in range(500):
        data = bytearray(whole.batches[0].data())
        data[rng.randrange(61, len(data))] = rng.randrange(256)
        changed = whole._replace(batches=[RecordBatch(data)])
        try:
            expected = content(columns_without_kernels(changed))
        except CorruptData:
            try:
                assert len(columns(changed)) <= 9
            except CorruptData:
                refused += 1
        else:
            assert content(columns(changed)) == expected
    assert refused > 20


def test_lz4_batches_of_several_blocks_stay_intact_while_later_fetches_are_decoded() -> None:
    rng = random.Random(3)
    # Random bytes are stored without compression, and zeros exceed the expected ratio.
    fetches = [
        part(
            [
                [
                    Record(offset=0, timestamp=0, key=None, value=value)
                    for value in (rng.randbytes(400_000), bytes([fill]) * 3_000_000)
                ]
            ]
            * 2,
            0,
            "lz4",
        )
        for fill in range(3)
    ]
    columns(fetches[0])  # its buffer is free again
    pieces = [columns(each).slice(1, 4) for each in fetches]
    assert list(map(content, pieces)) == [content(columns_without_kernels(each).slice(1, 4)) for each in fetches]


def test_a_truncated_lz4_block_is_corrupt() -> None:
    whole = part([[Record(offset=0, timestamp=0, key=None, value=b"value" * 1000)]], 0, "lz4")
    data = bytearray(whole.batches[0].data())
    data[61 + 7] -= 1  # the size of the first block
    with pytest.raises(CorruptData):
        columns(whole._replace(batches=[RecordBatch(data)]))


def test_a_tombstone_without_a_count_of_headers_is_corrupt() -> None:
    whole = part([[Record(offset=0, timestamp=0, key=None, value=None)]])
    data = bytearray(whole.batches[0].data())[:-1]
    data[11] -= 1  # the size of the batch
    data[61] -= 2  # that of the record, as a varint
    with pytest.raises(CorruptData):
        columns(whole._replace(batches=[RecordBatch(data)]))


@pytest.mark.parametrize("uses_kernels", [False, True])
def test_merged_partitions_keep_their_records_from_their_own_positions(uses_kernels: bool) -> None:
    whole = part([[Record(at, 0, None, b"%d" % at) for at in range(3)]])
    later = whole._replace(partition=7, position=list(whole.records())[2].offset)
    records, partitions = merged_columns([later, whole._replace(partition=3)], uses_kernels=uses_kernels)
    assert (records.values, partitions.tolist()) == ([b"2", b"0", b"1", b"2"], [7, 3, 3, 3])
