"""Drives a `StreamEngine` as a worker's session does, but with topics in memory and with random delays."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable, Mapping
from random import Random
from typing import NamedTuple

import numpy as np

from moldau.core.protocol.partitioner import partition_of
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.editing.memory_storage import record_columns
from moldau.streams.editing.storage import TaskProgress
from moldau.streams.engine.engine import StreamEngine
from moldau.streams.engine.standby_store import StandbyStore
from moldau.streams.execution.error_handling import OffsetCallback
from moldau.streams.execution.stream_time import EngineClock
from moldau.streams.execution.user_loop import UserLoop
from moldau.streams.execution.work_budget import WORK_S, WorkBudget
from moldau.streams.state.changelog import Changelog
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.streams.state.snapshot_file import LoadedSnapshot
from moldau.streams.testing import DriverRecord
from tests.streams.consistency.commits import Partition
from tests.streams.consistency.memory_topics import MemoryTopics


class Limits(NamedTuple):
    """The limits of a process. With small limits, a few records are a large step."""

    piece_rows: int | None  # None if a commit has time for all its work
    handover_bytes: int
    output_bytes: int
    memory_bytes: int


class _CountedBudget(WorkBudget):
    """A budget that does not depend on the machine's speed. With `piece_rows`, it lasts for a few such pieces."""

    def __init__(self, piece_rows: int | None) -> None:
        super().__init__(itertools.count(0, WORK_S / 10 if piece_rows else 0).__next__)
        self._piece_rows = piece_rows

    def spend(self, work: Callable[[int], int], rows: int, *, calls_functions: bool) -> int | None:
        return super().spend(work, self._piece_rows or rows, calls_functions=calls_functions)


