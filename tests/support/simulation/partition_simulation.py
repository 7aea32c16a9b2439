"""Partitions that are deleted, made anew, cut and moved while everything else goes on with their files.

Lives here: what a seed makes of two log directories, and what must be true of them in the end. Whose turn it is when is
`simulation/interleaving.py`'s.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any
from unittest import mock

from moldau.core.base.errors import CorruptData
from moldau.core.log import file_fencing
from moldau.core.log.broker_config import CleanerConfig
from moldau.core.log.cleaner.job import CleanerJob, CleanerReport, RoundFailed
from moldau.core.log.cleaner.log_cleaner import LogCleaner
from moldau.core.log.cleaner.round import CleanerRound
from moldau.core.log.config import PAGE_CACHE, SYNCED, DirectoryConfig, LogConfig
from moldau.core.log.log_dirs.log_directory import DirectoryExecutors, LogDirectory
from moldau.core.log.log_dirs.log_manager import LogManager
from moldau.core.log.log_dirs.replica_moves import AlterLogDirsManager
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.recovery.checkpoint_files import MetaProperties
from moldau.core.protocol.batch import ProducerSequence, Record, RecordBatch, build_batch
from tests.support.faults.memory_files import MemoryFiles
from tests.support.log.log_rig import Heard
from tests.support.log.meta_properties import write_meta
from tests.support.manual_clock import ManualClock
from tests.support.simulation.interleaving import Interleaving, SteppedFiles, SteppedProcess

ROOTS = ("/a", "/b")

# Everything happens often: checkpoints with recovery points, rolls, index entries, removals.
DIRECTORY = DirectoryConfig(
    inline_write_bytes=500,
    checkpoint_bytes=900,
    checkpoint_batch_bytes=0,
    recovery_checkpoint_bytes=1800,
    checkpoint_interval_ms=200,
    initial_task_delay_ms=0,
    retention_check_interval_ms=100,
    reserve_bytes=0,
)
SMALL: dict[str, Any] = {
    "internal_segment_bytes": 600,
    "index_interval_bytes": 150,
    "file_delete_delay_ms": 0,
    "min_cleanable_dirty_ratio": 0.01,
}
KINDS = {
    "synced": LogConfig(durability=SYNCED, **SMALL),
    "cached": LogConfig(durability=PAGE_CACHE, **SMALL),
    "compacted": LogConfig(durability=SYNCED, cleanup_policy=("compact",), **SMALL),
}
KEYS = 4


@dataclass
class Life:
    """One partition from its creation to its deletion: what was appended and not cut off since."""

    id: bytes
    kind: str
    log: PartitionLog
    records: dict[int, tuple[bytes, bytes]] = field(default_factory=dict)  # by offset: key, value
    start: int = 0
    end: int = 0
    replaced: dict[bytes, int] = field(default_factory=dict)  # older records of a key may have gone, below this offset


class Simulation:
    """See the module. `steady` topics are never deleted or cut, the others are."""

    def __init__(self, seed: int, *, rate: float = 0.15) -> None:
        self.among = Interleaving(seed, rate)
        self.dice = self.among.dice
        self.disk = MemoryFiles()
        self.clock = ManualClock()
        self.lives: dict[str, Life] = {}
        self.done: dict[str, int] = {}  # what happened how often
        self._ids = 0
        self._values = 0
        with self._locks():
            self._open()

    @contextmanager
    def _locks(self) -> Iterator[None]:
        with mock.patch.object(file_fencing, "Lock", return_value=self.among.lock):
            yield

    def _open(self) -> None:
        """A new process on the disk."""
        among = self.among
        files: Any = SteppedFiles(self.disk, among.step)
        made = []
        for root in ROOTS:
            workers = DirectoryExecutors(*(among.worker() for _ in range(4)))
            directory = LogDirectory(root, files, self.clock, DIRECTORY, workers=workers, call_soon=among.calls.append)
            directory.random = self._unique
            directory.siblings = [each for each in ROOTS if each != root]
            if not self.disk.exists(f"{root}/meta.properties"):
                self.disk.make_directory(root)
                write_meta(directory, MetaProperties("cluster", 1, root.encode().ljust(16, b"x")))
            made.append(directory)
        for directory in made:
            directory.open()
        self.directories = LogManager(made)
        self.directories.check_duplicates()
        self._process = SteppedProcess(among, self.disk)
        self.cleaner = LogCleaner(
            self, self.clock, lambda: CleanerConfig(backoff_ms=100), lambda: self.directories.online
        )
        self.moves = AlterLogDirsManager(among.worker(), self.clock, lambda: 1 << 62, self.cleaner.is_cleaning)
        self.directories.moves = self.moves

    def _unique(self, size: int) -> bytes:
        self._ids += 1
        return self._ids.to_bytes(size, "big")

    # The process that compacts.

    def clean(self, job: CleanerJob, heard: Callable[[CleanerReport], None]) -> None:
        def reports(files: Any) -> Iterator[CleanerReport]:
            try:
                yield from CleanerRound(files, job, lambda _size: None).run()
            except (OSError, CorruptData) as error:
                yield RoundFailed(str(error), corrupt=isinstance(error, CorruptData))

        self._process.start(reports, heard)

    def stop(self) -> None:
        self._process.kill()

    # What happens.

    def run(self, turns: int, *, settle: bool = True) -> None:
        """So many turns; then everything comes to its end, or stays as it is at that moment."""
        with self._locks():
            self.among.on_free_turn = self._something
            self.among.extra = self._process.run_one
            for topic in ("steady-synced", "steady-cached", "steady-compacted"):
                self._create(topic)
            for _ in range(turns):
                self.among.turn()
            self.among.rate = 0.0
            if settle:
                self._settle()

    def _settle(self) -> None:
        for _ in range(8):
            self._process.run_one()
            self.clock.advance(100)
            self._tick()
            self.among.settle()

    def _something(self) -> None:
        actions = (
            *(self._append,) * 6,
            *(self._tick,) * 2,
            self._delete,
            self._create_again,
            self._cut,
            self._begin_later,
            self._move,
            self._checkpoint,
        )
        action = self.dice.choice(actions)
        name = action.__name__.strip("_")
        self.done[name] = self.done.get(name, 0) + 1
        action()

    def _any(self, *, passing: bool = False) -> Life | None:
        lives = [life for topic, life in self.lives.items() if not passing or not topic.startswith("steady")]
        return self.dice.choice(lives) if lives else None

    def _create(self, topic: str) -> None:
        kind = topic.removeprefix("steady-") if topic.startswith("steady") else self.dice.choice(list(KINDS))
        id = self._unique(16)
        log = self.directories.create_log(topic, 0, id, KINDS[kind], b"")
        Heard(log)
        self.lives[topic] = Life(id, kind, log)

    def _create_again(self) -> None:
        topic = self.dice.choice(("one", "other"))
        if topic not in self.lives:
            self._create(topic)

    def _delete(self) -> None:
        topic = self.dice.choice(("one", "other"))
        if self.lives.pop(topic, None) is not None:
            self.directories.delete_log(topic, 0)
            if self.dice.random() < 0.5:
                self._create(topic)

    def _append(self) -> None:
        life = self._any()
        if life is None:
            return
        for _ in range(self.dice.randrange(1, 5)):
            records = []
            for delta in range(self.dice.randrange(1, 3)):
                self._values += 1
                key = b"key-%d" % self.dice.randrange(KEYS)
                value = b"%d" % self._values + b"." * self.dice.randrange(90)
                records.append(Record(delta, self.clock.wall_ms(), key, value))
            offset = life.log.append(build_batch(records, producer=ProducerSequence(-1, -1, -1)), 0)
            assert offset == life.end, (offset, life.end)
            for record in records:
                assert record.key is not None
                assert record.value is not None
                life.records[life.end] = (record.key, record.value)
                life.end += 1

    def _cut(self) -> None:
        life = self._any(passing=True)
        if life is None or life.log.writes.in_flight is not None or life.log.buffered_bytes or life.end == life.start:
            return
        log = life.log
        log.truncate_to(self.dice.randrange(life.start, life.end))
        assert log.end_offset <= life.end
        for offset in range(log.end_offset, life.end):
            if offset in life.records:
                life.replaced[life.records.pop(offset)[0]] = log.end_offset
        life.end = log.end_offset

    def _begin_later(self) -> None:
        life = self._any(passing=True)
        if life is not None and life.kind != "compacted":
            committed = life.log.synced_offset if life.log.durable else life.log.written_offset
            life.start = max(life.start, self.dice.randrange(life.start, max(committed, life.start) + 1))
            life.log.advance_start_offset(life.start)

    def _move(self) -> None:
        topic = self.dice.choice(list(self.lives))
        home = self.directories.directory_of(topic, 0)
        assert home is not None
        self.moves.begin(self.lives[topic].log, home, self.dice.choice(self.directories.all))

    def _checkpoint(self) -> None:
        self.dice.choice(self.directories.all).checkpoints.take(recovery=self.dice.random() < 0.5)

    def _tick(self) -> None:
        self.clock.advance(self.dice.randrange(100))
        self.disk.now_ms = self.clock.wall_ms()
        self.directories.tick(self.clock.monotonic_ms())
        self.directories.housekeeping()
        self.cleaner.tick(self.clock.monotonic_ms())

    # What must be true.

    def check(self) -> None:
        """The broker goes on, and each partition holds what was appended to it, and nothing else."""
        for directory in self.directories.all:
            assert not directory.offline, directory.problem
        for topic, life in self.lives.items():
            log = self.directories.get(topic, 0)
            assert log is life.log, f"{topic} is not where it was"
            assert (log.end_offset, log.written_offset) == (life.end, life.end), topic
            if log.durable:
                assert log.synced_offset == life.end, f"{topic}: an answer never comes"
            assert log.start_offset == life.start, topic
            self._check_records(topic, life, log)

    def _check_records(self, topic: str, life: Life, log: PartitionLog) -> None:
        start, end = max(life.start, log.start_offset), log.end_offset
        stored = {
            record.offset: (record.key, record.value)
            for batch in log.batches(log.start_offset, log.written_offset)
            for record in RecordBatch(batch).records()
            if record.offset >= start
        }
        sent = {offset: each for offset, each in life.records.items() if start <= offset < end}
        if life.kind != "compacted":
            assert stored == sent, topic
            return
        assert stored.items() <= sent.items(), topic
        newest = {key: offset for offset, (key, _) in sorted(sent.items())}
        for key, offset in newest.items():
            assert offset in stored or offset < life.replaced.get(key, 0), f"{topic}: {key!r} at {offset} is lost"

    def restart(self, *, power: bool) -> None:
        """The process ends, or the power fails. What was promised is there after, and of deleted partitions nothing."""
        self.among.rate = 0.0
        promised = {topic: self._promised(life, power=power) for topic, life in self.lives.items()}
        for worker in self.among.workers:
            worker.waiting.clear()
        self.among.workers.clear()
        self.among.calls.clear()
        if power:
            self.disk.crash(self.dice.randrange(1 << 30))
        else:
            self.disk.kill()
        with self._locks():
            self._open()
        self.directories.rename_strays(lambda log: log.topic in self.lives and self.lives[log.topic].id == log.topic_id)
        for topic, life in self.lives.items():
            log = self.directories.get(topic, 0)
            if log is None:
                assert promised[topic] == 0, f"{topic} is gone"
                continue
            assert promised[topic] <= log.end_offset <= life.end, topic
            assert log.start_offset <= life.start or promised[topic] <= life.start, topic
            self._check_records(topic, life, log)

    def _promised(self, life: Life, *, power: bool) -> int:
        """Up to where the log has to be there after a restart."""
        if not power:
            return life.log.written_offset
        return life.log.synced_offset if life.log.durable else 0
