"""Processes with standbys take over without a restore, and never use a standby that its changelog does not confirm."""

from __future__ import annotations

import time
from contextlib import ExitStack, closing

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.groups.group_admin import CLASSIC, describe_group
from moldau.streams import App, col, count, sum
from moldau.streams.engine.engine import StreamEngine
from moldau.streams.runtime import membership, standbys
from moldau.streams.runtime.assignors import STRATEGY
from moldau.streams.runtime.standbys import Standbys
from moldau.streams.runtime.state_restorer import StateRestorer
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.streams.brokers import small_broker
from tests.streams.runtime.test_rebalances import running, write_words
from tests.streams.runtime.test_restored_node import Node
from tests.support.clients.producing import ProducerRecord, produce
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import delete_records, make_topic, wait_until_served

pytestmark = pytest.mark.slow

STANDBY = {"moldau.standby": "true"}
LOG = ("test-counts-changelog", 0)


@pytest.fixture
def connection(tmp_path):
    with small_broker(tmp_path / "broker") as broker:
        yield Connection.build(f"127.0.0.1:{broker.port}", "", overrides={"moldau.snapshot.interval.ms": "0"})


@pytest.fixture
def restored(monkeypatch):
    """The changelog partitions that were restored without a standby."""
    logs = []
    changelogs = StateRestorer.changelogs

    def observed(restorer, wanted, *arguments):
        logs.extend(wanted)
        return changelogs(restorer, wanted, *arguments)

    monkeypatch.setattr(StateRestorer, "changelogs", observed)
    return logs


def members(connection):
    return len(describe_group(connection, "test", CLASSIC).members)


@pytest.mark.parametrize("strategy", ["cooperative-sticky", "range"])
def test_a_process_catches_up_outside_the_group_and_nothing_is_restored(strategy, connection, restored, monkeypatch):
    connection = connection.with_settings(STANDBY | {STRATEGY: strategy})
    make_topic(connection.bootstrap, "words", 4)
    make_topic(connection.bootstrap, "lengths", 2)
    produce(connection.bootstrap, "lengths", [ProducerRecord(str(number), key=f"w{number}") for number in range(20)])
    sizes = []
    catch_up = Standbys.catch_up
    monkeypatch.setattr(Standbys, "catch_up", lambda *given: (catch_up(*given), sizes.append(members(connection))))
    with running(connection, joins=True) as first:
        write_words(connection.bootstrap)
        wait_until(lambda: first.total == 100)
        everything = len(first.tasks)
        assert restored
        restored.clear()
        with running(connection, joins=True) as second:
            wait_until(lambda: second.tasks and len(first.tasks) + len(second.tasks) == everything)
            write_words(connection.bootstrap)
            wait_until(lambda: first.total + second.total == 200)
        write_words(connection.bootstrap)
        wait_until(lambda: len(first.tasks) == everything and first.total == 300)
        assert [row["n"] for row in first.app.view("counts").rows()] == [15] * 20
    assert sizes == [1]  # The first process had nobody to wait for.
    assert (restored, first.failures, second.failures) == ([], [], [])


def test_revoked_tasks_work_until_the_consumer_can_rejoin(connection, monkeypatch):
    connection = connection.with_settings(STANDBY)
    make_topic(connection.bootstrap, "words", 2)
    monkeypatch.setattr(membership, "_REJOIN_S", 600.0)
    with running(connection) as first:
        wait_until(lambda: first.tasks)
        with running(connection) as second:
            wait_until(lambda: first.worker.session.group._is_revoking)
            write_words(connection.bootstrap)
            wait_until(lambda: first.total == 100)
            first.stopping.request()
            wait_until(lambda: second.total == 100)
    assert first.failures == second.failures == []


@pytest.mark.parametrize("settings", [{}, {"moldau.consistent": "true"}], ids=["waits for another division", "spare"])
def test_a_consistent_process_is_warm_by_default(settings, connection, restored):
    make_topic(connection.bootstrap, "words", 2)
    with ExitStack() as stack:
        first = stack.enter_context(running(connection.with_settings(settings)))
        write_words(connection.bootstrap)
        wait_until(lambda: first.total == 100)
        restored.clear()
        second = stack.enter_context(running(connection.with_settings({"moldau.consistent": "true"})))
        wait_until(lambda: second.worker.problem or (second.worker.session and second.worker.session.group.is_running))
        write_words(connection.bootstrap)
        wait_until(lambda: first.total == 200)
        first.stopping.request()
        wait_until(lambda: second.total == 200)
    assert (restored, second.failures) == ([], [])


