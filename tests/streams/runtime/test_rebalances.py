"""What a rebalance and added partitions do to a running program, on a broker in this process."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.groups.group_admin import CLASSIC, describe_group
from moldau.client.pipeline.reports import Guarantee, weakest_consistency
from moldau.streams import App, col, count
from moldau.streams.editing.errors import ProgramChanged
from moldau.streams.engine.engine import StreamEngine
from moldau.streams.engine.handover import Handover
from moldau.streams.errors import KeysMoved
from moldau.streams.runtime import membership
from moldau.streams.runtime.assignors import STRATEGY
from moldau.streams.runtime.edits.edit_guard import EditPolicy
from moldau.streams.runtime.membership import GroupMembership
from moldau.streams.runtime.status import ProgramStatus
from moldau.streams.runtime.worker import StreamWorker
from moldau.streams.runtime.writing.transactional_writer import TransactionalWriter
from moldau.worker.shutdown import ShutdownFlag
from tests.streams.brokers import small_broker
from tests.support.brokers.threaded_broker import SMALL_INTERNAL_TOPICS, ThreadedBroker
from tests.support.clients.producing import ProducerRecord, produce
from tests.support.peer import ApacheKafka
from tests.support.scale import only_in_prove, proving
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic, wait_until_served

QUICK = {"heartbeat.interval.ms": "200"}  # a member learns of a rebalance with its next heartbeat


class Running:
    def __init__(
        self,
        connection: Connection,
        *,
        by_key: bool = False,
        joins: bool = False,
        keep_state: bool = False,
        copies: bool = False,
        deduplicates: bool = False,
    ) -> None:
        self.app = App("test")
        words = self.app.stream("words", value=str)
        if deduplicates:
            words = words.deduplicate("value", within=timedelta(hours=1))
        if joins:
            words = words.join(self.app.table("lengths", value=int), on="value", prefix="length_")
        (words.group_by_key() if by_key else words.group_by("value")).aggregate("counts", n=count())
        if copies:
            self.app.table("lengths", value=int).to("copies")
        self.stopping = ShutdownFlag()
        edits = EditPolicy.of_call(rebuild=False, keep_state=keep_state)
        self.worker = StreamWorker(self.app.plan(), connection, self.stopping, edits=edits)
        self.app.attach(lambda: self.worker.engine)
        self.failures: list[Exception] = []

    def run(self) -> None:
        try:
            self.worker.run()
        except Exception as error:
            self.failures.append(error)

    @property
    def tasks(self) -> dict[Any, Any]:
        """An object for each open partition that is replaced when its task is opened again."""
        if (engine := self.worker.engine) is None:
            return {}
        places = list(engine._open)
        states = {(engine.plan.tables[name].repartition, at): table for (name, at), table in engine.tables.items()}
        for topic, stage in list(engine._sources.items()):
            states |= {(topic, at): copiers for at, copiers in list(stage.copies.items())}
        return {place: states.get(place) for place in places}

    @property
    def total(self) -> int:
        return sum(row["n"] for row in self.app.view("counts").rows())


@contextmanager
def running(connection: Connection, **options: bool) -> Iterator[Running]:
    found = Running(connection, **options)
    thread = threading.Thread(target=found.run)
    thread.start()
    try:
        yield found
    finally:
        found.stopping.request()
        thread.join(60)


def write_words(address: str) -> None:
    words = [f"w{number % 20}" for number in range(100)]
    produce(address, "words", [ProducerRecord(word, key=word) for word in words])


@pytest.mark.slow
@pytest.mark.parametrize("strategy", ["cooperative-sticky", *only_in_prove("range")])
def test_tasks_that_stay_continue_even_if_a_commit_meets_a_new_generation(
    strategy: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(membership, "_RESTORE_SLICE_S", 0.0)
    with small_broker(tmp_path) as broker:
        address = f"127.0.0.1:{broker.port}"
        connection = Connection.build(address, "", overrides=QUICK | {STRATEGY: strategy})
        make_topic(address, "words", 4)
        with running(connection) as first:
            write_words(address)
            wait_until(lambda: first.total == 100)
            session = first.worker.session
            before = first.tasks
            assert session is not None
            stale = [] if strategy == "range" else [session.group.metadata()]
            with running(connection) as second:
                wait_until(lambda: len(first.tasks) == len(second.tasks) == 4)
                kept = first.tasks

                def send_offsets(positions: Any, group: Any) -> None:
                    if stale:
                        TransactionalWriter.send_offsets(session.writer, positions, stale.pop())
                        raise AssertionError("the broker has accepted an old generation")
                    TransactionalWriter.send_offsets(session.writer, positions, group)

                monkeypatch.setattr(session.writer, "send_offsets", send_offsets)
                write_words(address)
                wait_until(lambda: first.total + second.total == 200 or first.failures)
            write_words(address)
            wait_until(lambda: len(first.tasks) == 8 and first.total == 300)
            assert (stale, first.failures, second.failures) == ([], [], [])
            assert first.worker.session is session
            assert all(first.tasks[place] is before[place] for place in kept)


@pytest.mark.slow
def test_a_consistent_program_runs_in_one_process_and_another_takes_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with small_broker(tmp_path) as broker:
        address = f"127.0.0.1:{broker.port}"
        connection = Connection.build(address, "", overrides=QUICK | {"moldau.consistent": "true"})
        make_topic(address, "words", 4)
        with running(connection) as first, ExitStack() as stack:
            write_words(address)
            wait_until(lambda: first.total == 100)
            second = stack.enter_context(running(connection))

            def has_settled() -> bool:
                members = describe_group(first.worker.connection, "test", CLASSIC).members
                is_divided = [len(member.assignment) for member in members] == [2, 2]
                return is_divided and second.worker.session.group.is_running

            wait_until(has_settled)
            assert (len(first.tasks), len(second.tasks)) == (8, 0)
            early_work = Mock()
            monkeypatch.setattr(second.worker.session, "work_for_an_interval", early_work)
            monkeypatch.setattr(membership, "_RESTORE_SLICE_S", 0.0)
            first.stopping.request()
            write_words(address)
            wait_until(lambda: second.total == 200)
        early_work.assert_not_called()
        assert first.failures == second.failures == []


@pytest.mark.slow
def test_a_spare_names_its_guarantee_without_weakening_the_programs(tmp_path: Path) -> None:
    with small_broker(tmp_path) as broker:
        address = f"127.0.0.1:{broker.port}"
        connection = Connection.build(address, "", overrides=QUICK | {"moldau.consistent": "true"})
        for topic in ("words", "lengths", "copies"):
            make_topic(address, topic, 2)
        with running(connection, copies=True) as first, running(connection, copies=True) as second:
            statuses = [ProgramStatus(process.worker, None) for process in (first, second)]
            reports = {}

            def has_both_roles() -> bool:
                current = (status.report() for status in statuses)
                reports.update((report.consistency.is_spare, report) for report in current if report.consistency)
                return len(reports) == 2

            wait_until(has_both_roles, state=lambda: (reports, first.failures))
    assert reports[True].consistency.guarantee is Guarantee.OFFSETS
    assert weakest_consistency([reports[True], reports[False]]) == reports[False].consistency


@pytest.mark.slow
def test_a_consistent_process_waits_outside_the_group_of_a_default_one(tmp_path: Path, caplog) -> None:
    with small_broker(tmp_path) as broker:
        address = f"127.0.0.1:{broker.port}"
        connection = Connection.build(address, "", overrides=QUICK)
        make_topic(address, "words", 4)
        with running(connection) as first:
            write_words(address)
            wait_until(lambda: first.total == 100)
            rebalances = first.worker.engine.clock.rebalances
            with running(connection.with_settings({"moldau.consistent": "true"})) as second:
                wait_until(lambda: "another value of moldau.consistent" in caplog.text)
                assert first.worker.engine.clock.rebalances == rebalances
                first.stopping.request()
                wait_until(lambda: second.total == 100)


@pytest.mark.slow
@pytest.mark.parametrize("missed", ["its expiry", "a generation"])
def test_a_member_that_missed_something_during_a_rebalance_keeps_no_task(
    missed: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    revoke = GroupMembership._revoke

    def revoke_and_expire(group: GroupMembership, *arguments: Any) -> None:
        revoke(group, *arguments)
        if missed == "its expiry":
            group._joined_as = "expired"
        else:  # as if another member had committed meanwhile
            group._stored_offsets = dict.fromkeys(group._stored_offsets, 1 << 40)

    monkeypatch.setattr(GroupMembership, "_revoke", revoke_and_expire)
    with small_broker(tmp_path) as broker:
        address = f"127.0.0.1:{broker.port}"
        connection = Connection.build(address, "", overrides=QUICK | {STRATEGY: "range"})
        make_topic(address, "words", 2)
        with running(connection) as first:
            wait_until(lambda: len(first.tasks) == 4)
            before = first.tasks
            with running(connection) as second:
                wait_until(lambda: len(first.tasks) == len(second.tasks) == 2)
                # With a new session, the old engine is visible for a moment.
                wait_until(lambda: (tasks := first.tasks) and not any(task is before[at] for at, task in tasks.items()))


@pytest.mark.slow
def test_a_commit_has_the_offsets_of_paused_partitions(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[set[str]] = []
    send_offsets = TransactionalWriter.send_offsets

    def observed(writer: TransactionalWriter, positions: Any, group: Any) -> None:
        sent.append({each.topic for each in positions})
        send_offsets(writer, positions, group)

    monkeypatch.setattr(TransactionalWriter, "send_offsets", observed)
    monkeypatch.setattr(StreamEngine, "ready", lambda _, topic, _partition: topic == "words")
    with small_broker(tmp_path) as broker:
        address = f"127.0.0.1:{broker.port}"
        make_topic(address, "words", 1)
        write_words(address)
        with running(Connection.build(address, "")):
            wait_until(lambda: sent)
    assert sent[0] == {"words", "test-counts-repartition"}


@pytest.mark.slow
@pytest.mark.parametrize("by_key", [False, True])
def test_added_partitions_never_split_a_count(by_key: bool, tmp_path: Path) -> None:
    with small_broker(tmp_path) as broker:
        address = f"127.0.0.1:{broker.port}"
        connection = Connection.build(address, "")
        make_topic(address, "words", 2)
        with running(connection, by_key=by_key) as program:
            write_words(address)
            wait_until(lambda: program.total == 100)
            Admin(connection).add_partitions("words", 3, validate_only=False)
            wait_until_served(address, "words", 3)
            write_words(address)
            wait_until(lambda: program.failures or program.total == 200)
            if by_key:
                assert isinstance(program.failures[0], KeysMoved)
                assert "words had 2 partitions and now has 3" in str(program.failures[0])
                assert program.worker.session is not None
                assert program.worker.session.fed["words"] == 100
            else:
                assert [row["n"] for row in program.app.view("counts").rows()] == [10] * 20


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "kind",
    [ThreadedBroker, pytest.param(ApacheKafka, marks=[pytest.mark.external, pytest.mark.prove])],
    ids=lambda k: k.name,
)
def test_a_joining_process_takes_only_its_share_of_all_topics(
    kind: type[ThreadedBroker | ApacheKafka], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    revoke = GroupMembership._revoke
    paused = []

    def observed(group: GroupMembership, *arguments: Any) -> None:
        was_running = group.owns_partitions
        revoke(group, *arguments)
        paused.append(was_running and not group.owns_partitions)

    monkeypatch.setattr(GroupMembership, "_revoke", observed)
    monkeypatch.setattr(membership, "_RESTORE_SLICE_S", 0.0)
    with kind(tmp_path / "broker", SMALL_INTERNAL_TOPICS) as broker, ExitStack() as stack:
        connection = Connection.build(broker.bootstrap, "", overrides=QUICK)
        make_topic(broker.bootstrap, "words", 6)
        make_topic(broker.bootstrap, "lengths", 2)
        producer = connection.producer({})
        for number in range(20):
            producer.produce("lengths", str(number), f"w{number}")
        assert producer.flush(30) == 0
        programs: list[Running] = []
        for size in (1, 2, 3) if proving() else (1, 2):
            before = [each.tasks for each in programs]
            programs.append(stack.enter_context(running(connection, joins=True)))
            write_words(broker.bootstrap)
            wait_until(lambda: sum(len(each.tasks) for each in programs) == 4 * 6 + 2 and programs[-1].tasks)
            wait_until(lambda: sum(each.total for each in programs) == 100 * len(programs))
            for program in programs:
                numbers = {partition for _, partition in program.tasks}
                assert len(numbers) == 6 // size
                assert len(program.tasks) == 4 * len(numbers) + len(numbers & {0, 1})
            for program, tasks in zip(programs, before, strict=False):
                assert all(task is tasks.get(place) for place, task in program.tasks.items())
        assert paused
        assert not any(paused)
        assert not any(each.failures for each in programs)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "is_stateless", "message"),
    [
        ({STRATEGY: "range"}, False, "has members that do not use partition.assignment.strategy=cooperative-sticky"),
        ({}, True, "by the partitions of each topic, but this process uses the partitions of test-counts-repartition"),
    ],
    ids=["assignor", "anchor"],
)
def test_a_process_waits_for_those_that_divide_the_tasks_differently(
    settings: dict[str, str], is_stateless: bool, message: str, tmp_path: Path
) -> None:
    with small_broker(tmp_path) as broker:
        address = f"127.0.0.1:{broker.port}"
        make_topic(address, "words", 2)
        old = App("test")
        if is_stateless:  # a version without the aggregation, which then has the most partitions
            make_topic(address, "test-counts-repartition", 3)
            old.stream("words", value=str).filter(col("value") == "").to("none")
        else:
            old.stream("words", value=str).group_by("value").aggregate("counts", n=count())
        stopping = ShutdownFlag()
        worker = StreamWorker(old.plan(), Connection.build(address, "", overrides=QUICK | settings), stopping)
        thread = threading.Thread(target=worker.run)
        thread.start()
        try:
            write_words(address)
            wait_until(lambda: worker.session and worker.session.fed["words"] == 100)
            with running(Connection.build(address, "", overrides=QUICK), keep_state=is_stateless) as new:
                wait_until(lambda: (problem := new.worker.problem) and message in problem.message)
                assert not new.tasks
                stopping.request()
                thread.join(60)
                write_words(address)
                wait_until(lambda: new.total == (100 if is_stateless else 200) and new.worker.problem is None)
        finally:
            stopping.request()
            thread.join(60)


@pytest.mark.slow
def test_an_idle_program_renews_its_offsets(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    renewed: list[set[str]] = []
    committed = GroupMembership.committed

    def observed(group: GroupMembership, positions: Any) -> None:
        renewed.append({each.topic for each in positions})
        committed(group, positions)

    monkeypatch.setattr(GroupMembership, "committed", observed)
    monkeypatch.setattr(membership, "_RENEW_OFFSETS_S", 0.1)
    with small_broker(tmp_path) as broker:
        address = f"127.0.0.1:{broker.port}"
        make_topic(address, "words", 1)
        with running(Connection.build(address, "")):
            wait_until(lambda: len(renewed) >= 5)
    assert renewed[-1] == {"words", "test-counts-repartition"}


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["takes over", "is abandoned", "finds records"])
def test_a_version_without_a_step_changes_nothing_until_the_old_version_has_stopped(
    ending, tmp_path, caplog, monkeypatch
):
    """The old version would send records to partitions of that step which nobody reads."""
    with small_broker(tmp_path) as broker:
        address = f"127.0.0.1:{broker.port}"
        connection = Connection.build(address, "", overrides=QUICK)
        make_topic(address, "words", 4)
        with running(connection, deduplicates=True) as old:
            write_words(address)
            wait_until(lambda: old.total == 20)
            with running(connection) as new:
                wait_until(lambda: "the edit waits until the other processes of test have stopped" in caplog.text)
                if ending == "finds records":  # The step is not ready, so its records stay in its topic.
                    monkeypatch.setattr(StreamEngine, "ready", lambda _, topic, _partition: topic == "words")
                    monkeypatch.setattr(Handover, "local", lambda *_: set())
                produce(address, "words", [ProducerRecord(f"x{at}", key=f"x{at}") for at in range(30)])
                wait_until(lambda: old.worker.session.fed["words"] == 130)
                if ending != "finds records":
                    wait_until(lambda: old.total == 50)
                if ending != "is abandoned":
                    old.stopping.request()
                    wait_until(lambda: new.failures or new.total == 50)
        assert list(map(type, new.failures)) == [ProgramChanged] * (ending == "finds records")
        if ending != "takes over":
            monkeypatch.undo()
            with running(connection, deduplicates=True) as again:
                wait_until(lambda: again.failures or again.total == 50)
            assert not again.failures


@pytest.mark.slow
@pytest.mark.old_defaults  # the set 0.7 has the setting
@pytest.mark.parametrize("has_standbys", [False, True])
def test_a_version_with_an_added_step_waits_only_with_the_setting(has_standbys, tmp_path, caplog):
    with small_broker(tmp_path) as broker:
        address = f"127.0.0.1:{broker.port}"
        connection = Connection.build(address, "", overrides=QUICK)
        make_topic(address, "words", 4)
        with running(connection) as old:
            write_words(address)
            wait_until(lambda: old.total == 100)
            settings = {"moldau.standby": "true"} if has_standbys else {}
            with running(connection.with_settings(settings), deduplicates=True, keep_state=True) as new:
                wait_until(lambda: new.tasks or "the edit waits" in caplog.text)
                assert bool(new.tasks) != has_standbys
                assert ("adds a step while the old one runs" in caplog.text) != has_standbys
