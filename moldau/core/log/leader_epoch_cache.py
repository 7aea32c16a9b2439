"""The leader epoch cache of one partition: the start offset of each epoch.

It is saved with the first batch of a new epoch. Recovery rebuilds lost entries from the batch headers.
"""

from __future__ import annotations

from bisect import bisect_right
from operator import itemgetter

UNDEFINED = -1
_EPOCH = itemgetter(0)
_START = itemgetter(1)


class LeaderEpochCache:
    """Ascending (epoch, start offset) entries. The file is current if `saved_version` equals `version`."""

    __slots__ = ("entries", "saved_version", "version")

    def __init__(self, entries: list[tuple[int, int]] | None = None) -> None:
        self.entries = entries if entries is not None else []
        self.version = 0
        self.saved_version = 0

    @property
    def saved(self) -> bool:
        """Whether the file on the disk has these entries."""
        return self.version == self.saved_version

    @property
    def latest(self) -> int:
        """The newest epoch, or -1."""
        return self.entries[-1][0] if self.entries else UNDEFINED

    def mark_saved(self, version: int) -> None:
        """Note that this version of the epoch cache is saved, or about to be saved, in the checkpoint file."""
        self.saved_version = version

    def assign(self, epoch: int, start_offset: int) -> None:
        """Record that `epoch` starts at `start_offset`, if it is above the latest epoch. Remove conflicting entries."""
        entries = self.entries
        if entries and entries[-1][0] >= epoch:
            return
        while entries and entries[-1][1] >= start_offset:
            entries.pop()
        entries.append((epoch, start_offset))
        self.version += 1

    def end_offset_for(self, epoch: int, log_end: int, current: int = UNDEFINED) -> tuple[int, int]:
        """Return the largest known epoch that is not above `epoch`, and the offset at which it ends.

        `current` is the leader's epoch, which starts at `log_end` if it has no records yet. Return (-1, -1) if the
        cache is empty or `epoch` is above the latest epoch. If `epoch` is below the oldest entry, return `epoch` itself
        and the start offset of the oldest entry.
        """
        entries = self.entries if current <= self.latest else [*self.entries, (current, log_end)]
        if epoch == UNDEFINED or not entries or epoch > entries[-1][0]:
            return UNDEFINED, UNDEFINED
        following = bisect_right(entries, epoch, key=_EPOCH)
        if following == len(entries):
            return epoch, log_end
        if following == 0:
            return epoch, entries[0][1]
        return entries[following - 1][0], entries[following][1]

    def epoch_at(self, offset: int) -> int:
        """Return the epoch of the batch that holds `offset`, or -1."""
        entry = self.entry_at(offset)
        return UNDEFINED if entry is None else entry[0]

    def entry_at(self, offset: int) -> tuple[int, int] | None:
        """Return the leader epoch at an offset, and that epoch's start offset. Return None if the epoch is unknown."""
        following = bisect_right(self.entries, offset, key=_START)
        return self.entries[following - 1] if following else None

    def truncate_to(self, end_offset: int) -> None:
        """Remove the epochs that start at or after the new log end offset."""
        while self.entries and self.entries[-1][1] >= end_offset:
            self.entries.pop()
            self.version += 1

    def advance_start(self, start_offset: int) -> None:
        """Remove the leader epochs before a new log start offset.

        The epoch at that offset is shortened to begin there.
        """
        entries = self.entries
        following = bisect_right(entries, start_offset, key=_START)
        if following == 0 or entries[0][1] >= start_offset:
            return
        entries[:following] = [(entries[following - 1][0], start_offset)]
        self.version += 1
