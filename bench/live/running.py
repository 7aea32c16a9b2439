"""Starts a case's program, sends it live input, and measures it from outside its process."""

from __future__ import annotations

import json
import random
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from itertools import groupby
from pathlib import Path
from statistics import quantiles
from typing import NamedTuple

from confluent_kafka import Consumer, KafkaException, TopicPartition
from confluent_kafka.admin import NewTopic

from bench.applications import PATIENCE_S, ROOT, running
from bench.live.case import CAPTURE, CAPTURE_ALONE, KAFKA_STREAMS, PATHWAY, QUIX, STEPS, Case
from bench.live.delays import DelayTracker, result_row
from bench.live.inputs import TopicWriter, Write, database_writer
from bench.live.workloads import RECORDS_PER_WRITE, Change, Workload, workload_of
from bench.peers.installation import kafka_streams_command, pathway_command, quix_command
from bench.sides import ClientFailed, Usage
from bench.views.running import cpu_seconds
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.process import CLOCK_TICKS
from tests.support.wire.connection import Wire
from tests.support.wire.topic_admin import admin_client, wait_until_served

_BATCHED_PER_S = 100  # At lower rates, each record is written alone.
_LEAD_IN_S = 0.3  # unmeasured input before each round, because the program has been idle
_RESULT_TIMEOUT_S = 60.0
_POLL_S = 0.1


class Sample(NamedTuple):
    p50_ms: float
    p99_ms: float
    usage: Usage


@dataclass
class LiveRun:
    """A running case. One thread writes its input and reads its results."""

    case: Case
    directory: Path
    processes: list[subprocess.Popen[bytes]]
    workload: Workload
    write: Write
    consumer: Consumer
    tracker: DelayTracker = field(default_factory=DelayTracker)

    def load(self) -> None:
        """Create all keys, and check all views. Only the live views are read afterwards."""
        quiet = self._partitions(self.workload.quiet_views)
        self.consumer.incremental_assign(self._partitions(self.workload.live_views) + quiet)
        for _, changes in groupby(self.workload.initial_changes(), lambda change: change.table):
            self._send(list(changes))
        self._await_results(PATIENCE_S)
        self.consumer.incremental_unassign(quiet)

    def measure(self, seconds: float) -> Sample:
        """Send live input for this time. Raise ClientFailed unless the views then become correct."""
        self._send_for(_LEAD_IN_S)
        begun_s = time.monotonic()
        self.tracker.measure_from(begun_s)
        cpu_s = self._cpu_seconds()
        self._send_for(seconds)
        usage = Usage(time.monotonic() - begun_s, self._cpu_seconds() - cpu_s)
        self.tracker.measure_until(time.monotonic())
        self._await_results(_RESULT_TIMEOUT_S, keeps_sending=self.workload.waits_for_time)
        percentiles = quantiles(self.tracker.delays_s, n=100)
        return Sample(percentiles[49] * 1000, percentiles[98] * 1000, usage)

    def await_members(self, bootstrap: str) -> None:
        """Wait until each process owns partitions."""
        admin = admin_client(bootstrap)
        deadline_s = time.monotonic() + PATIENCE_S
        while not self._has_exited() and time.monotonic() < deadline_s:
            with suppress(KafkaException):  # the group does not exist yet
                members = admin.describe_consumer_groups([self.case.name])[self.case.name].result().members
                if sum(bool(member.assignment.topic_partitions) for member in members) == len(self.processes):
                    return
            time.sleep(_POLL_S)
        raise self._failure("a process has no partitions")

    def _send_for(self, seconds: float) -> None:
        begun_s = time.monotonic()
        rate = self.case.records_per_s
        size = RECORDS_PER_WRITE if rate >= _BATCHED_PER_S else 1
        for number in range(0, int(seconds * rate), size):
            # Single records are sent at uneven intervals, so that they do not stay in step with the commits.
            due = number + (random.random() if size == 1 else 0)
            while (left_s := begun_s + due / rate - time.monotonic()) > 0:
                self._receive(left_s + 0.001)  # librdkafka rounds down to milliseconds, and would not wait at all
            self._send([self.workload.next_change() for _ in range(size)])
            self._receive(0)

    def _send(self, changes: Sequence[Change]) -> None:
        for change in changes:
            self.tracker.sent(change.results, time.monotonic())
        self.write(changes)

    def _receive(self, timeout_s: float) -> None:
        """Wait for a result record, and pass all that have arrived to the tracker."""
        first = self.consumer.poll(timeout_s)
        if first is None:
            return
        messages = [first, *self.consumer.consume(1000, 0)]
        now_s = time.monotonic()
        for message in messages:
            if message.error():
                raise self._failure(f"a result could not be read: {message.error()}")
            if row := result_row(message.topic().rpartition(".")[2], message.value()):
                self.tracker.received(row, now_s)

    def _await_results(self, timeout_s: float, *, keeps_sending: bool = False) -> None:
        """Wait until all views are correct. With `keeps_sending`, send more until each measured record has a result.

        A step that waits for event time would otherwise hold its last results until the input has become idle.
        """
        deadline_s = time.monotonic() + timeout_s
        while self.tracker.unanswered if keeps_sending else not self.tracker.is_complete():
            if self._has_exited() or time.monotonic() > deadline_s:
                differences = self.tracker.differences()
                raise self._failure(f"{len(differences)} rows are wrong, such as {differences[:3]}")
            (self._send_for if keeps_sending else self._receive)(_POLL_S)

    def _partitions(self, views: Sequence[str]) -> list[TopicPartition]:
        numbers = range(self.case.partitions)
        return [TopicPartition(self.case.topic(view), number, 0) for view in views for number in numbers]

    def _cpu_seconds(self) -> float:
        return sum(tree_cpu_seconds(process.pid) for process in self.processes)

    def _has_exited(self) -> bool:
        return any(process.poll() is not None for process in self.processes)

    def _failure(self, problem: str) -> ClientFailed:
        logs = [*self.directory.glob("*.log"), *self.directory.glob("*/*.log")]
        tails = "\n".join(log.read_text(errors="replace")[-4000:] for log in logs)
        return ClientFailed(f"{self.case.name}: {problem}. Its logs end with:\n{tails}")


