"""Two log directories of one broker on a memory disk, and the moves between them. Nothing runs by itself."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

from moldau.core.log.config import DirectoryConfig, LogConfig
from moldau.core.log.log_dirs.log_directory import DirectoryExecutors, LogDirectory
from moldau.core.log.log_dirs.log_manager import LogManager
from moldau.core.log.log_dirs.replica_moves import AlterLogDirsManager
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.recovery.checkpoint_files import MetaProperties
from tests.support.faults.memory_files import FaultyFiles, MemoryFiles
from tests.support.log.log_rig import TOPIC_ID, ManualWorker
from tests.support.log.meta_properties import write_meta
from tests.support.manual_clock import ManualClock

ROOTS = ("/a", "/b")


class TwoDirectories:
    """See the module. `a` and `b` are the directories, `moves` has a worker of its own: `copier`."""

    def __init__(self, config: DirectoryConfig | None = None, rate: int = 1 << 62) -> None:
        self.disk = MemoryFiles()
        self.files: Any = FaultyFiles(self.disk)
        self.clock = ManualClock()
        self.disk.now_ms = self.clock.wall_ms()
        self.rate = rate
        self.cleaned: list[PartitionLog] = []
        self.config = config if config is not None else DirectoryConfig()
        self.moved: list[tuple[str, str]] = []
        self._uniques = 0
        self.open()

    def open(self) -> None:
        """A new process on the same disk."""
        self.calls: deque[Callable[[], None]] = deque()
        self.workers = [ManualWorker() for _ in range(8)]
        self.copier = ManualWorker()
        made = []
        for at, root in enumerate(ROOTS):
            workers = DirectoryExecutors(*self.workers[4 * at : 4 * at + 4])
            directory = LogDirectory(
                root, self.files, self.clock, self.config, workers=workers, call_soon=self.calls.append
            )
            directory.random = self._unique
            directory.siblings = [each for each in ROOTS if each != root]
            made.append(directory)
        self.a, self.b = made
        for directory in made:
            if not self.files.exists(f"{directory.path}/meta.properties"):
                self.files.make_directory(directory.path)
                write_meta(directory, MetaProperties("cluster", 1, directory.path.encode().ljust(16, b"x")))
        for directory in made:
            directory.open()
        self.directories = LogManager(made)
        self.directories.check_duplicates()
        self.moves = AlterLogDirsManager(self.copier, self.clock, lambda: self.rate, lambda log: log in self.cleaned)
        self.moves.on_moved = lambda log, home: self.moved.append((log.topic, home.path))
        self.directories.moves = self.moves

    def _unique(self, size: int) -> bytes:
        self._uniques += 1
        return self._uniques.to_bytes(size, "big")

    def log(self, topic: str = "orders", config: LogConfig | None = None) -> PartitionLog:
        """The log, made in the first directory if it is not there."""
        found = self.directories.get(topic, 0)
        if found is None:
            return self.a.create_log(topic, 0, TOPIC_ID, config or LogConfig())
        if config is not None:
            found.reconfigure(config)
        return found

    def move(self, topic: str = "orders", to: str = "/b") -> None:
        """Ask for a move."""
        home = self.directories.directory_of(topic, 0)
        assert home is not None
        self.moves.begin(home.logs[topic, 0], home, self.a if to == "/a" else self.b)

    def turn(self) -> None:
        """One turn of the loop, and of every worker but the copier."""
        for _ in range(len(self.calls)):
            self.calls.popleft()()
        for worker in self.workers:
            worker.run()

    def settle(self) -> None:
        """Until nothing is left to do."""
        while self.calls or any(worker.waiting for worker in (*self.workers, self.copier)):
            self.turn()
            self.copier.run()

    def tick(self, after_ms: int = 100) -> None:
        """Time goes on, and everything that waits for it."""
        self.clock.advance(after_ms)
        self.directories.tick(self.clock.monotonic_ms())
        self.settle()

    def kill(self) -> None:
        """The process ends, written bytes stay; a new one opens the directories."""
        self.disk.kill()
        self.open()

    def crash(self, seed: int | None = None) -> None:
        """The power fails; a new process opens the directories."""
        self.disk.crash(seed)
        self.open()
