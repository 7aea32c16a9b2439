"""Sink tasks whose target is away, and sinks that buffer."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from dataclasses import dataclass, field

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.connect import BatchingSink, Offsets, SinkRecord, TargetUnavailable, TopicPartition
from moldau.connect.batching import Reject
from moldau.connect.runtime.sink import call_watch, sink_task
from moldau.connect.runtime.tasks import TaskState
from moldau.connect.runtime.views import task_view
from tests.support.apps.connect_rig import ConnectRig
from tests.support.clients.producing import ProducerRecord, produce
from tests.support.scale import only_in_prove
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.slow


@dataclass
class Target:
    away_in: set[str] = field(default_factory=set)  # the methods that fail
    retry_after_s: float = 1.0  # long enough for the task to pause its partitions
    failures: int = 0
    offsets: dict[TopicPartition, int] = field(default_factory=dict)
    opened: int = 0
    buffered: int = 0
    is_due: bool = False
    values: list[int] = field(default_factory=list)

    def reach(self, method: str) -> None:
        if method in self.away_in:
            self.failures += 1
            raise TargetUnavailable(f"no {method}", self.retry_after_s)


class Buffering(BatchingSink):
    """Writes when it drains or when the test says so, and only then rejects negative numbers."""

    target = Target()

    def start(self) -> None:
        self.target.reach("start")
        self.batches: list[tuple[Sequence[SinkRecord], Reject]] = []

    def open(self, partitions: Sequence[TopicPartition]) -> Offsets:
        self.target.reach("open")
        self.target.opened += 1
        return self.target.offsets

    def put(self, records: Sequence[SinkRecord]) -> None:
        self.target.reach("put")
        self.batches.append((records, self.reject))
        self.target.buffered += len(records)

    def tick(self) -> bool:
        self.target.reach("tick")
        return self.target.is_due

    def flush(self, written: Offsets) -> Offsets:
        self.target.reach("flush")
        if not (self.draining or self.target.is_due):
            return {}
        for records, reject in self.batches:
            for index, record in enumerate(records):
                if record.value < 0:
                    reject(index, "it is negative")
                else:
                    self.target.values.append(record.value)
        self.batches.clear()
        return written

    def close(self, partitions: Sequence[TopicPartition]) -> None:
        self.batches.clear()


@pytest.fixture
def target(monkeypatch: pytest.MonkeyPatch) -> Target:
    monkeypatch.setattr(Buffering, "target", Target())
    return Buffering.target


def config(**more: str) -> dict[str, str]:
    return {"name": "out", "connector.class": f"{__name__}:Buffering", "topics": "lines", **more}


def write_numbers(rig: ConnectRig, numbers: Sequence[int], topic: str = "lines", partitions: int = 1) -> None:
    records = [ProducerRecord(b"%d" % number, partition=number % partitions) for number in numbers]
    produce(rig.connection, topic, records)


def test_it_waits_in_its_group_and_reads_nothing_more(rig: ConnectRig, target: Target) -> None:
    """Partitions that were fetched but never read before the pause must lose nothing either."""
    make_topic(rig.connection.bootstrap, "wide", 4)
    write_numbers(rig, range(40), "wide", partitions=4)
    target.away_in = {"put"}
    target.is_due = True
    target.retry_after_s = 0.4
    with rig.worker() as worker:
        (task,) = worker.create(config(topics="wide", **{"consumer.override.max.poll.records": "2"})).tasks
        wait_until(lambda: target.failures >= 4)
        assert (task.state, task.trace) == (TaskState.RUNNING, "waiting for the target: no put")
        assert task_view(task).progress.wait == "outage"
        assert [group.state.lower() for group in Admin(rig.connection).groups()] == ["stable"]
        task.is_paused = True
        wait_until(lambda: task.state is TaskState.PAUSED)
        target.away_in = {"tick"}
        task.is_paused = False
        wait_until(lambda: "no tick" in task.trace)
        assert target.buffered == 2
        target.away_in = set()
        wait_until(lambda: len(target.values) >= 40 and not task.trace)
        assert task.restarts == 0
    assert sorted(target.values) == list(range(40))


def test_an_outage_outlasts_the_poll_interval_and_a_rebalance(rig: ConnectRig, target: Target) -> None:
    make_topic(rig.connection.bootstrap, "wide", 4)
    write_numbers(rig, range(40), "wide", partitions=4)
    target.away_in = {"put"}
    target.is_due = True
    limits = {f"consumer.override.{name}.ms": "6000" for name in ("max.poll.interval", "session.timeout")}
    with rig.worker() as worker, rig.worker() as other:
        (task,) = worker.create(config(topics="wide", **limits)).tasks
        wait_until(lambda: target.failures >= 12)  # a second apart
        assert target.opened == 1
        other.create(config(topics="wide", **limits))
        wait_until(lambda: target.opened >= 3)
        target.away_in = set()
        wait_until(lambda: len(target.values) >= 40)
        assert task.restarts == 0
    assert sorted(target.values) == list(range(40))


def test_start_and_open_are_repeated_and_the_sinks_offsets_apply(rig: ConnectRig, target: Target) -> None:
    write_numbers(rig, range(5))
    target.away_in, target.offsets = {"start", "open"}, {TopicPartition("lines", 0): 3}
    target.retry_after_s = 0.3
    with rig.worker() as worker:
        (task,) = worker.create(config()).tasks
        wait_until(lambda: "no start" in task.trace)
        target.away_in = {"open"}
        target.retry_after_s = 1.0
        wait_until(lambda: "no open" in task.trace)
        target.away_in = set()
        wait_until(lambda: target.buffered == 2)
        assert (target.values, task.restarts) == ([], 0)
    assert target.values == [3, 4]  # written when it stopped


def test_a_stop_during_an_outage_commits_nothing_unwritten(rig: ConnectRig, target: Target) -> None:
    write_numbers(rig, [1, -2, 3])
    tolerant = config(**{"errors.tolerance": "all", "errors.deadletterqueue.topic.name": "dead"})
    target.away_in = {"flush"}
    target.retry_after_s = 3600
    with rig.worker() as worker:
        (task,) = worker.create(tolerant).tasks
        wait_until(lambda: "no flush" in task.trace)
    target.away_in = set()
    task = rig.once(tolerant)
    assert (target.values, rig.values("dead"), task.records, task.skipped) == ([1, 3], [b"-2"], 2, 1)


def test_a_late_rejection_fails_an_intolerant_task(rig: ConnectRig, target: Target) -> None:
    write_numbers(rig, [1, -2])
    assert rig.once(config()).trace.startswith("lines-0, offset 1: the target rejects it: it is negative")


def test_once_does_not_wait_forever(rig: ConnectRig, target: Target, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sink_task, "_ONCE_SILENCE_S", 0.1)
    target.away_in = {"start"}
    assert "the target is still unavailable" in rig.once(config()).trace


@pytest.mark.parametrize("blocked", ["start", "put", "flush", *only_in_prove("open", "tick")])
def test_a_call_that_does_not_return_is_reported(
    rig: ConnectRig, target: Target, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, blocked: str
) -> None:
    reached = threading.Event()
    thawed = threading.Event()

    def reach(method: str) -> None:
        if method == blocked:
            reached.set()
            thawed.wait()

    monkeypatch.setattr(call_watch, "_CHECK_S", 0.05)
    monkeypatch.setattr(target, "reach", reach)
    target.is_due = True
    write_numbers(rig, [1])
    with rig.worker() as worker:
        (task,) = worker.create(config()).tasks
        try:
            wait_until(lambda: reached.is_set() and "no response" in task.trace and "no response" in caplog.text)
            assert task.state is not TaskState.FAILED
        finally:
            thawed.set()
        wait_until(lambda: target.values == [1] and not task.trace)