class SimulatedProcess:
    """A process of a program. Its writes and offsets reach the topics only in `commit`.

    With `standby_random`, it keeps standbys, which lag as that generator decides.
    """

    def __init__(
        self,
        plan: ExecutionPlan,
        topics: MemoryTopics,
        limits: Limits,
        random: Random,
        standby_random: Random | None = None,
    ) -> None:
        self.takeovers = 0  # how many changelogs were opened from standbys
        self._standby_random = standby_random
        self._standbys: dict[Partition, tuple[StandbyStore, int]] = {}  # each with the next offset to read
        self.positions: dict[Partition, int] = {}  # has an entry for each open task
        self._topics = topics
        self._random = random
        self._global_positions = dict.fromkeys(topics.places(plan.global_topics), 0)
        self._uncommitted: list[tuple[str, DriverRecord, OffsetCallback | None]] = []
        clock = EngineClock(
            budget=_CountedBudget(limits.piece_rows), user_loop=UserLoop((), lambda _: asyncio.sleep(0))
        )
        clock.user_loop.start()
        partitions = dict.fromkeys([*plan.inputs, *plan.global_topics, *plan.ordered_outputs], topics.partitions)
        self.engine = StreamEngine(plan, partitions, self._write, clock, memory=MemoryBudget(limits.memory_bytes))
        self.engine.formats.topic_exists = lambda _: True
        self.engine.formats.register()
        self.engine.handover.limit_bytes = limits.handover_bytes
        self.engine.outputs.limit_bytes = limits.output_bytes

    @property
    def has_more_work(self) -> bool:
        return self.engine.has_more_work or bool(self.engine.handover.unread)

    def acquire(self, place: Partition) -> None:
        topic, partition = place
        stored = self._topics.progress[place]
        logs = {log: self._changelog((log, partition)) for log in self.engine.logs(topic)}
        self.engine.stored_frontiers[place] = stored.frontiers
        self.engine.open(topic, partition, stored.times, logs)
        self.positions[place] = logs[topic].end if self.engine.is_replayed(topic) else stored.offset

    def _changelog(self, log: Partition) -> Changelog:
        if log not in self._standbys:
            return self._topics.changelog(log)
        self._follow(log, end := len(self._topics.logs[log]))
        self.takeovers += 1
        return self._standbys.pop(log)[0].hand_over(end)

    def follow(self) -> None:
        """Start or advance some standbys of the tasks that other processes run."""
        if (random := self._standby_random) is None:
            return
        for topic, partition in self._topics.places(self.engine.plan.inputs):
            for log in () if (topic, partition) in self.positions else self.engine.logs(topic):
                if random.random() < 0.7:
                    end = len(self._topics.logs[log, partition])
                    self._follow((log, partition), random.choice([end, random.randint(0, end)]))

    def _follow(self, log: Partition, stop: int) -> None:
        if log not in self._standbys:
            store = StandbyStore(self.engine, *log)
            if saved := self._topics.snapshots.get(log):
                store.replica.load_snapshot(saved)
            self._standbys[log] = store, saved.offset if saved else 0
        store, start = self._standbys[log]
        records = self._topics.read(log, start, stop).values()
        store.apply([(record.key, record.value) for record in records], [record.timestamp for record in records])
        store.replica.prepare()
        self._standbys[log] = store, max(start, stop)

    def release(self, place: Partition) -> None:
        states = self.engine.states() if self._standby_random else {}
        for log in ((log, place[1]) for log in self.engine.logs(place[0])):
            if log in states and (replica := states[log].as_replica()):
                self._standbys[log] = StandbyStore(self.engine, *log, replica), states[log].offset
        self.engine.close(*place)
        del self.positions[place]

    def close(self) -> None:
        self.engine.clock.user_loop.close()
        self.engine.memory.close()

    def fetch(self, now_ms: int, lag: float) -> None:
        """Feed new records to the engine. `lag` is the probability that a partition or a lookup of offsets is late."""
        self.engine.clock.now_ms = now_ms
        if not self._uncommitted and self._random.random() >= lag:
            handover = self.engine.handover
            handover.expect(self._topics.ends(handover.unknown_ends()))
            handover.reached({place: self._topics.progress[place].offset for place in self.positions})
        self._read_global_tables()
        inputs = self.engine.plan.inputs
        for topic in self._random.sample(inputs, len(inputs)):
            fetched = {place[1]: self._take(place, lag) for place in self._topics.places([topic])}
            fetched = {partition: records for partition, records in fetched.items() if records}
            if len(fetched) > 1 and topic in self.engine.plan.sources and self._random.random() < 0.8:
                owners = np.repeat(list(fetched), list(map(len, fetched.values())))
                self.engine.feed(topic, owners, _columns(*fetched.values()))
            else:
                for partition, records in fetched.items():
                    self.engine.feed(topic, partition, _columns(records))

    def commit(self, now_ms: int) -> list[tuple[str, DriverRecord]]:
        """Commit the transaction, and return its records with their topics."""
        engine = self.engine
        engine.clock.now_ms = now_ms
        engine.reached(self.positions)
        for place, end in self._topics.ends(self.positions).items():
            if self.positions[place] == end and engine.ready(*place):
                engine.wait(*place, now_ms)
        engine.commit(now_ms)
        writes = self._uncommitted
        self._uncommitted = []
        for topic, record, written in writes:
            offset = self._topics.append(topic, record)
            if written is not None:
                written(offset)
        for place, offset in self.positions.items():
            if place in engine.moved or offset != self._topics.progress[place].offset:
                self._topics.progress[place] = TaskProgress(offset, engine.times(*place), engine.frontiers(*place))
        engine.moved.clear()
        engine.committed()
        engine.memory.enforce()
        engine.clock.user_loop.wait()
        self.follow()
        return [(topic, record) for topic, record, _ in writes]

    def save(self) -> None:
        """Take snapshots of the state that is in memory. Call this directly after a commit."""
        for place, state in self.engine.states().items():
            taken = state.snapshot()
            if taken.disk is None:
                self._topics.snapshots[place] = LoadedSnapshot(taken.offset, taken.times, list(taken.frames()), "")

    def _take(self, place: Partition, lag: float) -> dict[int, DriverRecord]:
        """Return the next records of a partition that the engine is ready for, and advance its position."""
        if place not in self.positions or not self.engine.ready(*place):
            return {}
        start = self.positions[place]
        stop = len(self._topics.logs[place])
        tables = self.engine.join_tables
        if start == stop or not tables.have_rows(*place, self._topics.ends(tables.awaited(*place))):
            return {}
        if self._random.random() < lag:
            stop = self._random.randrange(start, stop)
        self.positions[place] = stop
        return self._topics.read(place, start, stop)

    def _read_global_tables(self) -> None:
        for place, position in self._global_positions.items():
            if records := self._topics.read(place, position):
                self.engine.join_tables.feed_global(*place, _columns(records))
        self._global_positions = self._topics.ends(self._global_positions)
        self.engine.join_tables.reached_global(self._global_positions)

    def _write(self, topic, key, value, timestamp=None, partition=-1, headers=None, written=None) -> None:
        if partition < 0:
            partition = 0 if key is None else partition_of(key, self._topics.partitions)
        timestamp = self.engine.clock.now_ms if timestamp is None else timestamp
        self._uncommitted.append((topic, DriverRecord(key, value, timestamp, partition, headers or ()), written))


def _columns(*parts: Mapping[int, DriverRecord]) -> RecordColumns:
    columns = record_columns([record for part in parts for record in part.values()], 0)
    columns.offsets = np.array([offset for part in parts for offset in part])
    return columns
