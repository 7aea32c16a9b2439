"""Runs a workload in a group of simulated processes, which join, leave and are killed as a seed decides."""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from pathlib import Path
from random import Random

from moldau.streams.testing import DriverRecord
from tests.streams.consistency.commits import Commit, CommitChecker
from tests.streams.consistency.memory_topics import MemoryTopics
from tests.streams.consistency.simulated_process import Limits, SimulatedProcess
from tests.streams.consistency.workloads import WORKLOADS
from tests.streams.generated.definitions import DICE
from tests.streams.generated.runners import load_app

_RECORDS = 70
_AMPLE_BYTES = 1 << 28
_STEP_COMMITS_MAX = 1000
_COMMIT_INTERVAL_MS = 100
_HOUR_MS = 3_600_000


class Simulation:
    """One run of a workload. `seen` counts the situations that have occurred, so that a test can require them."""

    def __init__(self, kind: str, seed: int, directory: Path, *, waits: bool = False, standbys: bool = False) -> None:
        DICE.seed(seed)
        self.seen = Counter[str]()
        self._random = random = Random(f"{kind} {seed}")
        self._standby_random = Random(seed) if standbys else None
        self._topics = MemoryTopics(random.randint(2, 4))
        self._limits = Limits(
            piece_rows=random.choice([None, None, 3, 10]),
            handover_bytes=random.choice([_AMPLE_BYTES, _AMPLE_BYTES, 300, 3000]),
            output_bytes=500 if random.random() < 0.15 else _AMPLE_BYTES,
            memory_bytes=0 if random.random() < 0.05 else _AMPLE_BYTES,
        )
        self._workload = WORKLOADS[kind](seed, self._topics.partitions, _RECORDS, waits=waits)
        self._plan = load_app(self._workload.text, directory).plan()
        self._repartition_topics = [stage.repartition for stage in self._plan.stages if stage.repartition]
        self._checker = CommitChecker(self._workload)
        self._unsent = deque(self._workload.inputs)
        self._now_ms = self._workload.now_ms
        self._processes: list[SimulatedProcess] = []
        self._history = [self._workload.text, f"{self._topics.partitions} partitions, {self._limits}"]

    def run(self) -> None:
        """Process all input. Raise AssertionError, with the program and its history, if anything goes wrong."""
        try:
            self._play()
        except Exception as error:
            raise AssertionError("\n".join([repr(error), *self._history])) from error
        finally:
            for process in self._processes:
                process.close()

    def _play(self) -> None:
        weights = {self._send: 10, self._work: 5, self._drain: 3, self._kill: 2, self._expire: 1}
        self._start_process()
        self._rebalance()
        while self._unsent:
            weights[self._scale] = 1.5 if len(self._processes) == 1 else 6
            self._random.choices(list(weights), list(weights.values()))[0]()
        self._drain()
        for _ in range(3 if self._workload.waits else 0):
            self._now_ms += _HOUR_MS
            self._drain()
        self._checker.compare(self._workload.views)

    def _send(self) -> None:
        count = min(self._random.choice([1, 2, 2, 4, 4, 6, 15]), len(self._unsent))
        self._history.append(f"send {count}")
        for _ in range(count):
            sent = self._unsent.popleft()
            record = DriverRecord(sent.key, sent.value, sent.timestamp, sent.partition)
            self._checker.sent(sent, self._topics.append(sent.topic, record))
        self._work()

    def _work(self) -> None:
        """Let a process fetch. Sometimes its transaction stays open while other things happen."""
        process = self._random.choice(self._processes)
        process.fetch(self._now_ms, lag=0.2)
        if self._random.random() < 0.85:
            self._commit(process)

    def _drain(self) -> None:
        """Let all processes work until nothing is left. However many they are, the views must then be right."""
        for _ in range(_STEP_COMMITS_MAX):
            for process in self._processes:
                process.fetch(self._now_ms, lag=0)
                self._commit(process, passes_time=False)
            has_work = any(process.has_more_work for process in self._processes)
            if not has_work and not self._topics.has_unread(self._plan.inputs):
                self._checker.compare(() if self._workload.waits else self._workload.views)
                return
        raise AssertionError("the program does not finish its work")

    def _commit(self, process: SimulatedProcess, *, passes_time: bool = True) -> None:
        self._now_ms += _COMMIT_INTERVAL_MS if passes_time else 0
        changes = defaultdict(list)
        for topic, record in process.commit(self._now_ms):
            if topic in self._workload.views:
                changes[topic].append((record.key, record.value))
        is_alone = len(process.positions) == len(self._topics.places(self._plan.inputs))
        is_finished = not process.has_more_work
        self._history.append(f"commit of {self._processes.index(process)}: {is_finished=}, {dict(changes)}")
        if is_oversized := bool(process.engine.output_problem):
            assert self._limits.output_bytes < _AMPLE_BYTES, process.engine.output_problem
            self._note("oversized output")
        self._checker.add(Commit(process.positions, changes, is_alone and not is_oversized, is_finished))
        if self._random.random() < 0.1:
            process.save()

    def _kill(self) -> None:
        """Replace a process by a new one."""
        process = self._random.choice(self._processes)
        holds_output = any(table.held for table in process.engine.outputs.tables.values())
        self._note("kill with held output" if holds_output else "kill")
        self._end_process(process)
        self._start_process()
        self._rebalance()

    def _scale(self) -> None:
        """Move from one process to several, or back."""
        if len(self._processes) == 1:
            for _ in range(self._random.randint(1, 2)):
                self._start_process()
        else:
            for process in self._random.sample(self._processes, len(self._processes) - 1):
                self._end_process(process)
        direction = "scale in" if len(self._processes) == 1 else "scale out"
        has_unread = self._topics.has_unread(self._repartition_topics)
        self._note(f"{direction} with repartitioned records" if has_unread else direction)
        self._rebalance()

    def _rebalance(self) -> None:
        """Divide the partitions anew. A process that keeps tasks may work while it restores the others."""
        members = self._random.sample(self._processes, len(self._processes))
        owners = {place: members[place[1] % len(members)] for place in self._topics.places(self._plan.inputs)}
        for process in members:
            if process.positions:
                self._commit(process)
            for place in [place for place in process.positions if owners[place] is not process]:
                process.release(place)
        for process in members:
            has_tasks = bool(process.positions)
            new = [place for place, owner in owners.items() if owner is process and place not in process.positions]
            for place in sorted(new, key=lambda place: (not process.engine.is_replayed(place[0]), place)):
                if has_tasks and self._random.random() < 0.05:
                    process.fetch(self._now_ms, lag=0.2)
                    self._commit(process)
                takeovers = process.takeovers
                process.acquire(place)
                if process.takeovers > takeovers:
                    holds_output = any(place[1] in table.held for table in process.engine.outputs.tables.values())
                    self._note("takeover of held output" if holds_output else "takeover")

    def _expire(self) -> None:
        """Compact the changelogs, and delete the records that were read. An input may lose an unread record too."""
        self._note("expiry")
        engine = self._processes[0].engine
        looked_up = {*self._plan.global_topics, *self._plan.table_sources, *engine.join_tables.joins}
        for place in self._topics.places(topic for topic in self._plan.inputs if topic not in looked_up):
            topic, partition = place
            for log in engine.logs(topic):
                self._topics.delete((log, partition), self._topics.replaced((log, partition)))
            committed = self._topics.progress[place].offset
            self._topics.delete(place, range(committed))
            is_unread = any(process.positions.get(place) == committed for process in self._processes)
            may_lose = topic in self._plan.sources and not self._workload.waits
            if may_lose and is_unread and committed < len(self._topics.logs[place]):
                self._topics.delete(place, [committed])
                self._checker.lost(place, committed)

    def _start_process(self) -> None:
        process = SimulatedProcess(self._plan, self._topics, self._limits, self._random, self._standby_random)
        process.follow()
        self._processes.append(process)

    def _end_process(self, process: SimulatedProcess) -> None:
        self._processes.remove(process)
        process.close()

    def _note(self, situation: str) -> None:
        self.seen[situation] += 1
        self._history.append(situation)
