"""A program finds the cuts of its topics, waits inside a transaction, and continues when cuts stop coming."""

from __future__ import annotations

import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

from moldau import streams
from moldau.client.admin.acls import create_acls
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.pipeline.reports import Guarantee
from moldau.client.producer.bulk_producer import BulkProducer
from moldau.connect.runtime.source.cuts import CutTracker, prepare_cut_topic
from moldau.security.roles import role_acls
from moldau.streams.runtime.config import StreamsConfig
from moldau.streams.runtime.cuts import barrier, follower
from moldau.streams.runtime.cuts.lookup import find_cut_topics
from moldau.streams.runtime.status import ProgramStatus
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.streams.brokers import small_broker
from tests.support.security.limited_user import team_in
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

CUTS = "__moldau-cuts.db.capture"
SCRIPT = """
CREATE TABLE a (n INT) WITH (topic = 'a');
CREATE TABLE other (n INT) WITH (topic = 'other');
CREATE MATERIALIZED VIEW captured WITH (topic = 'captured') AS SELECT n, count(*) AS total FROM a GROUP BY n;
CREATE MATERIALIZED VIEW unrelated WITH (topic = 'unrelated') AS SELECT n, count(*) AS total FROM other GROUP BY n;
"""


@pytest.fixture
def connection(tmp_path):
    with small_broker(tmp_path, {"group.initial.rebalance.delay.ms": "0"}) as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        cluster = Admin(connection)
        for topic in "a", "b", "other":
            cluster.create_topic(topic, 1, 1, {})
        yield connection


def commit(connection, *topics, is_whole=True, cut_topic=CUTS, is_rereading=False):
    """Write one record to each topic, as capture does. Without `cut_topic`, no cut is written."""
    with closing(BulkProducer(connection, "capture", 60_000)) as producer:
        producer.open()
        for topic in topics:
            producer.append(topic, b"", [b'{"n": 1}'])
        if cut_topic:
            assert not prepare_cut_topic(connection, cut_topic, 1)
            with closing(CutTracker(connection, cut_topic, ())) as cuts:
                cuts.resume(knows_all_topics=False)
                cuts.is_rereading = is_rereading
                cuts.written.update(topics)
                producer.append(cut_topic, b"", [cuts.next_cut(producer.flush(), is_whole=is_whole)])
        producer.commit()


