"""Indexes the current version of each key (event stream) on a follower, so that a failover is fast.

Reading the versions from the log at failover would block writers for half a minute per gigabyte. So a follower indexes
its log as it grows, a few milliseconds at a time. It reads only committed records. If an unclean election removes
indexed records, the index is loaded again.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator

from moldau.core.base.errors import CorruptData
from moldau.core.base.executors import do_nothing
from moldau.core.base.options import LONG_MAX
from moldau.core.log.conditional_append.index_memory import IndexMemory
from moldau.core.log.conditional_append.index_store import InBackground, VersionIndexStore, is_transient
from moldau.core.log.conditional_append.run_file import DamagedIndex
from moldau.core.log.conditional_append.version_index import VersionIndex
from moldau.core.log.partition_log import PartitionLog

log = logging.getLogger("moldau.replication")

SLICES_PER_TICK = 20  # a slice is a few milliseconds of indexing work


class StandbyVersions:
    """Builds the index of event stream versions for a follower's log. Call `follow` often."""

    def __init__(
        self,
        partition_log: PartitionLog,
        partitions: int,
        in_background: InBackground,
        memory: IndexMemory | None = None,
    ) -> None:
        """Start building the index of event stream versions for a follower's log."""
        self._memory = memory or IndexMemory()
        self.log = partition_log
        self._partitions = partitions
        self._in_background = in_background
        self._busy = False
        self._broken = False  # the log is unreadable, so indexing is not retried until this broker becomes the leader
        self._left = 0
        self._begin()

    def _begin(self) -> None:
        """Start over with a new, unloaded stream index."""
        self.index = VersionIndex(self.log.partition, self._partitions, salt=self.log.index_id)
        self.keeper = VersionIndexStore(self.log, self.index, self._in_background, self._memory)
        self._slices: Iterator[None] | None = None  # the replay that is under way
        self.log.replica.reset_truncation()

    def for_new_log(self, partition_log: PartitionLog) -> StandbyVersions:
        """Stop indexing the current log, and return a new standby index for the log that replaces it."""
        self._busy = False
        return StandbyVersions(partition_log, self._partitions, self._in_background, self._memory)

    def follow(self, committed: int) -> None:
        """Continue indexing the log in the background, up to the offset `committed`."""
        partition_log = self.log
        if self._busy or self._broken or partition_log.offline or partition_log.truncation is not None:
            return
        self._handle_truncation()
        if self._slices is None and committed > self.keeper.offset:
            self._slices = self.keeper.replay_slices(committed)
        if self._slices is not None:
            self._busy = True
            self._left = SLICES_PER_TICK
            self._in_background(do_nothing, self._schedule_next_slice)

    def _handle_truncation(self) -> None:
        """Adjust the stream index after the log was truncated.

        If the index covers truncated records or is closed, it is loaded again. Otherwise only the running scan of the
        log is restarted.
        """
        least_end = self.log.replica.min_truncation_offset
        if least_end < self.keeper.covered_offset or self.keeper.closed:
            self._begin()
        elif least_end < LONG_MAX:
            self.log.replica.reset_truncation()
            self._slices = None  # the running replay may have read truncated records

    def _schedule_next_slice(self, _: object, _failure: BaseException | None) -> None:
        """Index the log for a few milliseconds, and schedule the next such step unless SLICES_PER_TICK is reached."""
        if not self._busy:
            return  # this broker has become the leader
        self._left -= 1
        self._busy = False
        if self._slices is None or self.log.offline or self.log.replica.min_truncation_offset < LONG_MAX:
            return
        if self.keeper.closed or self.keeper.congested or self.log.truncation is not None:
            return
        try:
            next(self._slices)
        except StopIteration:
            self._slices = None
            return
        except DamagedIndex as error:
            self.keeper.discard_damaged(error)
            return
        except (CorruptData, OSError) as error:
            self._broken = not is_transient(error)
            level = logging.ERROR if self._broken else logging.DEBUG
            log.log(level, "%s: the key versions cannot be read: %s", self.log.directory, error)
            self._begin()
            if self._broken:
                self.keeper.close()  # otherwise trimming the log would wait for the index forever
            return
        if self._left:
            self._busy = True
            self._in_background(do_nothing, self._schedule_next_slice)

    def take_over(self) -> tuple[VersionIndex, VersionIndexStore]:
        """Stop following, and return the index and its store for use by the leader. A closed index is replaced."""
        self._busy = False
        self._handle_truncation()
        self._slices = None
        self.keeper.replayed = 0  # count only the records that are indexed after this broker became the leader
        return self.index, self.keeper
