"""Positions: stored and found by what the partition says, in any order."""

from __future__ import annotations

from moldau.connect import Positions, SinkRecord, SourceRecord, TopicPartition
from moldau.connect.records import RowRecords, Rows, SameKeyRecords, Texts


def test_positions_are_found_by_their_partition() -> None:
    positions = Positions([({"table": "a", "protocol": "1"}, {"id": 1}), ({"table": "b"}, {"id": 2})])
    assert positions.get({"protocol": "1", "table": "a"}) == {"id": 1}
    assert positions.get({"table": "a"}) is None
    positions.set({"protocol": "1", "table": "a"}, {"id": 3})
    assert positions.get({"table": "a", "protocol": "1"}) == {"id": 3}
    assert len(positions) == 2


def test_same_key_records_behave_as_a_sequence_of_records() -> None:
    records = SameKeyRecords("t", "k", ["a", "b", "c"])
    assert list(records) == [SourceRecord("t", value, "k") for value in "abc"]
    assert (len(records), list(records[1:])) == (3, list(records)[1:])


def test_row_records_behave_as_a_sequence_of_records() -> None:
    made = [SinkRecord("t", 0, offset, None, {"n": offset}) for offset in range(3)]
    records = RowRecords("t", Rows(("n",), [(0,), (1,), (2,)]), {TopicPartition("t", 0): 3}, made.__getitem__)
    assert list(records) == made
    assert (len(records), records[-1], records[1:]) == (3, made[2], made[1:])


def test_none_forgets_a_partition() -> None:
    positions = Positions([({"a": 1}, {"b": 2})])
    positions.set({"a": 1}, None)
    positions.set({"a": 2}, None)
    assert list(positions) == []


def test_utf8_texts_behave_as_a_sequence_of_strings() -> None:
    texts = Texts(["ä".encode(), b"b", b"c"])
    assert list(texts) == ["ä", "b", "c"]
    assert (texts[0], list(texts[1:]), len(texts)) == ("ä", ["b", "c"], 3)
