"""Counts of records leave out transaction markers, aborted records and what compaction has removed."""

from __future__ import annotations

import json

import pytest

from moldau.cli.main import run
from moldau.client.admin.metadata import cluster_state, describe_topic
from moldau.client.admin.offsets import topic_offsets
from moldau.client.config import Connection
from moldau.client.consumer.record_counts import BYTES_VARIABLE, RangeScan, RecordCount, RecordCounter, RecordMeter
from moldau.client.groups.group_admin import all_groups, commit
from moldau.client.groups.lag import GroupLag, LagReader
from moldau.client.model import LATEST
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ConfigError
from moldau.core.protocol.batch import Record, build_batch
from moldau.core.protocol.messages.fetch import PartitionData
from tests.support.clients.transactional_topic import TransactionalTopic
from tests.support.wire.topic_admin import delete_records


@pytest.fixture
def topic(shared_connection: Connection) -> TransactionalTopic:
    return TransactionalTopic(shared_connection)


def counted(brokers: BrokerPool, topic: TransactionalTopic, offset: int = 0) -> RecordCount:
    described = [describe_topic(brokers, topic.name)]
    ends = topic_offsets(brokers, described, LATEST)
    scans = RecordCounter(waits=False).scan(brokers, described, [(topic.key, offset)], ends)
    return scans[topic.key, offset].count(ends[topic.key])


def test_markers_and_aborted_records_are_not_counted(brokers: BrokerPool, topic: TransactionalTopic) -> None:
    topic.commit(3)
    topic.abort(5)
    topic.commit(2)
    assert [counted(brokers, topic, offset) for offset in (0, 1, 3, 11, 12)] == [(n, True) for n in (5, 4, 2, 1, 0)]
    topic.begin(4)
    assert counted(brokers, topic) == (9, False)


def test_a_count_beyond_the_byte_limit_is_an_upper_bound(
    brokers: BrokerPool, topic: TransactionalTopic, monkeypatch: pytest.MonkeyPatch
) -> None:
    for _ in range(3):
        topic.commit(1)
    monkeypatch.setenv(BYTES_VARIABLE, "64")
    assert counted(brokers, topic) == (6, False)
    monkeypatch.setenv(BYTES_VARIABLE, "2 MB")
    with pytest.raises(ConfigError, match="set it to a number of bytes"):
        RecordCounter()


@pytest.mark.parametrize(("start", "end", "records"), [(0, 10, 3), (1, 10, 2), (0, 9, 2), (5, 9, 0)])
def test_a_compacted_batch_counts_the_records_that_are_left(start: int, end: int, records: int) -> None:
    batch = build_batch([Record(offset, 0, b"key", b"value", ()) for offset in (0, 4, 9)])
    scan = RangeScan(("topic", 0), start, start)
    scan.take(PartitionData(records=bytes(batch), last_stable_offset=10), end)
    assert scan.count(end) == (records, True)


def test_a_meter_counts_a_transaction_when_it_is_committed(brokers: BrokerPool, topic: TransactionalTopic) -> None:
    meter = RecordMeter()
    described = [describe_topic(brokers, topic.name)]

    def written() -> int:
        end = topic_offsets(brokers, described, LATEST)[topic.key]
        return meter.advance(brokers, described, {("", topic.key): end})["", topic.key]

    topic.commit(7)
    assert written() == 0
    topic.commit(2)
    topic.begin(5)
    assert written() == 2
    topic.abort()
    topic.commit(1)
    assert written() == 3
    topic.begin(4)
    assert [written(), written()] == [3, 7]  # a hanging transaction must not hide all traffic


def test_a_group_at_a_marker_has_no_lag_and_loses_nothing_to_retention(
    brokers: BrokerPool, shared_connection: Connection, topic: TransactionalTopic
) -> None:
    reader = LagReader()

    def lag() -> GroupLag:
        state = cluster_state(brokers)
        return reader.read(brokers, state.leaders, all_groups(brokers).groups, 1 << 41, state.topics)[topic.name]

    topic.commit(2)
    commit(brokers, topic.name, {topic.key: 2})
    assert (lag().records, lag().is_exact, lag().seconds(1 << 41)) == (0, True, 0)
    delete_records(shared_connection, {topic.key: 3})
    assert (lag().records, lag().lost) == (0, 0)
    topic.commit(4)
    assert (lag().records, lag().lost) == (4, 0)
    delete_records(shared_connection, {topic.key: 6})
    assert (lag().records, lag().lost) == (1, 3)


def test_the_command_line_counts_lag_in_records(
    brokers: BrokerPool, shared_connection: Connection, topic: TransactionalTopic, capsys: pytest.CaptureFixture[str]
) -> None:
    topic.commit(2)
    topic.abort(3)
    topic.commit(1)
    commit(brokers, topic.name, {topic.key: 2})
    describe = ["group", "describe", topic.name, "-b", shared_connection.bootstrap]
    assert run([*describe, "--output", "json"]) == 0
    group = json.loads(capsys.readouterr().out)
    assert (group["lag"], group["lag_is_exact"], group["offsets"][0]["end"]) == (1, True, 9)
    topic.begin(2)
    assert run(describe) == 0
    assert "lag at most 3" in capsys.readouterr().out


def test_trim_counts_the_records_that_it_deletes(
    shared_connection: Connection, topic: TransactionalTopic, capsys: pytest.CaptureFixture[str]
) -> None:
    topic.commit(2)
    topic.abort(3)
    topic.commit(1)
    assert (
        run(["topic", "trim", topic.name, "--before=8", "-y", "--output=json", "-b", shared_connection.bootstrap]) == 0
    )
    (row,) = json.loads(capsys.readouterr().out)
    assert (row["new_start"], row["records"], row["records_is_exact"]) == (8, 3, True)
