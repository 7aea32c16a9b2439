"""Every commit of a random program equals DuckDB at its offsets, with real processes on a real broker."""

from __future__ import annotations

import signal
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from random import Random

import pytest

from moldau.client.config import Connection
from moldau.client.groups.group_admin import CLASSIC, describe_group
from tests.streams.consistency.broker_commits import Transaction, read_transactions
from tests.streams.consistency.commits import Commit, CommitChecker, Partition
from tests.streams.consistency.workloads import WORKLOADS, Workload
from tests.streams.generated.runners import load_app
from tests.support import requirements
from tests.support.apps.stream_processes import BROKER, PARTITIONS, Program
from tests.support.brokers.broker_under_test import KINDS
from tests.support.brokers.earlier_releases import source_of
from tests.support.brokers.process import BrokerProcess
from tests.support.brokers.threaded_broker import SMALL_INTERNAL_TOPICS
from tests.support.peer import ApacheKafka
from tests.support.scale import seed_range
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire
from tests.support.wire.topic_admin import delete_records, make_topic

pytestmark = pytest.mark.prove

RELEASE_0_5 = "8e0d02014"
RELEASE_0_6 = "af202eb6b"
RECORDS = 140
# The records are years old, so retention must not run.
SETTINGS = {**BROKER, **SMALL_INTERNAL_TOPICS, "log.initial.task.delay.ms": "86400000"}
VIEW_CONFIGS = {"cleanup.policy": "compact", "min.compaction.lag.ms": str(10**12)}  # the check needs every record
# With these lines in a program, a few records are a step that takes several commits.
SMALL_HANDOVER = """
from unittest.mock import patch
patch.multiple("moldau.streams.engine.handover", _LIMIT_MIN_BYTES=300, _MEMORY_SHARE=1 << 40).start()
"""


class Group(ExitStack):
    """Runs the processes of a workload, and sends its input."""

    def __init__(self, broker: BrokerProcess, workload: Workload, directory: Path) -> None:
        super().__init__()
        self._workload = workload
        self._connection = Connection.build(broker.bootstrap, "")
        self._wire = self.enter_context(Wire("127.0.0.1", broker.port))
        self._path = directory / "generated_program.py"
        self._path.write_text(workload.text)
        self._app = load_app(workload.text, directory).name
        self._programs: list[Program] = []
        self._unsent = deque(workload.inputs)
        self._ends = Counter[Partition]()
        self._shared: list[range] = []  # the periods in which a process may not have had all partitions
        for topic in set(workload.views).union(*workload.views.values()):
            make_topic(broker.bootstrap, topic, PARTITIONS, VIEW_CONFIGS if topic in workload.views else {})
        self._producer = self._connection.producer({"enable.idempotence": True})

    def limit_handover(self) -> None:
        self._path.write_text(self._workload.text + SMALL_HANDOVER)

    def start(self, *release: Path, standby: bool = False) -> Program:
        log = self._path.with_name(f"process-{time.time_ns()}.log")
        flags = ["-X", "moldau.standby=true", "-X", f"state.dir={log.with_suffix('')}"] if standby else []
        paths = self._path.parent, *release
        program = Program(f"{self._path.stem}:app", self._connection.bootstrap, log, paths=paths, flags=flags)
        self.callback(program.end)
        self._programs.append(program)
        return program

    def send(self, count: int) -> None:
        for _ in range(min(count, len(self._unsent))):
            record = self._unsent.popleft()
            self._producer.produce(record.topic, record.value, record.key, record.partition, timestamp=record.timestamp)
            self._ends[record.topic, record.partition] += 1
        assert self._producer.flush(60) == 0

    def work(self, *counts: int) -> None:
        """Send these numbers of records, and wait each time until their offsets are committed."""
        for count in counts:
            self.send(count)
            self._wait_until(self._has_read_all)

    def expire(self) -> None:
        delete_records(self._connection, self._ends)

    def share(self, *, leaver: Program | None = None, since_ms: int | None = None) -> None:
        """Let a second process work for a while. Then kill `leaver`, or else the new process.

        Until the group notices the kill, the other process writes to repartition topics that nobody reads.
        """
        since_ms = _now_ms() if since_ms is None else since_ms
        producers = {transaction.producer_id for transaction in self._transactions()}
        added = self.start()
        self._wait_until(lambda: any(each.producer_id not in producers for each in self._transactions()))
        self.work(5, 10)
        self.send(10)
        self._programs.remove(leaver or added)
        (leaver or added).kill()
        killed_ms = _now_ms()
        self.work(15)
        self._wait_until(lambda: self._takeover_ms(since_ms, killed_ms))
        self._shared.append(range(since_ms, self._takeover_ms(since_ms, killed_ms)))

    def disturb(self, event: str, random: Random) -> None:
        """Add a process with standbys, and then stop, freeze or kill one while records arrive."""
        self._shared.append(range(_now_ms(), 1 << 62))
        added = self.start(standby=True)
        self._wait_until(lambda: "took over" in added.log)
        self.work(3, 6)
        self.send(6)
        if event == "freeze":
            leaver = random.choice(self._programs)
            leaver.signal(signal.SIGSTOP)
            self.work(4)
            self._wait_until(lambda: self._members() == 1)
            self.send(4)
            leaver.signal(signal.SIGCONT)  # It tries to commit what it had read.
            self._wait_until(lambda: self._members() == 2)
            self.work(4)
        self._programs.remove(leaver := random.choice(self._programs))
        if event == "kill":
            leaver.kill()
        else:
            assert leaver.stop() == 0
        self.work(6)

    def _members(self) -> int:
        return len(describe_group(self._connection, self._app, CLASSIC).members)

    def finish(self) -> CommitChecker:
        """Send the remaining records, stop the last process when its views are complete, and check all commits."""
        self.work(len(self._unsent))
        self._wait_until(self._is_complete)
        assert self._programs.pop().stop() == 0
        checker = self._replay(checks=True)
        checker.compare(self._workload.views)
        return checker

    def _is_complete(self) -> bool:
        with suppress(AssertionError):
            self._replay(checks=False).compare(self._workload.views)
            return True
        return False

    def _replay(self, *, checks: bool) -> CommitChecker:
        checker = CommitChecker(self._workload)
        ends = Counter[Partition]()
        for record in self._workload.inputs:
            checker.sent(record, ends[record.topic, record.partition])
            ends[record.topic, record.partition] += 1
        outputs = [(view, partition) for view in self._workload.views for partition in range(PARTITIONS)]
        for transaction in read_transactions(self._wire, outputs):
            is_alone = not any(transaction.time_ms in period for period in self._shared)
            checker.add(Commit(transaction.offsets, transaction.changes, checks and is_alone))
        return checker

    def _takeover_ms(self, since_ms: int, killed_ms: int) -> int:
        """Return the time by which the survivor had committed all offsets of the killed process, or 0."""
        owners: dict[Partition, int] = {}
        for producer_id, time_ms, offsets, _ in self._transactions():
            if time_ms >= since_ms:
                owners |= dict.fromkeys(offsets, producer_id)
            if time_ms > killed_ms and set(owners.values()) == {producer_id}:
                return time_ms
        return 0

    def _has_read_all(self) -> bool:
        offsets = {place: offset for each in self._transactions() for place, offset in each.offsets.items()}
        return self._ends.items() <= offsets.items()

    def _transactions(self) -> list[Transaction]:
        return read_transactions(self._wire)

    def _wait_until(self, condition: Callable[[], object]) -> None:
        def is_met() -> object:
            for program in self._programs:
                program.check()
            return condition()

        wait_until(is_met, condition.__name__, state=lambda: "".join(program.where() for program in self._programs))


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


