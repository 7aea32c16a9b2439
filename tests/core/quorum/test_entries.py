"""Batches of the metadata log."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import CorruptData
from moldau.core.protocol.batch import Record, build_batch
from moldau.core.protocol.stored.raft import KRaftVersionRecord, LeaderChangeMessage
from moldau.core.quorum.entries import ControlType, LogEntry, control_batch, data_batch, read_entries
from moldau.core.quorum.voters import leader_change_voters


def test_values_come_back_with_where_they_stand() -> None:
    batch = data_batch([b"a", b"bc"], base_offset=10, epoch=3, now_ms=1234)
    assert list(read_entries(batch)) == [
        LogEntry(last_offset=11, epoch=3, timestamp_ms=1234, values=[b"a", b"bc"], control=())
    ]


def test_control_records_come_back_as_messages() -> None:
    change = LeaderChangeMessage(leader_id=1, voters=leader_change_voters([1]), granting_voters=[])
    version = KRaftVersionRecord(kraft_version=1)
    batch = control_batch(
        [(ControlType.LEADER_CHANGE, change), (ControlType.KRAFT_VERSION, version)], base_offset=0, epoch=1, now_ms=5
    )
    (entry,) = read_entries(batch)
    assert entry.values == ()
    assert list(entry.control) == [(ControlType.LEADER_CHANGE, change), (ControlType.KRAFT_VERSION, version)]
    assert entry.has(ControlType.KRAFT_VERSION)
    assert not entry.has(ControlType.KRAFT_VOTERS)


def test_other_control_records_give_an_empty_entry() -> None:
    batch = build_batch([Record(0, 0, b"\0\0\0\1", b"x")], control=True)
    (entry,) = read_entries(batch)
    assert (entry.last_offset, entry.values, list(entry.control)) == (0, (), [])


def test_each_batch_becomes_an_entry_with_its_epoch() -> None:
    stored = data_batch([b"a"], base_offset=0, epoch=1, now_ms=5) + data_batch([b"b"], base_offset=1, epoch=2, now_ms=6)
    assert [entry.epoch for entry in read_entries(stored)] == [1, 2]


@pytest.mark.parametrize(
    "stored",
    [
        data_batch([b"a"], base_offset=0, epoch=1, now_ms=5)[:-1],
        data_batch([b"a"], base_offset=0, epoch=1, now_ms=5)[:-1] + b"\7",
        build_batch([Record(offset=0, timestamp=0, key=None, value=None)]),
        build_batch([Record(0, 0, b"\0", b"x")], control=True),
        build_batch([Record(0, 0, b"\0\0\0\2", b"\0")], control=True),
    ],
    ids=["cut", "changed", "null", "no kind", "no message"],
)
def test_broken_batches_are_corrupt(stored: bytes) -> None:
    with pytest.raises(CorruptData):
        list(read_entries(stored))
