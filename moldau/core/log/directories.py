"""The log directories of one broker, and which partition lives in which of them.

Lives here: placement (a new partition goes where the fewest are, as in Kafka), looking up a log whatever its
directory, strays. What one directory does is `directory.py`'s; what a failed one means for the cluster is
`core.metadata.directories`' business. A directory that could not be opened stands here too, `offline`, with why.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterator, Sequence

from moldau.core.base.errors import StorageError
from moldau.core.log.config import LogConfig
from moldau.core.log.directory import LogDirectory
from moldau.core.log.moving import Moves
from moldau.core.log.names import METADATA_TOPIC
from moldau.core.log.partition_log import PartitionLog

logger = logging.getLogger(__name__)

ALL = "*"
PREFERRED_MAX = 10_000  # wishes of strangers must not fill the memory

METADATA = (METADATA_TOPIC, 0)


class LogDirectories:
    """`all`: every directory of `log.dirs`, in its order; `metadata`: the one that holds the metadata log.

    `metadata` is not among `all` when `metadata.log.dir` names a directory of its own.
    """

    def __init__(self, directories: Sequence[LogDirectory], metadata: LogDirectory | None = None) -> None:
        self.all = tuple(directories)
        self.metadata = metadata if metadata is not None else self.all[0]
        self.moves: Moves | None = None
        self._preferred: dict[tuple[str, int], LogDirectory] = {}
        self._left: dict[tuple[str, int], LogDirectory] = {}  # where logs were that are deleted
        self._deleted_offsets = 0  # the end offsets of logs that were deleted since the start

    @property
    def opened(self) -> list[LogDirectory]:
        """Every directory, the one of the metadata first."""
        return [self.metadata, *(each for each in self.all if each is not self.metadata)]

    @property
    def online(self) -> list[LogDirectory]:
        """Those that still serve partitions."""
        return [each for each in self.all if not each.offline]

    @property
    def online_ids(self) -> tuple[bytes, ...]:
        """The ids of those that still serve partitions."""
        return tuple(each.id for each in self.online)

    def logs(self) -> Iterator[PartitionLog]:
        """Every log of every directory."""
        for directory in self.all:
            yield from directory.logs.values()

    def offsets_assigned(self) -> int:
        """The end offsets of all logs together, deleted ones included: each record that is appended adds one."""
        return self._deleted_offsets + sum(log.end_offset for log in self.logs())

    def get(self, topic: str, partition: int) -> PartitionLog | None:
        """The partition's log, whichever directory has it."""
        for directory in self.all:
            log = directory.logs.get((topic, partition))
            if log is not None:
                return log
        return None

    def home(self, topic: str, partition: int) -> LogDirectory | None:
        """The directory that has the partition's log."""
        return next((each for each in self.all if (topic, partition) in each.logs), None)

    def create_log(self, topic: str, partition: int, topic_id: bytes, config: LogConfig, wanted: bytes) -> PartitionLog:
        """A new log: in the directory with the id `wanted` if that is one of ours, else where the fewest logs are.

        In a directory that is offline the log is offline too.
        """
        place = self.by_id(wanted) or self._preferred.pop((topic, partition), None) or self.place()
        former = self._left.pop((topic, partition), None)
        # Else a power loss could bring the old log back beside the new one, which may also move before its first write.
        if former is not None and len(self.all) > 1:
            self._sync(former)
        log = place.create_log(topic, partition, topic_id, config)
        if self.moves is not None:
            self.moves.made(log, place)
        return log

    def prefer(self, topic: str, partition: int, directory: LogDirectory) -> None:
        """Where a partition is to be made, once it is."""
        if len(self._preferred) >= PREFERRED_MAX:
            del self._preferred[next(iter(self._preferred))]
        self._preferred[topic, partition] = directory

    def cordon(self, paths: Sequence[str]) -> tuple[bytes, ...]:
        """Only the others get new partitions (KIP-1066); `*` means all. The ids of those that are cordoned."""
        named = {path if path == ALL else os.path.abspath(path) for path in paths}
        for each in self.all:
            each.cordoned = each.path in named or ALL in named
        return tuple(each.id for each in self.all if each.cordoned)

    def by_id(self, id: bytes) -> LogDirectory | None:
        """The directory with an id of the metadata. One that could not even be read has none."""
        return next((each for each in self.all if each.id == id), None)

    def place(self) -> LogDirectory:
        """Where a new partition goes: the directory with the fewest, the first of them in the order of log.dirs."""
        free = [each for each in self.online if not each.cordoned]
        return min(free or self.online or self.all, key=lambda each: len(each.logs) - (METADATA in each.logs))

    def delete_log(self, topic: str, partition: int) -> None:
        """Take a log away. A directory that cannot even rename it is lost: what comes next there would mix with it."""
        home = self.home(topic, partition)
        if home is None:
            return
        self._deleted_offsets += home.logs[topic, partition].end_offset
        try:
            home.delete_log(topic, partition)
        except OSError as error:
            home.fail(f"{topic}-{partition} cannot be deleted: {error}")
        if len(self._left) >= PREFERRED_MAX:
            for each in set(self._left.values()):
                self._sync(each)
            self._left.clear()
        self._left[topic, partition] = home

    def _sync(self, directory: LogDirectory) -> None:
        """Have the disk know which partitions are gone from a directory."""
        if not directory.offline:
            try:
                directory.files.sync_directory(directory.path)
            except OSError as error:
                directory.fail(f"it cannot be synced: {error}")

    def go_on_moving(self) -> None:
        """Partitions that were on their way when the last run ended set out again."""
        for target in self.online:
            for key in target.unfinished:
                home = self.home(*key)
                if home is not None and self.moves is not None:
                    self.moves.begin(home.logs[key], home, target)

    def tick(self, now_ms: int) -> None:
        """What has its time; to be called often."""
        if self.moves is not None:
            self.moves.tick(now_ms)
        for directory in self.opened:
            directory.tick(now_ms)

    def housekeeping(self) -> None:
        """What is due every few seconds."""
        for directory in self.opened:
            directory.housekeeping()

    def check_doubles(self) -> None:
        """Raise StorageError for a partition that two directories hold."""
        seen: dict[tuple[str, int], str] = {}
        for directory in self.all:
            for key in directory.logs:
                if key in seen:
                    raise StorageError(
                        f"{key[0]}-{key[1]} stands in {seen[key]} and in {directory.path}: "
                        "take one of the two directories away"
                    )
                seen[key] = directory.path

    def set_strays_aside(self, belongs: Callable[[PartitionLog], bool]) -> int:
        """Rename directories of partitions that the metadata does not have here (Kafka's `-stray`); how many."""
        count = 0
        for directory in self.online:
            for log in list(directory.logs.values()):
                if not belongs(log):
                    count += 1
                    directory.set_aside(log)
        return count
