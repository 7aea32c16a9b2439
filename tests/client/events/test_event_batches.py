"""Events in batches: written so that anybody reads them, read whoever wrote them."""

from __future__ import annotations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from moldau.client.events.event_batches import EventRecord, encode_append, encode_events, read_events
from moldau.core.base.errors import CorruptData
from moldau.core.protocol.batch import Record, RecordBatch, build_batch


@pytest.mark.slow
@given(st.text(min_size=1), st.lists(st.tuples(st.text(), st.binary()), min_size=1), st.integers(1, 1 << 40), st.text())
def test_events_round_trip_through_a_batch(stream: str, events: list[tuple[str, bytes]], version: int, id: str) -> None:
    batch = RecordBatch(encode_events([(stream, version - 1, [(*event, b"") for event in events])], id, 99))
    assert batch.is_intact()
    assert list(read_events(batch)) == [
        EventRecord(offset=number, time_ms=99, stream=stream, version=version + number, type=type, id=id, data=data)
        for number, (type, data) in enumerate(events)
    ]


@given(
    st.text(),
    st.integers(0, 1 << 56),
    st.lists(st.tuples(st.text(), st.binary(max_size=200), st.sampled_from([b"", b"{}"])), min_size=1, max_size=2),
    st.text(),
    st.sampled_from(["", "trace"]),
)
@example("ä" * 70, 9, [("t" * 70, b"x" * 20_000, b"")], "id", "")
def test_one_append_is_written_like_any_writes(
    stream: str, expected: int, events: list[tuple[str, bytes, bytes]], id: str, trace: str
) -> None:
    general = encode_events([(stream, expected, events)], id, 99, trace)
    assert encode_append(stream, expected, events, id, now_ms=99, trace=trace) == general


def test_other_readers_see_plain_records() -> None:
    (record,) = RecordBatch(encode_events([("a", 2, [("opened", b"{}", b"")])], "id-1", 99)).records()
    headers = [("moldau.type", b"opened"), ("moldau.version", b"3"), ("moldau.id", b"id-1")]
    assert record == Record(0, 99, b"a", b"{}", headers)


def test_records_of_other_writers_are_read() -> None:
    records = [
        Record(offset=5, timestamp=100, key=b"a", value=None, headers=[("other", None), ("moldau.version", b"2")]),
        Record(offset=6, timestamp=98, key=None, value=b"x" * 300, headers=[("moldau.type", b"t")]),
    ]
    found = list(read_events(RecordBatch(build_batch(records, base_offset=5, compression="zstd"))))
    assert found == [
        EventRecord(offset=5, time_ms=100, stream="a", version=2, type="", id="", data=b""),
        EventRecord(offset=6, time_ms=98, stream="", version=0, type="t", id="", data=b"x" * 300),
    ]


def test_a_damaged_record_raises_corrupt_data() -> None:
    whole = bytearray(encode_events([("a", 2, [("opened", b"{}", b"")])], "id-1", 99))
    whole[61] = 0xFE
    with pytest.raises(CorruptData):
        list(read_events(RecordBatch(whole)))


@given(st.binary(min_size=1, max_size=80), st.integers(0, 200))
def test_noise_is_corrupt_and_nothing_else(noise: bytes, position: int) -> None:
    whole = encode_events([("key", 2, [("opened", b"{}", b""), ("paid", b"{}", b"")])], "id-1", 99)
    position = 61 + position % (len(whole) - 61)
    try:
        found = list(read_events(RecordBatch(whole[:position] + noise + whole[position + len(noise) :])))
    except CorruptData:
        return
    assert len(found) == 2


@given(st.lists(st.tuples(st.sampled_from(["a", "b"]), st.sampled_from([b"", b"{}", b"moldau.version"]))).filter(bool))
def test_shared_headers_do_not_leak_between_records(kinds: list[tuple[str, bytes]]) -> None:
    events = [(type, b"1", metadata) for type, metadata in kinds for _ in range(3)]
    found = read_events(RecordBatch(encode_events([("s", 7, events), ("t", 0, events)], "id", 99)))
    assert [(each.stream, each.version, each.id, each.type, each.data, each.metadata) for each in found] == [
        (stream, version, "id", *event)
        for stream, first in (("s", 8), ("t", 1))
        for version, event in enumerate(events, first)
    ]
