"""What a rebalance and added partitions do to a running program, on a broker in this process."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Producer

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.streams import App, count
from moldau.streams.engine.engine import StreamEngine
from moldau.streams.errors import KeysMoved
from moldau.streams.runtime import membership
from moldau.streams.runtime.membership import GroupMembership
from moldau.streams.runtime.transactional_writer import TransactionalWriter
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.support.brokers.in_process import InProcessBroker
from tests.support.wire.topic_admin import make_topic, wait_until_served


class Running:
    def __init__(self, connection: Connection, *, by_key: bool = False) -> None:
        self.app = App("test")
        words = self.app.stream("words", value=str)
        (words.group_by_key() if by_key else words.group_by("value")).aggregate("counts", n=count())
        self.stopping = ShutdownFlag()
        self.worker = StreamWorker(self.app.plan(), connection, self.stopping)
        self.app.attach(lambda: self.worker.engine)
        self.failures: list[Exception] = []

    def run(self) -> None:
        try:
            self.worker.run()
        except Exception as error:
            self.failures.append(error)

    @property
    def tasks(self) -> dict[Any, Any]:
        return {} if self.worker.engine is None else dict(self.worker.engine._tasks)

    @property
    def total(self) -> int:
        return sum(row["n"] for row in self.app.view("counts").rows())


@contextmanager
def running(connection: Connection, *, by_key: bool = False) -> Iterator[Running]:
    found = Running(connection, by_key=by_key)
    thread = threading.Thread(target=found.run)
    thread.start()
    try:
        yield found
    finally:
        found.stopping.request()
        thread.join(60)


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def produce(address: str) -> None:
    producer = Producer({"bootstrap.servers": address})
    for number in range(100):
        producer.produce("words", f"w{number % 20}", f"w{number % 20}")
    assert producer.flush(30) == 0


@pytest.mark.slow
@pytest.mark.parametrize("strategy", ["range", "cooperative-sticky"])
def test_tasks_that_stay_continue_even_if_a_commit_meets_a_new_generation(
    strategy: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(membership, "_RESTORE_SLICE_S", 0.0)
    with InProcessBroker(tmp_path) as broker:
        address = f"127.0.0.1:{broker.port}"
        connection = Connection.build(address, "", overrides={"partition.assignment.strategy": strategy})
        make_topic(address, "words", 4)
        with running(connection) as first:
            produce(address)
            until(lambda: first.total == 100)
            session, before = first.worker.session, first.tasks
            assert session is not None
            stale = [] if strategy == "range" else [session.group.metadata()]
            with running(connection) as second:
                until(lambda: len(first.tasks) == len(second.tasks) == 4)
                kept = first.tasks

                def send_offsets(positions: Any, group: Any) -> None:
                    if stale:
                        session.writer._producer.send_offsets_to_transaction(positions, stale.pop(), 30)
                        raise AssertionError("the broker has accepted an old generation")
                    TransactionalWriter.send_offsets(session.writer, positions, group)

                monkeypatch.setattr(session.writer, "send_offsets", send_offsets)
                produce(address)
                until(lambda: first.total + second.total == 200 or first.failures)
            produce(address)
            until(lambda: len(first.tasks) == 8 and first.total == 300)
            assert (stale, first.failures, second.failures) == ([], [], [])
            assert first.worker.session is session
            assert all(first.tasks[place] is before[place] for place in kept)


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
            group.stored_offsets = dict.fromkeys(group.stored_offsets, 1 << 40)

    monkeypatch.setattr(GroupMembership, "_revoke", revoke_and_expire)
    with InProcessBroker(tmp_path) as broker:
        address = f"127.0.0.1:{broker.port}"
        connection = Connection.build(address, "")
        make_topic(address, "words", 2)
        with running(connection) as first:
            until(lambda: len(first.tasks) == 4)
            before = first.tasks
            with running(connection) as second:
                until(lambda: len(first.tasks) == len(second.tasks) == 2)
                # With a new session, the old engine is visible for a moment.
                until(lambda: (tasks := first.tasks) and not any(task is before[at] for at, task in tasks.items()))


@pytest.mark.slow
def test_a_commit_has_the_offsets_of_paused_partitions(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[set[str]] = []
    send_offsets = TransactionalWriter.send_offsets

    def observed(writer: TransactionalWriter, positions: Any, group: Any) -> None:
        sent.append({each.topic for each in positions})
        send_offsets(writer, positions, group)

    monkeypatch.setattr(TransactionalWriter, "send_offsets", observed)
    monkeypatch.setattr(StreamEngine, "_has_backlog", lambda _, place: place[0] != "words")
    with InProcessBroker(tmp_path) as broker:
        address = f"127.0.0.1:{broker.port}"
        make_topic(address, "words", 1)
        produce(address)
        with running(Connection.build(address, "")):
            until(lambda: sent)
    assert sent[0] == {"words", "test-counts-repartition"}


@pytest.mark.slow
@pytest.mark.parametrize("by_key", [False, True])
def test_added_partitions_never_split_a_count(by_key: bool, tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as broker:
        address = f"127.0.0.1:{broker.port}"
        connection = Connection.build(address, "")
        make_topic(address, "words", 2)
        with running(connection, by_key=by_key) as program:
            produce(address)
            until(lambda: program.total == 100)
            Admin(connection).add_partitions("words", 3, validate_only=False)
            wait_until_served(address, "words", 3)
            produce(address)
            until(lambda: program.failures or program.total == 200)
            if by_key:
                assert isinstance(program.failures[0], KeysMoved)
                assert "words had 2 partitions and now has 3" in str(program.failures[0])
                assert program.worker.session is not None
                assert program.worker.session.fed["words"] == 100
            else:
                assert [row["n"] for row in program.app.view("counts").rows()] == [10] * 20