class Follower:
    """The standbys of a process that never joins. `run` is another process, which writes the changelog."""

    def __init__(self, connection, **aggregates):
        self.connection = connection
        make_topic(connection.bootstrap, "words", 1)
        self.run()
        worker = self._worker(aggregates or {"n": count()})
        worker.snapshots.tombstones_ms = lambda _: 86_400_000
        self.engine = StreamEngine(worker.plan, dict.fromkeys(worker.plan.inputs, 1), print)
        self.standbys = Standbys(worker, self.engine)
        self.standbys.catch_up(lambda: None)

    def _worker(self, aggregates):
        app = App("test")
        app.stream("words", value=str).group_by("value").aggregate("counts", **aggregates)
        return StreamWorker(app.plan(), self.connection, ShutdownFlag(), once=True)

    def run(self):
        write_words(self.connection.bootstrap)
        self._worker({"n": count()}).run()

    def take_over(self):
        """Return the counts of the standby, or None if it cannot be used."""
        if not self.standbys.finish([LOG], lambda: None):
            return None
        self.engine.open("test-counts-repartition", 0, "", {LOG[0]: self.standbys.hand_over(LOG)})
        table = self.engine.tables["counts", 0]
        return table.aggregator.finish(table.state.window(0))["n"].to_list()

    def close(self):
        self.standbys.close()


def test_a_takeover_reads_the_rest_of_the_changelog(connection):
    with closing(Follower(connection)) as follower:
        follower.run()
        assert follower.take_over() == [10] * 20


@pytest.mark.parametrize("follows", [False, True])
def test_a_standby_is_not_used_after_the_broker_went_back_to_a_disk_snapshot(follows, tmp_path, caplog):
    """The topic id and the leader epochs stay, and the changelog gets other records at the same offsets."""
    with ExitStack() as stack:
        node = Node(tmp_path, stack)
        with closing(Follower(node.connection.with_settings({"moldau.snapshot.interval.ms": "0"}))) as follower:
            node.back_up()
            follower.run()
            follower.standbys.finish([LOG], lambda: None)
            node.restore()
            follower.run()
            follower.run()
            if follows:
                wait_until(lambda: follower.standbys.follow(()) or "is dropped" in caplog.text)
            assert follower.take_over() is None
    assert "its changelog has lost records" in caplog.text


def test_an_idle_standby_is_kept_through_a_restart_of_the_broker(tmp_path):
    with ExitStack() as stack:
        node = Node(tmp_path, stack)
        with closing(Follower(node.connection.with_settings({"moldau.snapshot.interval.ms": "0"}))) as follower:
            wait_until(lambda: follower.standbys._read([LOG]))
            node.start("data")
            wait_until(lambda: not follower.standbys._read([LOG]))
            wait_until(lambda: follower.standbys._read([LOG]), "it has caught up again")
            assert follower.take_over() == [5] * 20


def test_a_standby_of_a_recreated_changelog_is_not_used(connection, caplog):
    with closing(Follower(connection)) as follower:
        Admin(Connection.build(connection.bootstrap, "")).delete_topic(LOG[0])
        make_topic(connection.bootstrap, LOG[0], 1)
        wait_until_served(connection.bootstrap, LOG[0], 1)
        assert follower.take_over() is None
    assert "its changelog has lost records, or was created again" in caplog.text


def test_a_standby_that_has_missed_deleted_records_is_not_used(connection, caplog):
    with closing(Follower(connection)) as follower:
        Admin(plain := Connection.build(connection.bootstrap, "")).alter_topic(
            LOG[0], {"cleanup.policy": "delete"}, [], validate_only=False
        )
        follower.run()
        delete_records(plain, {LOG: -1})
        assert follower.take_over() is None
    assert "its changelog has no offset" in caplog.text


def test_a_standby_that_may_have_missed_tombstones_is_not_used(connection, monkeypatch, caplog):
    with closing(Follower(connection)) as follower:
        later_s = time.time() + 13 * 3600
        monkeypatch.setattr(standbys, "time", type("Clock", (), {"time": lambda: later_s, "monotonic": time.monotonic}))
        assert follower.take_over() is None
    assert "delete.retention.ms" in caplog.text


def test_a_changelog_of_other_aggregates_is_left_to_the_restore(connection, caplog):
    with closing(Follower(connection, n=sum(col("value").str.len_chars()))) as follower:
        assert follower.take_over() is None
    assert "is dropped, because it holds" in caplog.text
