"""Keys and values out of batches: the same as the batch's own reader says, whatever is in it."""

from __future__ import annotations

import random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.core.base.errors import CorruptData
from moldau.core.coordinators import batches
from moldau.core.coordinators.batches import ControlRecordType
from moldau.core.coordinators.shard import CoordinatorRecord
from moldau.core.protocol.batch import ProducerSequence, Record, RecordBatch, build_batch
from tests.support.scale import examples

OCTETS = st.one_of(st.binary(max_size=5), st.binary(min_size=60, max_size=70), st.just(bytes(20_000)))
RECORDS = st.lists(st.tuples(OCTETS, st.one_of(st.none(), OCTETS)), min_size=1, max_size=80)


@given(RECORDS, st.sampled_from(["none", "lz4"]))
def test_the_quick_reader_equals_the_full_reader(contents: list[batches.RecordKeyValue], compression: str) -> None:
    records = [Record(10 + at, 1000 * at, key, value, [("h", b"v")]) for at, (key, value) in enumerate(contents)]
    data = build_batch(records, base_offset=10, compression=compression)
    pairs = [(record.key, record.value) for record in RecordBatch(data).records()]
    assert batches.read(data).pairs == pairs == contents
    assert batches.read_plain(data) == (pairs if compression == "none" else None)


def test_a_built_batch_is_intact_and_has_its_records() -> None:
    data = batches.build([CoordinatorRecord(b"k", b"v"), CoordinatorRecord(b"gone", None)], 123)
    batch = RecordBatch(data)
    assert batch.is_intact()
    assert list(batch.records()) == [
        Record(0, 123, b"k", b"v"),
        Record(offset=1, timestamp=123, key=b"gone", value=None),
    ]
    assert (batch.producer_id, batch.attributes, batch.size) == (-1, 0, len(data))


def test_a_record_without_a_key_has_an_empty_one() -> None:
    assert batches.read_plain(build_batch([Record(offset=0, timestamp=1, key=None, value=b"v")])) == [(b"", b"v")]


def special(**how: Any) -> bytes:
    return build_batch([Record(0, 1, b"\0\0\0\1", b"v")], producer=ProducerSequence(7, 0, 0), **how)


def test_only_plain_batches_are_read_the_quick_way() -> None:
    assert batches.read_plain(special(transactional=True)) is None
    assert batches.read_plain(special(control=True)) is None
    contents = batches.read(special(transactional=True))
    assert (contents.producer_id, contents.is_transactional, contents.is_control) == (7, True, False)
    assert batches.read(special(control=True)).is_control


@pytest.mark.parametrize(
    ("key", "end"),
    [(b"\0\0\0\1", ControlRecordType.COMMIT), (b"\0\0\0\0", ControlRecordType.ABORT), (b"\0\0\0\2", None), (b"", None)],
)
def test_a_control_batch_tells_commit_from_abort(key: bytes, end: ControlRecordType | None) -> None:
    data = build_batch([Record(offset=0, timestamp=1, key=key, value=b"")], control=True)
    assert batches.transaction_end(batches.read(data)) is end


@settings(max_examples=examples(100))
@given(st.integers(0, 200), st.integers(0, 255))
def test_broken_bytes_raise_or_read_but_never_more(at: int, byte: int) -> None:
    data = bytearray(batches.build([CoordinatorRecord(b"key", b"value" * 20), CoordinatorRecord(b"k", None)], 1))
    data[at % len(data)] = byte
    broken = bytes(data)
    pairs = batches.read_plain(broken)
    try:
        assert pairs is None or batches.read(broken).pairs == pairs
    except CorruptData:
        assert pairs is None


@pytest.mark.parametrize("cut", [0, 10, 60, 70, -1])
def test_a_batch_that_was_cut_is_corrupt(cut: int) -> None:
    data = batches.build([CoordinatorRecord(b"key", b"value")], 1)[:cut]
    assert batches.read_plain(data) is None
    with pytest.raises(CorruptData):
        batches.read(data)


def test_a_length_without_an_end_is_corrupt() -> None:
    data = bytearray(batches.build([CoordinatorRecord(b"key", b"value")], 1))
    data[61:67] = b"\xff" * 6
    with pytest.raises(CorruptData):
        batches.read(bytes(data))


@given(RECORDS)
def test_pieces_hold_what_the_whole_holds(contents: list[batches.RecordKeyValue]) -> None:
    records = [Record(at, 1000 * at, key, value, [("h", b"v")]) for at, (key, value) in enumerate(contents)]
    data = build_batch(records, base_offset=10)
    pieces = list(batches.split_batches([data, data]))
    assert [pair for piece in pieces for pair in batches.read_plain(piece) or ()] == [*contents, *contents]
    largest = max(len(key) + len(value or b"") for key, value in contents)
    assert max(len(piece) for piece in pieces) < batches.PIECE_BYTES + largest + 200


def test_some_batches_are_replayed_as_a_whole() -> None:
    large = [Record(0, 1, b"k", bytes(20_000)), Record(1, 1, b"k", bytes(20_000))]
    compressed = build_batch([*large, Record(2, 1, b"k", random.Random(1).randbytes(20_000))], compression="lz4")
    transactional = build_batch(large, producer=ProducerSequence(7, 0, 0), transactional=True)
    broken = build_batch(large)[:25_000]
    for data in (compressed, transactional):
        assert list(batches.split_batches([data])) == [data]
    first, rest = batches.split_batches([broken])
    assert (batches.read_plain(first), batches.read_plain(rest)) == ([(b"k", bytes(20_000))], None)


@given(RECORDS)
def test_the_quick_builder_equals_the_full_builder(contents: list[batches.RecordKeyValue]) -> None:
    pairs = [CoordinatorRecord(*pair) for pair in contents]
    records = [Record(offset, 123, key, value) for offset, (key, value) in enumerate(contents)]
    producer = ProducerSequence(7, 1, -1)
    assert batches.build(pairs, 123) == build_batch(records)
    assert batches.build(pairs, 123, producer) == build_batch(records, producer=producer, transactional=True)
