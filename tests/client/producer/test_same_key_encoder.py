"""Records with one key read as the codec has them, wherever in the batch they stand."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.client.producer.open_batch import encode_headers
from moldau.client.producer.same_key_encoder import RECORDS_MAX, SameKeyEncoder
from moldau.core.protocol.batch import Record, RecordBatch, build_batch, pack_batch
from tests.support.scale import examples


def read(written: bytes, count: int) -> list[tuple[int, int, bytes | None, bytes | None, int]]:
    batch = RecordBatch(pack_batch(written, count=count, timestamp=77))
    assert batch.is_intact()
    return [(each.offset, each.timestamp, each.key, each.value, len(each.headers)) for each in batch.records()]


@given(
    key=st.binary(max_size=200),
    runs=st.lists(st.lists(st.binary(max_size=300), max_size=70), min_size=1, max_size=4),
)
@settings(max_examples=examples(50), deadline=None)
def test_the_bytes_equal_those_of_the_general_codec(key: bytes, runs: list[list[bytes]]) -> None:
    writer = SameKeyEncoder(key)
    written = b""
    values = list[bytes]()
    for run in runs:
        written += writer.write(len(values), run)
        values += run
    written += writer.write_tombstone(len(values))
    records = [Record(place, 77, key, value) for place, value in enumerate([*values, None])]
    assert pack_batch(written, count=len(records), timestamp=77) == build_batch(records)


@pytest.mark.slow
@pytest.mark.parametrize("size", [0, 1, 20_000])
def test_a_batch_with_the_maximum_record_count_reads_back(size: int) -> None:
    values = [bytes([number % 256]) * (size if number % 5000 == 0 else number % 3) for number in range(RECORDS_MAX)]
    found = read(SameKeyEncoder(b"k").write(0, values), RECORDS_MAX)
    assert found == [(place, 77, b"k", value, 0) for place, value in enumerate(values)]


def test_each_record_has_the_shared_headers() -> None:
    values = [b"x" * number for number in range(200)]
    headers = (("name", b"value"),)
    writer = SameKeyEncoder(b"k", encode_headers(headers))
    batch = RecordBatch(pack_batch(writer.write(0, values[:3]) + writer.write(3, values[3:]), count=200, timestamp=77))
    assert [(each.value, tuple(each.headers)) for each in batch.records()] == [(value, headers) for value in values]


@pytest.mark.slow
def test_values_of_any_length_read_back() -> None:
    values = [b"x" * number for number in range(6000)]
    assert [each[3] for each in read(SameKeyEncoder(b"").write(0, values), len(values))] == values