@pytest.fixture(params=["moldau", ApacheKafka.name])
def broker(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[BrokerProcess]:
    if request.param == ApacheKafka.name:
        requirements.need_peer()
    with KINDS[request.param](tmp_path / "broker", SETTINGS) as running:
        yield running


@pytest.fixture(params=seed_range("consistency_process_seeds", test=1, prove=20))
def seed(request: pytest.FixtureRequest) -> int:
    return request.param


@pytest.fixture(params=WORKLOADS)
def group(request: pytest.FixtureRequest, seed: int, broker: BrokerProcess, tmp_path: Path) -> Iterator[Group]:
    workload = WORKLOADS[request.param](seed, PARTITIONS, RECORDS)
    print(workload.text)
    with Group(broker, workload, tmp_path) as running:
        yield running


@pytest.mark.parametrize("steps", ["small", "large"])
def test_commits_stay_right_through_kills_and_rebalances(group: Group, steps: str, result) -> None:
    if steps == "large":
        group.limit_handover()
    first = group.start()
    group.work(20, 1, 3, 8)
    group.expire()
    group.work(15)  # a large step is now unfinished
    group.send(5)
    first.kill()
    first.start()
    group.work(5, 2)
    group.share()
    group.work(1, 3, 8, 2, 5)
    result(checked_commits=group.finish().checked_writes)


def test_views_stay_right_while_processes_with_standbys_come_and_go(group: Group, seed: int, monkeypatch) -> None:
    monkeypatch.setenv("MOLDAU_LOG_LEVEL", "INFO")
    random = Random(seed)
    if random.random() < 0.5:
        group.limit_handover()
    group.start(standby=True)
    group.work(20)
    for event in random.sample(["stop", "freeze", "kill"], 3):
        group.disturb(event, random)
    group.finish()


@pytest.mark.old_defaults
def test_a_process_with_standbys_shares_the_work_with_one_of_0_6(
    group: Group, seed: int, tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setenv("MOLDAU_LOG_LEVEL", "INFO")
    group.start(source_of(RELEASE_0_6, tmp_path))
    group.work(20)
    group.disturb("stop", Random(seed))
    group.finish()


@pytest.mark.old_defaults
def test_commits_are_right_once_a_process_of_0_5_has_left(group: Group, tmp_path: Path, result) -> None:
    old = group.start(source_of(RELEASE_0_5, tmp_path))
    group.work(20, 8)
    group.expire()
    group.share(leaver=old, since_ms=0)
    group.work(1, 3, 8, 2, 5, 15, 4)
    result(checked_commits=group.finish().checked_writes)
