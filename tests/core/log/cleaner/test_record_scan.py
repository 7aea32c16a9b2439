"""Finding records in a batch: against the builder's records, and against broken bytes."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.core.base.errors import CorruptData
from moldau.core.log.cleaner.record_scan import scan_records, timestamp_delta
from moldau.core.protocol.batch import HEADER_SIZE, Record, build_batch
from tests.support.scale import examples

OCTETS = st.one_of(st.none(), st.binary(max_size=5), st.sampled_from([b"x" * 63, b"y" * 64, b"z" * 9000]))
RECORDS = st.lists(
    st.tuples(
        st.sampled_from([1, 2, 63, 64, 8191, 8192, 1 << 21]),
        st.integers(0, 1 << 45),
        OCTETS,
        OCTETS,
        st.lists(st.tuples(st.text(max_size=3), OCTETS), max_size=2),
    ),
    min_size=1,
    max_size=8,
)


def built(rows: list[tuple[int, int, bytes | None, bytes | None, list[tuple[str, bytes | None]]]]) -> list[Record]:
    records: list[Record] = []
    offset = 0
    for step, timestamp, key, value, headers in rows:
        records.append(Record(offset, timestamp, key, value, headers))
        offset += step
    return records


@given(RECORDS, st.integers(1, 9))
def test_every_record_is_found(
    rows: list[tuple[int, int, bytes | None, bytes | None, list[tuple[str, bytes | None]]]], most: int
) -> None:
    records = built(rows)
    data = build_batch(records)[HEADER_SIZE:]
    found = list(scan_records(data, len(records), most))
    assert [key for each in found for key in each.keys] == [record.key for record in records]
    assert [delta for each in found for delta in each.deltas] == [record.offset for record in records]
    assert [n * most + tombstone for n, each in enumerate(found) for tombstone in each.tombstones] == [
        n for n, record in enumerate(records) if record.value is None
    ]
    ends = [end for each in found for end in each.ends]
    assert ends[-1] == len(data)
    starts = [0, *ends[:-1]]
    assert [each.begin for each in found] == starts[::most]
    assert [timestamp_delta(data, start)[0] for start in starts] == [
        record.timestamp - records[0].timestamp for record in records
    ]


def test_empty_data_has_no_records() -> None:
    assert list(scan_records(b"", 0)) == []


@pytest.mark.slow
@settings(max_examples=examples(50))
@given(RECORDS, st.data())
def test_damaged_records_raise_only_corrupt_data(
    rows: list[tuple[int, int, bytes | None, bytes | None, list[tuple[str, bytes | None]]]], data: st.DataObject
) -> None:
    records = built(rows)
    content = bytearray(build_batch(records)[HEADER_SIZE:])
    for _ in range(data.draw(st.integers(1, 3))):
        content[data.draw(st.integers(0, len(content) - 1))] = data.draw(st.integers(0, 255))
    try:
        (found,) = scan_records(bytes(content), len(records))
    except CorruptData:
        return
    assert found.ends[-1] == len(content)
    assert found.ends == sorted(found.ends)


@pytest.mark.parametrize("cut", [1, 3, 10])
def test_truncated_content_or_a_wrong_count_raises_corrupt_data(cut: int) -> None:
    data = build_batch([Record(0, 0, b"key", b"value"), Record(1, 5, b"key", b"value")])[HEADER_SIZE:]
    with pytest.raises(CorruptData):
        list(scan_records(data[:-cut], 2))
    with pytest.raises(CorruptData):
        list(scan_records(data, 1))
    with pytest.raises(CorruptData):
        list(scan_records(data, 3))


def test_a_truncated_timestamp_raises_corrupt_data() -> None:
    with pytest.raises(CorruptData):
        timestamp_delta(b"\x10\0\xff", 0)