def tree_cpu_seconds(pid: int) -> float:
    """Return the CPU time of all threads of a process, and of its running and ended descendants."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    seconds = cpu_seconds(pid) + sum(map(int, fields[13:15])) / CLOCK_TICKS
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(OSError, ClientFailed):  # the thread or the child has just ended
            seconds += sum(tree_cpu_seconds(int(child)) for child in (thread / "children").read_text().split())
    return seconds


def new_broker(directory: Path) -> MoldauBroker:
    """Return a broker that runs the code of this checkout, even if another one is installed."""
    broker = MoldauBroker(directory)
    broker.source = ROOT
    return broker


@contextmanager
def loaded_run(broker: MoldauBroker, case: Case, profile: str = "") -> Iterator[LiveRun]:
    """Create a case's topics, start its program, and load its initial rows. Only the first process gets `profile`."""
    bootstrap = broker.bootstrap
    directory = broker.directory / case.name
    directory.mkdir()
    workload = workload_of(case)
    _create_topics(bootstrap, case, workload)
    with ExitStack() as stack:
        if case.job == CAPTURE:
            write = stack.enter_context(database_writer(bootstrap, case, directory))
        else:
            write = TopicWriter(stack.enter_context(Wire(broker.host, broker.port)), case)
        processes = []
        for number in range(0 if case.engine == CAPTURE_ALONE else case.processes):
            log = directory / f"process-{number}" / "program.log"
            log.parent.mkdir()
            processes.append(stack.enter_context(running(_command(bootstrap, case, "" if number else profile), log)))
        settings = {"group.id": "-", "enable.auto.commit": False, "isolation.level": "read_committed"}
        consumer = stack.enter_context(closing(Consumer({"bootstrap.servers": bootstrap, **settings})))
        run = LiveRun(case, directory, processes, workload, write, consumer)
        if case.processes > 1:
            run.await_members(bootstrap)
        run.load()
        yield run


def _create_topics(bootstrap: str, case: Case, workload: Workload) -> None:
    """Create the inputs and outputs. Generated input is not synced, because that would cost a sync for each record."""
    policy = "delete" if case.job in STEPS else "compact"
    configs = {view: {"cleanup.policy": policy} for view in workload.live_views + workload.quiet_views}
    for table in workload.tables:
        configs[table] = {} if case.job == CAPTURE else {"moldau.durability": "page-cache"}
    topics = [NewTopic(case.topic(name), case.partitions, config=config) for name, config in configs.items()]
    admin = admin_client(bootstrap)
    for created in admin.create_topics(topics).values():
        created.result(PATIENCE_S)
    for table in workload.tables:
        wait_until_served(bootstrap, case.topic(table), case.partitions)


def _command(bootstrap: str, case: Case, profile: str) -> list[str]:
    if case.engine == PATHWAY:
        return [*pathway_command("pathway_live.py"), bootstrap, case.job, case.prefix]
    if case.engine == QUIX:
        return [*quix_command("quix_live.py"), bootstrap, case.name, case.prefix]
    if case.engine == KAFKA_STREAMS:
        return [*kafka_streams_command(), bootstrap, case.name, case.prefix]
    return [sys.executable, "-m", "bench.live.program", bootstrap, json.dumps(case), profile]
