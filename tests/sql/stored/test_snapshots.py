"""The topics of a query end together, between transactions, and without the partitions that it does not need."""

from __future__ import annotations

import socket
from types import SimpleNamespace

import pytest
from confluent_kafka import Producer

from moldau import sql
from moldau.client.config import Connection
from moldau.sql.topics import snapshots
from moldau.sql.topics.log import TopicLog
from moldau.sql.topics.snapshots import _Partitions
from moldau.sql.topics.transaction_tail import TransactionTail
from moldau.testing import ThreadedBroker
from tests.support.brokers.threaded_broker import ThreadedCluster
from tests.support.stored_topics import Sent, Topics

pytestmark = pytest.mark.slow

COUNTS = "SELECT (SELECT count(*) FROM {}), (SELECT count(*) FROM {})"


def after_first_call(monkeypatch, owner: type, name: str, action) -> None:
    original = getattr(owner, name)

    def call(*arguments, **named):
        monkeypatch.setattr(owner, name, original)
        result = original(*arguments, **named)
        action()
        return result

    monkeypatch.setattr(owner, name, call)


def open_transaction(topics: Topics, *names: str) -> Producer:
    producer = Producer({"bootstrap.servers": topics.bootstrap, "transactional.id": "-".join(names)})
    producer.list_topics(timeout=30)
    producer.init_transactions()
    producer.begin_transaction()
    for name in names:
        producer.produce(name, "{}")
    producer.flush()
    return producer


@pytest.mark.parametrize("table", ["{}", "records('{}')", "topic(?)", "declared", "viewed"])
def test_a_topic_that_is_opened_later_does_not_end_later(topics, monkeypatch, table: str) -> None:
    first, second = topics.new([{"n": 1}]), topics.new([{"n": 1}])
    with sql.connect(topics.bootstrap) as database:
        if table == "declared":
            database.query(f"CREATE TABLE declared (n INT) WITH (topic = '{second}')")
        if table == "viewed":
            database.query(f"CREATE VIEW viewed AS FROM {second}")
        after_first_call(monkeypatch, TopicLog, "__init__", lambda: topics.append(second, [{"n": 2}]))
        result = database.query(COUNTS.format(first, table.format(second)), [second])
    assert (result.rows(), result.warnings) == ([(1, 1)], [])


def test_a_block_covers_the_topics_of_its_later_queries(topics, database) -> None:
    first, second = topics.new([{}]), topics.new([{}])
    with database.snapshot():
        database.query(f"FROM {first}")
        topics.append(second, [{}])
        assert database.query(f"FROM {second}").row_count == 1


def test_a_computed_name_has_a_warning(topics, database) -> None:
    result = database.query(COUNTS.format(topics.new(), f"topic('t' || '{topics.new()[1:]}')"))
    assert "is read up to a later time" in result.warnings[0]


def test_an_open_transaction_does_not_hide_half_of_a_committed_one(topics, database, monkeypatch) -> None:
    first, second = topics.new(), topics.new()
    blocker = open_transaction(topics, second)
    producer = open_transaction(topics, first, second)
    producer.commit_transaction()
    producer.begin_transaction()
    producer.produce(first, "{}")  # it is accepted only after all markers of the commit
    producer.flush()
    producer.abort_transaction()
    monkeypatch.setattr(database, "limits", sql.Limits(transaction_wait_s=0))
    assert "only a part of the newest transactions" in str(database.query(COUNTS.format(first, second)).warnings)
    monkeypatch.setattr(database, "limits", sql.Limits(transaction_wait_s=60))
    after_first_call(monkeypatch, _Partitions, "_tails", blocker.commit_transaction)
    result = database.query(COUNTS.format(first, second))
    assert (result.rows(), result.warnings) == ([(1, 1)], [])


def test_a_commit_in_progress_moves_the_end_after_it(topics, database, monkeypatch) -> None:
    first, second = topics.new(), topics.new(partitions=2)
    monkeypatch.setattr(database, "limits", sql.Limits(transaction_wait_s=60, commit_skew_s=60))
    after_first_call(monkeypatch, _Partitions, "_follow", open_transaction(topics, first, second).commit_transaction)
    result = database.query(COUNTS.format(first, second))
    assert (result.rows(), result.warnings) == ([(1, 1)], [])


@pytest.mark.parametrize("is_in_all_partitions", [True, False])
def test_an_open_transaction_causes_no_wait_and_no_warning(topics, monkeypatch, is_in_all_partitions: bool) -> None:
    first = topics.new([{}])
    second = topics.new([{}], 1 if is_in_all_partitions else 2)
    if is_in_all_partitions:  # the user then needs no right to describe the transaction
        monkeypatch.setattr(snapshots, "producer_states", lambda *_: {})
    producer = open_transaction(topics, first, second)
    with sql.connect(topics.bootstrap, limits=sql.Limits(commit_skew_s=3600, timeout_s=30)) as database:
        result = database.query(COUNTS.format(first, second))
    producer.abort_transaction()
    assert (result.rows(), result.warnings) == ([(1, 1)], [])


