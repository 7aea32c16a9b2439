"""Manages the log directories of one broker: places new partitions, finds logs, and sets unknown logs aside.

As in Kafka, a new partition goes to the directory with the fewest partitions. A directory that could not be opened is
still listed, as offline.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Iterator, Sequence

from moldau.core.base.errors import StorageError
from moldau.core.log.config import LogConfig
from moldau.core.log.file_names import METADATA_TOPIC
from moldau.core.log.log_dirs.log_directory import LogDirectory
from moldau.core.log.log_dirs.replica_moves import AlterLogDirsManager
from moldau.core.log.partition_log import PartitionLog

ALL = "*"
PREFERRED_MAX = 10_000  # limits the stored directory preferences, so that clients cannot fill the memory

METADATA = (METADATA_TOPIC, 0)


class LogManager:
    """Finds, creates and deletes logs across the log directories of a broker.

    `all` lists the directories of `log.dirs` in order; `metadata` is the one with the metadata log.

    `metadata` is not in `all` if `metadata.log.dir` names a separate directory.
    """

    def __init__(self, directories: Sequence[LogDirectory], metadata: LogDirectory | None = None) -> None:
        self.all = tuple(directories)
        self.metadata = metadata if metadata is not None else self.all[0]
        self.moves: AlterLogDirsManager | None = None
        self._preferred: dict[tuple[str, int], LogDirectory] = {}
        # The former directory of each deleted log. That directory must be synced before the partition gets a new log.
        self._left: dict[tuple[str, int], LogDirectory] = {}
        self._arriving: dict[tuple[str, int], int] = {}  # the expected sizes of logs that are being copied
        # Keeps `offsets_assigned` from decreasing when a log is deleted. It is the sum of the deleted logs' end
        # offsets.
        self._deleted_offsets = 0

    @property
    def opened(self) -> list[LogDirectory]:
        """All directories, the metadata directory first."""
        return [self.metadata, *(directory for directory in self.all if directory is not self.metadata)]

    @property
    def online(self) -> list[LogDirectory]:
        return [directory for directory in self.all if not directory.offline]

    @property
    def online_ids(self) -> tuple[bytes, ...]:
        return tuple(directory.id for directory in self.online)

    def logs(self) -> Iterator[PartitionLog]:
        for directory in self.all:
            yield from directory.logs.values()

    def offsets_assigned(self) -> int:
        """Return the sum of all log end offsets, including deleted logs. Each appended record adds one."""
        return self._deleted_offsets + sum(log.end_offset for log in self.logs())

    def get(self, topic: str, partition: int) -> PartitionLog | None:
        for directory in self.all:
            log = directory.logs.get((topic, partition))
            if log is not None:
                return log
        return None

    def directory_of(self, topic: str, partition: int) -> LogDirectory | None:
        return next((directory for directory in self.all if (topic, partition) in directory.logs), None)

    def create_log(
        self, topic: str, partition: int, topic_id: bytes, config: LogConfig, wanted: bytes, size: int | None = None
    ) -> PartitionLog:
        """Create a partition's log.

        `wanted` is the id of the log directory to use. The fallback is the preferred or the least used directory.

        In an offline directory the log is offline too. For a reassigned partition, `size` is the number of bytes that
        will be copied, or 0 if that is unknown.
        """
        place = self.by_id(wanted) or self._preferred.pop((topic, partition), None) or self.place(size)
        if size is not None:
            self._arriving[topic, partition] = size
        former = self._left.pop((topic, partition), None)
        # If this partition had a log here before, make its deletion durable. Otherwise a power loss could leave two
        # logs for the partition. This is needed even if the old and the new log use the same directory, because the new
        # log may be moved to another directory before its first write.
        if former is not None and len(self.all) > 1:
            self._sync(former)
        log = place.create_log(topic, partition, topic_id, config)
        if self.moves is not None:
            self.moves.on_log_created(log, place)
        return log

    def prefer(self, topic: str, partition: int, directory: LogDirectory) -> None:
        """Set the directory for a partition that does not exist yet."""
        if len(self._preferred) >= PREFERRED_MAX:
            del self._preferred[next(iter(self._preferred))]
        self._preferred[topic, partition] = directory

    def cordon(self, paths: Sequence[str]) -> tuple[bytes, ...]:
        """Stop placing new partitions in the directories `paths` (KIP-1066), and return their ids. `*` means all."""
        named = {path if path == ALL else os.path.abspath(path) for path in paths}
        for directory in self.all:
            directory.cordoned = directory.path in named or ALL in named
        return tuple(directory.id for directory in self.all if directory.cordoned)

    def by_id(self, id: bytes) -> LogDirectory | None:
        """Return the directory with this id, or None. A directory that could not be read has no id."""
        return next((directory for directory in self.all if directory.id == id), None)

    @property
    def available(self) -> list[LogDirectory]:
        """The online directories that are not cordoned, or all online directories if every one is cordoned."""
        return [directory for directory in self.online if not directory.cordoned] or self.online

    def place(self, size: int | None = None) -> LogDirectory:
        """Choose the directory for a partition.

        A new partition (`size` is None) gets the first directory with the fewest partitions.

        A partition that is moved here gets the directory that will be the least full. This matters because the plan for
        the move considered only the broker's total disk space. If the partition's `size` is 0, which means unknown,
        partitions are spread in proportion to free space.
        """
        candidates = sorted(self.available or self.all, key=lambda home: len(home.logs) - (METADATA in home.logs))
        return candidates[0] if size is None else min(candidates, key=lambda home: self._load_with(home, size))

    def _load_with(self, directory: LogDirectory, size: int) -> float:
        """Return how full a log directory would be after adding `size` bytes. Replicas still being copied are included.

        If `size` is 0, which means unknown, return the number of incoming partitions per free byte instead.
        """
        remaining = []
        for key in self._arriving.keys() & directory.logs.keys():
            if directory.logs[key].replica.under_replicated:
                remaining.append(max(0, self._arriving[key] - directory.logs[key].size))
            else:
                del self._arriving[key]
        try:
            total, usable = directory.space()
        except OSError:
            return math.inf
        if not total or not usable:
            return math.inf
        return (total - usable + sum(remaining) + size) / total if size else (len(remaining) + 1) / usable

    def delete_log(self, topic: str, partition: int) -> None:
        """Delete a log.

        If that fails, take the log directory offline. A new log could otherwise mix with the old files.
        """
        home = self.directory_of(topic, partition)
        if home is None:
            return
        self._arriving.pop((topic, partition), None)
        self._deleted_offsets += home.logs[topic, partition].end_offset
        try:
            home.delete_log(topic, partition)
        except OSError as error:
            home.fail(f"{topic}-{partition} cannot be deleted: {error}")
        if len(self._left) >= PREFERRED_MAX:
            for directory in set(self._left.values()):
                self._sync(directory)
            self._left.clear()
        self._left[topic, partition] = home

    def _sync(self, directory: LogDirectory) -> None:
        """Make the deletions in a directory durable."""
        if not directory.offline:
            try:
                directory.files.sync_directory(directory.path)
            except OSError as error:
                directory.fail(f"it cannot be synced: {error}")

    def resume_moves(self) -> None:
        """Restart the moves between log directories that were unfinished when the broker stopped."""
        for target in self.online:
            for key in target.unfinished:
                home = self.directory_of(*key)
                if home is not None and self.moves is not None:
                    self.moves.begin(home.logs[key], home, target)

    def tick(self, now_ms: int) -> None:
        """Run timed work. Call it often."""
        if self.moves is not None:
            self.moves.tick(now_ms)
        for directory in self.opened:
            directory.tick(now_ms)

    def housekeeping(self) -> None:
        """Run periodic work. Call it every few seconds."""
        for directory in self.opened:
            directory.housekeeping()

    def check_duplicates(self) -> None:
        """Raise StorageError for a partition that two directories hold."""
        seen: dict[tuple[str, int], str] = {}
        for directory in self.all:
            for key in directory.logs:
                if key in seen:
                    raise StorageError(
                        f"{key[0]}-{key[1]} exists in both {seen[key]} and {directory.path}: "
                        "remove one of the two copies"
                    )
                seen[key] = directory.path

    def rename_strays(self, belongs: Callable[[PartitionLog], bool]) -> int:
        """Rename partitions that the metadata does not assign to this broker to `-stray`, and return their number."""
        count = 0
        for directory in self.online:
            for log in list(directory.logs.values()):
                if not belongs(log):
                    count += 1
                    directory.rename_stray(log)
        return count
