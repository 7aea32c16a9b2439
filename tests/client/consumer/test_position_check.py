"""A stored position is compared with the log by topic id, leader epoch and record."""

from collections.abc import Mapping
from typing import Any

import pytest
from confluent_kafka import Producer

from moldau.client.admin.admin_client import Admin
from moldau.client.consumer.bulk_reader import FetchedPartition
from moldau.client.consumer.fingerprints import RecordIdentity, fingerprint, read_identities
from moldau.client.consumer.position_check import (
    LogFacts,
    PositionCheck,
    PositionState,
    ReaderPosition,
    check_positions,
    compare_position,
    forced_epochs,
)
from moldau.client.model import PartitionKey
from moldau.core.protocol.batch import Record, RecordBatch, build_batch

PLACE = ("t", 0)
SAME, REPLACED, DIVERGED = map(PositionCheck, PositionState)


@pytest.mark.parametrize(
    ("log", "expected"),
    [
        pytest.param(LogFacts(20, "id", (3, 8), RecordIdentity(3, "f")), SAME, id="clean promotion"),
        pytest.param(LogFacts(20, "other", (3, 20)), REPLACED, id="recreated"),
        pytest.param(LogFacts(20, "id", (3, 6)), DIVERGED._replace(diverged_at=6), id="restored"),
        pytest.param(LogFacts(20, "id", (1, 2)), DIVERGED._replace(diverged_at=2), id="restored to an older epoch"),
        pytest.param(LogFacts(20, "id", (-1, -1)), DIVERGED, id="disk snapshot with an older epoch"),
        pytest.param(LogFacts(20, "id", (3, 20), RecordIdentity(3, "g")), DIVERGED, id="aborted or overwritten"),
        pytest.param(LogFacts(20, "id", (2, 20), RecordIdentity(2, "f")), DIVERGED, id="unclean election"),
        pytest.param(LogFacts(20, "id", (3, 20)), SAME, id="record compacted"),
        pytest.param(LogFacts(20, "id", (2, 9)), SAME._replace(is_confirmed=False), id="whole epoch compacted"),
        pytest.param(LogFacts(7), DIVERGED, id="shorter log"),
    ],
)
def test_the_decision(log, expected):
    assert compare_position(ReaderPosition(8, "id", 3, "f"), log) == expected


def test_positions_are_checked_against_a_broker(shared_connection):
    producer = Producer({"bootstrap.servers": shared_connection.bootstrap})
    producer.produce("positions", b"v", partition=0, timestamp=5)
    assert producer.flush(30) == 0
    (topic,) = Admin(shared_connection).topics(["positions"])
    position = ReaderPosition(1, topic.id, 0, fingerprint(5, None, b"v"))

    def check(partition=0, **changes):
        key = ("positions", partition)
        return check_positions(shared_connection, {key: position._replace(**changes)})[key]

    assert check() == check(epoch=-1) == check(fingerprint="") == SAME
    assert check(fingerprint="other") == check(epoch=7) == check(partition=99) == DIVERGED
    assert check(offset=2).diverged_at == 1
    assert check(topic_id="other") == REPLACED
    assert forced_epochs(shared_connection, ["positions", "missing"]) == {}


class OneBatch:
    """A reader of a partition with one batch, from which compaction has removed offset 1."""

    def __init__(self, *, is_aborted: bool) -> None:
        self.positions: dict[PartitionKey, int] = {}
        self._batch = RecordBatch(build_batch([Record(0, 5, b"a", b"1"), Record(2, 7, b"b", b"2")]))
        self._committed = [] if is_aborted else [self._batch]

    def seek(self, positions: Mapping[PartitionKey, int]) -> None:
        self.positions.update(positions)

    def forget(self, _keys: object) -> None:
        self.positions.clear()

    def read(self, _timeout_s: float) -> list[FetchedPartition]:
        return [FetchedPartition(*PLACE, self.positions[PLACE], 3, self._committed, 3, [self._batch])]


def check_record(offset: int, stored: str, *, is_aborted: bool = False) -> PositionCheck:
    reader: Any = OneBatch(is_aborted=is_aborted)
    record = read_identities(reader, {PLACE: offset}, lambda: None).get(PLACE)
    return compare_position(ReaderPosition(offset + 1, fingerprint=stored), LogFacts(3, record=record))


def test_the_stored_formula_stays_the_same():
    assert fingerprint(5, b"a", b"1") == "fe6500285d3e4f69"


def test_a_compacted_record_cannot_be_confirmed():
    assert check_record(0, fingerprint(5, b"a", b"1")) == check_record(2, fingerprint(7, b"b", b"2")) == SAME
    assert check_record(1, "removed") == SAME._replace(is_confirmed=False)


def test_an_aborted_record_differs_from_the_committed_one():
    assert check_record(0, fingerprint(5, b"a", b"1"), is_aborted=True) == DIVERGED
