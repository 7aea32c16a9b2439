"""Disk metrics: writes, sync rounds, free space and compaction."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from moldau.core.base.files import OsFiles
from moldau.core.base.prometheus import Histogram
from moldau.core.server.metrics import definitions as names
from moldau.core.server.metrics.families import family

if TYPE_CHECKING:
    from moldau.core.base.clock import Clock
    from moldau.core.log.cleaner.log_cleaner import CleanerStats
    from moldau.core.log.log_dirs.log_directory import LogDirectory

SYNC_BOUNDS_MS = (1, 2, 5, 10, 20, 50, 100, 200, 500, 1000, 5000)


class DiskMetrics:
    """Collects the metrics of a broker's log directories and its log cleaner."""

    def __init__(self, directories: list[LogDirectory], cleaner: CleanerStats, clock: Clock) -> None:
        """Prepare the metrics of the log directories and the log cleaner, and start timing disk syncs."""
        self._directories = directories
        self._cleaner = cleaner
        self._clock = clock
        self._syncs = Histogram(SYNC_BOUNDS_MS)
        for directory in directories:
            directory.writer.durable_rounds.on_timed = self._syncs.add

    def pieces(self) -> Iterator[str]:
        """Yield the disk and compaction metrics as Prometheus text."""
        directories = self._directories
        writers = [directory.writer for directory in directories]
        yield names.OFFLINE_DIRECTORIES.alone(sum(directory.offline for directory in directories))
        durable = sum(writer.durable_rounds.rounds for writer in writers)
        background = sum(writer.background_rounds.rounds for writer in writers)
        yield from family(names.SYNC_ROUNDS, [("true", durable), ("false", background)])
        yield names.UNSYNCED.alone(sum(writer.durable_rounds.unsynced_bytes for writer in writers))
        yield names.WRITES.alone(sum(writer.writes for writer in writers))
        yield names.WRITE_FAILURES.alone(sum(writer.write_failures for writer in writers))
        yield self._syncs.text(names.FSYNC)
        yield from disk_space([directory.path for directory in directories if not directory.offline])
        yield from compaction(self._cleaner, self._clock.monotonic_ms())


def disk_space(paths: list[str]) -> Iterator[str]:
    """Yield the total and free space of each directory's file system, skipping unreadable directories."""
    sizes: dict[str, tuple[int, int]] = {}
    for path in paths:
        try:
            sizes[path] = OsFiles().space(path)
        except OSError:
            continue
    yield from family(names.DIRECTORY_SIZE, [(path, total) for path, (total, _) in sizes.items()])
    yield from family(names.DIRECTORY_FREE, [(path, free) for path, (_, free) in sizes.items()])


def compaction(stats: CleanerStats, now_ms: int) -> Iterator[str]:
    """Yield the log cleaner's metrics. Metrics about a single compaction describe the most recent one."""
    yield names.DIRTIEST.alone(percent(stats.dirtiest))
    yield names.SINCE_LOOKED.alone(max(0, now_ms - stats.looked_ms))
    yield names.UNCLEANABLE.alone(stats.uncleanable)
    yield names.CLEAN_TIME.alone(stats.last_ms / 1000)
    yield names.RECOPY.alone(percent(stats.last_recopy))
    yield names.BUFFER_USED.alone(percent(stats.last_map_used))
    yield names.CLEAN_ROUNDS.alone(stats.rounds)
    yield names.CLEAN_FAILURES.alone(stats.failures)


def percent(part: float) -> float:
    return round(100 * part, 2)
