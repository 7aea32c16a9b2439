"""Which records a query fetches."""

from __future__ import annotations

from random import Random

import pytest
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from moldau import sql
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.sql.limits import Limits
from moldau.sql.report import ScanReport
from moldau.sql.topics.log import TopicLog
from moldau.sql.topics.snapshots import take_snapshots
from tests.support.scale import amount
from tests.support.stored_topics import Sent
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.slow


def open_log(connection: Connection, topic: str, report: ScanReport) -> TopicLog:
    snapshots = take_snapshots(connection, topic, lambda _: False, Limits(), report)
    return TopicLog(connection, topic, report, snapshots[topic])


def condition(random: Random, depth: int = 2) -> str:
    if depth and random.random() < 0.7:
        operator = random.choice(["AND", "OR", "AND NOT"])
        return f"({condition(random, depth - 1)} {operator} {condition(random, depth - 1)})"
    column, template, most = random.choice(
        [("_offset", "{}", 40), ("_partition", "{}", 3), ("_timestamp", "make_timestamptz({} * 500)", 220)]
    )
    first, second = (template.format(random.randint(-1, most)) for _ in range(2))
    tests = [f"{operator} {first}" for operator in ("=", "<>", "<", "<=", ">", ">=")]
    return f"{column} {random.choice([*tests, f'IN ({first}, {second})', f'BETWEEN {first} AND {second}'])}"


def test_conditions_lose_no_record_whose_timestamp_is_out_of_order(topics, database) -> None:
    random = Random(1)
    topic = topics.new([Sent({"n": n}, None, n % 3, random.randint(1, 100)) for n in range(100)], 3)
    database.query(f"CREATE TABLE copied AS FROM {topic}")
    for _ in range(amount("sql_conditions", test=15, prove=1000)):
        text = f"SELECT n FROM {{}} WHERE {condition(random)} ORDER BY n"
        assert database.query(text.format(topic)).to_arrow() == database.query(text.format("copied")).to_arrow(), text


@pytest.fixture(scope="module")
def long_topic(topics) -> str:
    odd = {50_000: b'{"n":50000,"late":1}', 55_000: b"{"}
    return topics.new((Sent(odd.get(n, b'{"n":%d}' % n), None, n % 2, 1000 * (n + 1)) for n in range(80_000)), 2)


@pytest.mark.parametrize(
    ("clause", "rows", "read_max"),
    [
        ("WHERE _timestamp > to_timestamp(79990)", 10, 11),
        ("WHERE _timestamp > now() - INTERVAL '1 hour'", 0, 0),
        ("WHERE _timestamp >= TIMESTAMP '1970-01-01 22:13:11'", 10, 11),
        ("WHERE _timestamp >= current_date", 0, 0),
        ("WHERE _partition = 1 AND _offset BETWEEN 5 AND 7", 3, 3),
        ("LIMIT 10000", 10_000, 40_000),
        ("LIMIT 5", 5, 20_000),
        ("WHERE n % 7 = 3 LIMIT 5", 5, 20_000),
    ],
)
def test_conditions_and_limits_reduce_what_is_fetched(database, long_topic, clause, rows, read_max) -> None:
    result = database.query(f"FROM {long_topic} {clause}")
    assert result.row_count == rows
    assert result.records_read <= read_max


def test_a_long_scan_notices_late_fields_and_bad_records(database, long_topic) -> None:
    result = database.query(f"SELECT sum(n), sum(late) FROM {long_topic}")
    assert (result.rows(), result.unreadable) == ([(sum(range(80_000)) - 55_000, 1)], {long_topic: 1})
    assert database.progress.records == database.progress.total


def test_a_scan_omits_newer_records_and_reports_deleted_ones(topics, database) -> None:
    topic = topics.new(range(4))
    report = ScanReport()
    log = open_log(database.connection, topic, report)
    topics.append(topic, [4])
    Admin(database.connection).delete_records({(topic, 0): 2})
    assert [value for _, records in log.read() for value in records.values] == [b"2", b"3"]
    assert "were deleted" in report.warnings()[0]


def test_a_recreated_topic_fails_the_scan(topics, database) -> None:
    topic = topics.new([1])
    log = open_log(database.connection, topic, ScanReport())
    Admin(database.connection).delete_topic(topic)
    type(topics)(topics.bootstrap).new([2], name=topic)
    with pytest.raises(sql.QueryError, match="created again"):
        list(log.read())


@pytest.mark.parametrize(("kind", "rows", "read"), [("LogAppendTime", 0, 0), ("CreateTime", 1, 2)])
def test_a_latest_time_ends_a_scan_only_if_the_broker_sets_timestamps(topics, database, kind, rows, read) -> None:
    make_topic(topics.bootstrap, kind, 1, {"message.timestamp.type": kind})
    topics.append(kind, [Sent(1), Sent(2, timestamp=1)])
    result = database.query(f"FROM {kind} WHERE _timestamp < now() - INTERVAL 1 HOUR")
    assert (result.row_count, result.records_read) == (rows, read)
    assert database.query(f"FROM {kind} WHERE _timestamp <= now()").row_count == 2


def test_an_open_transaction_is_reported(topics, database) -> None:
    topic = topics.new([1])
    producer = Producer({"bootstrap.servers": topics.bootstrap, "transactional.id": "open"})
    producer.list_topics(topic, 30)
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce(topic, "2")
    producer.flush()
    topics.append(topic, [3])
    assert "offset 1 of partition 0" in database.query(f"FROM {topic}").warnings[0]
    producer.abort_transaction()


@pytest.mark.parametrize("is_updated", [False, True])
def test_gaps_cause_a_warning_only_if_the_topic_has_grown(topics, database, monkeypatch, is_updated: bool) -> None:
    monkeypatch.setattr("moldau.sql.topics.log._COMPACTION_MIN_S", 0)
    monkeypatch.setattr("moldau.client.consumer.bulk_reader._first_gap", lambda position, _: position)
    topic = topics.new([{}])
    report = ScanReport()
    log = open_log(database.connection, topic, report)
    topics.append(topic, [{}] * is_updated)
    list(log.read())
    assert ["compaction" in warning for warning in report.warnings()] == [True] * is_updated


def test_a_snapshot_ignores_new_records_and_reports_deleted_ones(topics, database) -> None:
    topic = topics.new([{}] * 3)
    admin = AdminClient({"bootstrap.servers": topics.bootstrap})
    with database.snapshot():
        assert not database.query(f"FROM {topic}").is_incomplete
        topics.append(topic, [{}] * 5)
        [deleted] = admin.delete_records([TopicPartition(topic, 0, 1)]).values()
        deleted.result()
        result = database.query(f"FROM {topic}")
    assert (result.row_count, result.is_incomplete) == (2, True)
    assert database.query(f"FROM {topic}").row_count == 7
