"""Tracks how far `moldau group retry` has read a dead-letter partition, and detects truncation (KIP-320).

An offset alone is not enough, because a truncated or recreated log reuses offsets for other records. The metadata of
the committed offset therefore holds the topic's id, and each leader epoch with the first offset that was read in it:

    TOPIC_ID EPOCH@OFFSET EPOCH@OFFSET ...

Earlier epochs are stored too, because the leader's log may lack the last epoch that was read. The progress is then
valid at most up to the offset at which that missing epoch began.
"""

from __future__ import annotations

import re
from typing import NamedTuple

_EPOCHS_MAX = 16  # only this many epochs are stored, because brokers limit the metadata's size
_METADATA = re.compile(r"(\S{22})((?: \d+@\d+)*)")


class RetryProgress(NamedTuple):
    """How far a dead-letter partition has been retried.

    `offset` is the next offset to read. `epochs` has pairs of (leader epoch, first offset read), oldest first.
    """

    offset: int
    topic_id: str = ""
    epochs: tuple[tuple[int, int], ...] = ()

    @classmethod
    def parse(cls, offset: int, metadata: str) -> RetryProgress:
        """Parse the progress from a committed offset and its metadata.

        Another program, such as `moldau group reset`, may have committed the offset. The result then has no topic id
        and no epochs.
        """
        if (match := _METADATA.fullmatch(metadata)) is None:
            return cls(offset)
        entries = (entry.split("@") for entry in match[2].split())
        return cls(offset, match[1], tuple((int(epoch), int(start)) for epoch, start in entries))

    @property
    def metadata(self) -> str:
        return " ".join([self.topic_id, *(f"{epoch}@{start}" for epoch, start in self.epochs)])

    @property
    def epoch(self) -> int | None:
        """The leader epoch of the last record that was read, if it is known."""
        return self.epochs[-1][0] if self.epochs else None

    def after(self, offset: int, epoch: int | None) -> RetryProgress:
        """Return the progress after the record at `offset`, which has the leader epoch `epoch`."""
        if epoch is None or epoch < 0 or epoch == self.epoch:
            return self._replace(offset=offset + 1)
        return self._replace(offset=offset + 1, epochs=(*self.epochs, (epoch, offset))[-_EPOCHS_MAX:])

    def shared_with(self, epoch: int, end_offset: int) -> RetryProgress | None:
        """Return the progress moved back to the point of truncation, or None if that point is unknown.

        If the log was not truncated, the progress is unchanged. The arguments are the leader's OffsetForLeaderEpoch
        response for `self.epoch`.
        """
        if not any(known == epoch for known, _ in self.epochs):
            return None
        offset = min(self.offset, end_offset, *(start for known, start in self.epochs if known > epoch))
        return self._replace(offset=offset, epochs=tuple(entry for entry in self.epochs if entry[1] < offset))