class Session:
    """Counts the records that a barrier passes. `states` has the counts of its commits at cuts."""

    def __init__(self, connection, reader, **options):
        reader.seek({("a", 0): 0, ("b", 0): 0})
        self.reader = reader
        self.barrier = barrier.CutBarrier(connection, reader, StreamsConfig(**options), once=False)
        self.barrier.gate_topics(["a", "b"])
        self.ahead_ms = 0
        self.count = 0
        self.states = set()

    def until(self, condition):
        def step():
            fetched = self.reader.read_current(0.01)
            parts = self.barrier.passed(fetched, {}, time.time_ns() // 1_000_000 + self.ahead_ms)
            self.count += sum(len(list(part.records())) for part in parts)
            if not self.barrier.commit({**self.reader.positions, **self.barrier.positions}):
                self.states.add(self.count)
            return condition()

        wait_until(step, state=lambda: (self.count, self.states, self.barrier.obstacles))


@pytest.fixture
def session(connection):
    with BulkReader(connection) as reader:
        yield Session(connection, reader)


def test_a_connector_and_a_table_that_appear_later_are_gated_from_their_first_records(connection, session):
    session.until(lambda: session.states)
    for count, topics in enumerate(["aa", "ab"]):
        commit(connection, *topics, is_whole=False)
        session.until(lambda count=count: session.count == 3 * count + 2)
        commit(connection, "a")
        session.until(lambda count=count: 3 * count + 3 in session.states)
    assert session.states == {0, 3, 6}
    assert session.barrier.obstacles == {"a": "", "b": ""}


def test_a_reread_is_reported_until_it_ends(connection, session):
    commit(connection, "a", is_rereading=True)
    session.until(lambda: 1 in session.states)
    assert session.barrier.obstacles["a"] == barrier.REREADING
    commit(connection)
    session.until(lambda: not session.barrier.obstacles["a"])


def test_a_reread_is_awaited_on_request(connection, monkeypatch):
    monkeypatch.setattr(barrier, "_STALL_REPORT_MS", 0)
    commit(connection, "a", is_rereading=True)
    with BulkReader(connection) as reader:
        session = Session(connection, reader, awaits_rereads=True)
        session.until(lambda: session.count and "to read a table again" in session.barrier.problem)
        assert 1 not in session.states
        commit(connection)
        session.until(lambda: 1 in session.states)


def test_full_partitions_are_paused_and_resumed_without_loss(connection, session, monkeypatch):
    for limit in "_PARTITION_BYTES_MAX", "_UPCOMING_MAX":
        monkeypatch.setattr(follower, limit, 1)
    for topics in "ab", "aa", "bb", "ab":
        commit(connection, *topics)
    session.until(lambda: ("a", 0) not in session.reader.positions)
    session.until(lambda: 8 in session.states)
    assert session.states <= {0, 2, 4, 6, 8}
    assert session.reader.positions.keys() == {("a", 0), ("b", 0), (CUTS, 0)}


def test_a_stall_is_reported_and_ends_at_the_timeout(connection, session):
    commit(connection, "a", is_whole=False)
    session.until(lambda: session.count)
    session.until(lambda: True)
    session.ahead_ms = 10_000
    session.until(lambda: "wait for the rest" in session.barrier.problem)
    assert 1 not in session.states
    session.ahead_ms = StreamsConfig().cut_timeout_ms
    session.until(lambda: 1 in session.states)
    assert "have moved on" in session.barrier.problem
    commit(connection, "a")
    session.until(lambda: 2 in session.states)
    assert (session.barrier.problem, session.barrier.obstacles["a"]) == ("", "")


def test_records_without_a_cut_pass_long_before_the_timeout(connection, session, monkeypatch):
    monkeypatch.setattr(follower, "_NEW_LEADER_MS", 1)
    commit(connection, "a")
    commit(connection, "a", cut_topic=None)
    session.until(lambda: 2 in session.states)
    assert "without a cut" in session.barrier.obstacles["a"]
    assert not session.barrier.problem


def test_cuts_of_two_connectors_or_of_a_deleted_topic_are_not_followed(connection, session):
    commit(connection, "a", "b", is_whole=False)
    commit(connection, "a", is_whole=False, cut_topic=f"{CUTS}2")
    Admin(connection).delete_topic("b")
    commit(connection, "b", cut_topic=None)
    session.until(lambda: 3 in session.states)
    assert f"{CUTS} and {CUTS}2" in session.barrier.obstacles["a"]
    assert "needs read on topic __moldau-cuts." in session.barrier.obstacles["b"]


def test_a_cut_topic_that_may_not_be_read_is_ignored(tmp_path):
    with team_in(tmp_path) as team:
        commit(team.admin, "a")
        team.allow("read on topic a", f"describe on topic {CUTS}")
        assert find_cut_topics(team.bob, ["a"]) == []
        team.allow(f"read on topic {CUTS}")
        assert [topic.name for topic in find_cut_topics(team.bob, ["a"])] == [CUTS]


def test_the_roles_grant_the_cuts_of_one_prefix(tmp_path):
    with team_in(tmp_path) as team:
        for topic in CUTS, "__moldau-cuts.db2.capture":
            commit(team.admin, "a", cut_topic=topic)
        create_acls(team.admin, role_acls("User:bob", {"role": "stream-program", "reads": "a", "cuts": "db"}))
        assert [topic.name for topic in find_cut_topics(team.bob, ["a"])] == [CUTS]
        assert "--cuts" in prepare_cut_topic(team.bob, CUTS, 1)
        create_acls(team.admin, role_acls("User:bob", {"role": "connector", "writes": "a", "cuts": "db"}))
        assert prepare_cut_topic(team.bob, "__moldau-cuts.db.new", 1) == ""


def worker_on(connection, *, once):
    app = streams.App("counts")
    app.sql(SCRIPT)
    return StreamWorker(app.plan(), connection, ShutdownFlag(), once=once)


@contextmanager
def running(connection):
    worker = worker_on(connection, once=False)
    with ThreadPoolExecutor() as pool:
        run = pool.submit(worker.run)
        try:
            yield ProgramStatus(worker, None)
        finally:
            worker.stopping.request()
            run.result()


def totals(connection, view):
    with BulkReader(connection, max_wait_ms=10) as reader:
        return [json.loads(record.value)["total"] for _, record in reader.whole_topic(view, 60, with_open=True)]


def test_a_view_stays_before_an_unfinished_transaction_across_runs(connection, monkeypatch):
    monkeypatch.setattr(barrier, "_STALL_REPORT_MS", 0)
    commit(connection, "a")
    commit(connection, "a", is_whole=False)
    worker_on(connection, once=True).run()
    assert totals(connection, "captured") == [1]
    with running(connection) as status:
        commit(connection, "other", cut_topic=None)
        wait_until(lambda: totals(connection, "unrelated") == [1])
        wait_until(lambda: any("wait for the rest" in error.message for error in status.report().errors))
        assert f"a: {Guarantee.TRANSACTIONS}" in status.report().consistency.reasons
        commit(connection, "a")
        wait_until(lambda: len(totals(connection, "captured")) > 1)
    commit(connection, "a", is_whole=False)
    worker_on(connection.with_settings({"moldau.cuts.timeout.ms": "1"}), once=True).run()
    assert totals(connection, "captured") == [1, 3, 4]