def test_a_query_includes_an_acknowledged_commit_that_has_no_markers_yet(topics, database, monkeypatch) -> None:
    producer = open_transaction(topics, topic := topics.new())
    monkeypatch.setattr(database, "limits", sql.Limits(transaction_wait_s=60))
    monkeypatch.setattr(snapshots, "producer_states", lambda _, ids: dict.fromkeys(ids, "PrepareCommit"))
    after_first_call(monkeypatch, _Partitions, "_states", producer.commit_transaction)
    assert database.query(f"FROM {topic}").row_count == 1


def tail_of(log: str) -> TransactionTail:
    """A letter is a producer's batch, its capital the marker, a dot a plain batch, and a bar a watermark."""
    tail = TransactionTail(0, 0, log.index("|"), log.rindex("|") - 1)
    for offset, letter in enumerate(log.replace("|", "")):
        kinds = {"is_control": letter.isupper(), "is_transactional": letter.isalpha()}
        tail.add(SimpleNamespace(base_offset=offset, next_offset=offset + 1, producer_id=letter.lower(), **kinds))
    return tail


@pytest.mark.parametrize(("other", "is_decided"), [("a||", True), ("||", False), ("b||", False), ("aA|a|", False)])
def test_a_tail_waits_if_another_partition_may_have_the_marker(other: str, is_decided: bool) -> None:
    tails = [tail_of("a||"), tail_of(other)]
    TransactionTail.skip_shared_transactions(tails)
    assert tails[0].is_decided == is_decided


@pytest.mark.parametrize(
    ("state", "count", "warns"), [("real", 0, False), (None, 0, True), ("PrepareCommit", 1, False)]
)
def test_an_idle_transaction_is_checked_with_its_coordinator(
    topics, database, monkeypatch, state, count, warns
) -> None:
    first, second = topics.new(), topics.new()
    producer = open_transaction(topics, second)
    calls = []

    def producer_states(_brokers, producer_ids):
        calls.append(producer_ids)
        if len(calls) == 3:
            producer.commit_transaction()
        return dict.fromkeys(producer_ids, state) if state else {}

    if state != "real":
        monkeypatch.setattr(snapshots, "producer_states", producer_states)
    monkeypatch.setattr(database, "limits", sql.Limits(transaction_wait_s=60, commit_skew_s=0))
    result = database.query(COUNTS.format(first, second))
    if not count:
        producer.abort_transaction()
    assert (result.rows(), "only a part" in str(result.warnings)) == ([(0, count)], warns)


@pytest.mark.parametrize(
    ("log", "outcome"),
    [
        (".|.|", (0, {}, "whole")),
        ("a||", (0, {}, "undecided")),
        ("a||aA", (0, {}, "whole")),
        ("a|a|A", (0, {}, "torn")),
        ("|aA|", (0, {}, "torn")),
        ("aAbaA||aAb", (5, {"b": 2}, "whole")),
    ],
)
def test_a_tail_trusts_only_transactions_that_write_again(log: str, outcome) -> None:
    tail = tail_of(log)
    state = "whole" if tail.is_decided else "undecided"
    if tail.may_be_torn:
        state = "torn"
    assert (tail.end, tail.skipped, state) == outcome


def test_an_offline_partition_fails_only_the_scans_that_need_it(tmp_path) -> None:
    with ThreadedCluster(tmp_path) as cluster:
        topic = Topics(cluster.bootstrap).new([Sent({"n": n}, partition=n) for n in range(3)], 3)
        cluster.leader(topic, 1).stop()
        with sql.connect(cluster.bootstrap) as database:
            for condition in (
                "_partition <> 1",
                "_partition IN (0, 2)",
                "_partition = 2 AND _timestamp > '2020-01-01'",
            ):
                assert database.query(f"SELECT sum(n) FROM {topic} WHERE {condition}").rows() == [(2,)]
        with sql.Database(Connection(cluster.bootstrap, {}, 1)) as database, pytest.raises(sql.ClusterError):
            database.query(f"FROM {topic}")


def test_a_partition_that_gets_its_leader_late_is_read_with_a_warning() -> None:
    with ThreadedBroker() as broker, sql.connect(broker.bootstrap_servers) as database:
        topic = Topics(broker.bootstrap_servers).new([Sent({"n": 1}, "a")])
        broker.faults.fail("ListOffsets", "NOT_LEADER_OR_FOLLOWER", times=2)
        result = database.query(f"SELECT n FROM latest('{topic}')")
    assert result.rows() == [(1,)]
    assert "was offline" in result.warnings[0]


def test_an_unreachable_cluster_is_a_query_error() -> None:
    with socket.socket() as dead:
        dead.bind(("127.0.0.1", 0))
        with sql.connect(f"127.0.0.1:{dead.getsockname()[1]}") as database:
            for call in (database.table_names, lambda: database.query("FROM latest('logs')")):
                with pytest.raises(sql.QueryError):
                    call()
