"""Decides whether rows reach the next stage in memory or through its repartition topic.

Rows are handed over in memory if this process owns their partition. The topic is used instead in these cases:

- The partition may have unread records, which the rows must not overtake. They can be left from other processes.
- The partition's task has a backlog, or this commit has reached its memory limit. The topic is then the queue that
  carries the rest of a large step to the next commits.
- A row may be too large for the changelog. The topic rejects it while it can still be reported and skipped.

The engine's caller looks up the end offsets of the `unknown_ends`, and passes them to `expect`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Protocol, cast

import numpy as np
import polars as pl

from moldau.streams.columnar.frames import take_rows
from moldau.streams.columnar.owners import Owners, Partition, split_rows
from moldau.streams.columnar.records import Numbers
from moldau.streams.execution.error_handling import Headers, RecordWriter
from moldau.streams.execution.operator import GROUP_KEY
from moldau.streams.state.size_limit import SizeLimit

_MEMORY_SHARE = 8  # One commit may hand over this fraction of the memory for state.
_LIMIT_MIN_BYTES = 4 << 20


class Receiver(Protocol):
    def available(self) -> Iterable[int]:
        """Return the partitions whose tasks can take rows now."""


class Handover:
    """Tracks which partitions of the repartition topics can be bypassed."""

    def __init__(self, write: RecordWriter, memory_bytes: int, size_limit: SizeLimit) -> None:
        self._large_bytes = size_limit.message_bytes // 2
        self.limit_bytes = max(memory_bytes // _MEMORY_SHARE, _LIMIT_MIN_BYTES)
        self.used_bytes = 0  # the size of the rows that stages have received since the last commit
        self.used_rows = 0  # the number of these rows
        self.has_delivered = False  # whether rows or progress were handed over; the engine's caller resets it
        self.receivers: dict[str, Any] = {}  # the `Receiver` of each repartition topic
        self.round = 0  # When this number changes, all senders must report their progress again.
        self.owned: set[Partition] = set()
        # The owned partitions that must be read before they can be bypassed, with their end offsets if known.
        self.unread: dict[Partition, int | None] = {}
        self._is_reset = False  # whether all end offsets are unknown
        self._write = write

    def local(self, topic: str) -> set[int]:
        """Return the partitions of a repartition topic that take their rows and progress in memory now."""
        receiver: Receiver | None = self.receivers.get(topic)
        if receiver is None or self.used_bytes >= self.limit_bytes:
            return set()
        if not self.unread:
            return set(receiver.available())
        return {partition for partition in receiver.available() if (topic, partition) not in self.unread}

    def takes_all(self, topic: str, frame: pl.DataFrame, partitions: int) -> bool:
        """Return whether `deliver` would hand over all rows of a frame. The topic has this many `partitions`."""
        return len(self.local(topic)) == partitions and not self._has_large_row(frame)

    def deliver(
        self, topic: str, frame: pl.DataFrame, targets: Owners, *details: Any
    ) -> list[tuple[int, pl.DataFrame]]:
        """Hand over the rows that can bypass a topic, and return the other rows by their target partitions.

        The receiver's method `add` gets the rows, their partitions and the `details`.
        """
        local = set() if self._has_large_row(frame) else self.local(topic)
        wanted = {targets} if isinstance(targets, int) else set(np.bincount(targets).nonzero()[0].tolist())
        if wanted <= local:
            self.receivers[topic].add(frame, targets if len(wanted) > 1 else wanted.pop(), *details)
            return []
        if not isinstance(targets, int) and wanted & local:
            frame = frame.rechunk()
            is_local = np.array([partition in local for partition in range(max(wanted) + 1)])[targets]
            self.receivers[topic].add(*_rows_at(frame, targets, is_local.nonzero()[0], wanted & local), *details)
            frame, targets = _rows_at(frame, targets, (~is_local).nonzero()[0], wanted - local)
        return split_rows(frame, targets)

    def _has_large_row(self, frame: pl.DataFrame) -> bool:
        """Return whether a row may not fit into a changelog record. Operators can split values, but not keys."""
        if frame.estimated_size() < self._large_bytes:
            return False
        columns = [frame[GROUP_KEY]] if GROUP_KEY in frame.columns else frame.get_columns()
        texts = [column.cast(pl.Binary) for column in columns if column.dtype in (pl.String, pl.Binary)]
        if sum(column.estimated_size() for column in texts) < self._large_bytes:
            return False
        return sum(cast(int, column.bin.size().max() or 0) for column in texts) >= self._large_bytes

    def write(
        self, topic: str, key: bytes | None, value: bytes, partition: int, headers: Headers | None = None
    ) -> None:
        """Write a record to a repartition topic. Later rows for its partition follow it until it has been read."""
        self._write(topic, key, value, None, partition, headers)
        if (topic, partition) in self.owned:
            self.unread[topic, partition] = None

    def count(self, frame: pl.DataFrame) -> None:
        """Count a frame that a stage has received against this commit's memory limit."""
        self.used_bytes += int(frame.estimated_size())
        self.used_rows += frame.height
        self.has_delivered = True

    def acquired(self, place: Partition) -> None:
        """Record a new task. Its previous owner may have written to any partition that this process owns."""
        if not self._is_reset:
            self.unread = dict.fromkeys(self.owned)
            self._is_reset = True
        if place[0] in self.receivers:
            self.owned.add(place)
            self.unread[place] = None

    def released(self, place: Partition) -> None:
        self.owned.discard(place)
        self.unread.pop(place, None)

    def unknown_ends(self) -> list[Partition]:
        return [place for place, end in self.unread.items() if end is None]

    def expect(self, ends: Mapping[Partition, int]) -> None:
        """Record end offsets. They must include open transactions and everything that the engine has written."""
        self.unread.update(ends)
        self._is_reset = False

    def reached(self, positions: Mapping[Partition, int]) -> None:
        """Record that the engine was fed all records before these offsets."""
        self.unread = {
            place: end for place, end in self.unread.items() if end is None or positions.get(place, -1) < end
        }


def _rows_at(
    frame: pl.DataFrame, targets: Numbers, indexes: Numbers, partitions: set[int]
) -> tuple[pl.DataFrame, Owners]:
    """Return some rows with their targets, which are the given `partitions`."""
    return take_rows(frame, indexes), targets[indexes] if len(partitions) > 1 else min(partitions)
