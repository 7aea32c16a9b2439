"""Finds the offset at which the last N records of each partition begin (`consume -o -N`).

Transaction markers, aborted records and compaction leave offsets without a record, so the result cannot be computed
from the end offset. Ranges of offsets are read backwards from the end until N records are found.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field

from confluent_kafka import Consumer, KafkaError, TopicPartition

from moldau.cli.common.consumer_errors import affects_groupless_consumer, stalled_read
from moldau.client.diagnostics.read_errors import consumer_error

Key = tuple[str, int]

# The maximum number of offsets that are read in one step. It bounds memory if the user asks for many records.
_LONGEST_STRETCH = 100_000
_BATCH = 10_000
_POLL_S = 0.2


@dataclass(slots=True)
class _TailSearch:
    """The backward search for the last records of one partition.

    `missing` is the number of records that must still be found before `end`. The range [start, end) is read next.
    """

    low: int
    end: int
    missing: int
    start: int = 0
    offsets: deque[int] = field(default_factory=deque)

    def __post_init__(self) -> None:
        self._step_back(self.missing)

    def take(self, offset: int) -> bool:
        """Remember a record's offset, and return whether more of the current range remains to be read."""
        if offset < self.end:
            self.offsets.append(offset)
        return offset < self.end - 1

    def advance(self) -> int | None:
        """Finish the range that was just read, and return the start offset if the search is over.

        Otherwise, select an earlier range and return None.
        """
        if len(self.offsets) >= self.missing:
            return self.offsets[-self.missing]
        if self.start == self.low:
            return self.low
        self.missing -= len(self.offsets)
        length = self.end - self.start
        self.end = self.start
        self._step_back(max(self.missing, 2 * length))
        return None

    def _step_back(self, length: int) -> None:
        self.offsets.clear()
        self.start = max(self.low, self.end - min(length, _LONGEST_STRETCH))


def last_offsets(
    consumer: Consumer, bounds: Mapping[Key, tuple[int, int]], count: int, timeout_s: float
) -> dict[Key, int]:
    """Return the offset at which the last `count` records of each partition begin.

    `bounds` has each partition's start and end offset. `consumer` needs enable.partition.eof, and its assignment is
    replaced. Raise CliError if reading stalls, and KafkaException if it fails.
    """
    offsets = {key: low if end - low <= count else end for key, (low, end) in bounds.items()}
    searches = {
        key: _TailSearch(low, end, count)
        for key, (low, end) in bounds.items()
        if count > 0 and offsets[key] == end > low
    }
    while searches:
        _read_ranges(consumer, searches, timeout_s)
        for key, search in list(searches.items()):
            offset = search.advance()
            if offset is not None:
                offsets[key] = offset
                del searches[key]
    return offsets


def _read_ranges(consumer: Consumer, searches: Mapping[Key, _TailSearch], timeout_s: float) -> None:
    """Read each partition's current range to its end."""
    consumer.assign([TopicPartition(*key, search.start) for key, search in searches.items()])
    unread = set(searches)
    last_received = time.monotonic()
    while unread:
        first = consumer.poll(_POLL_S)
        if first is None:
            if time.monotonic() > last_received + timeout_s:
                raise stalled_read(min(unread), timeout_s)
            continue
        last_received = time.monotonic()
        for message in (first, *consumer.consume(_BATCH, 0)):
            key = (message.topic() or "", message.partition() or 0)
            error = message.error()
            if error is not None and error.code() != KafkaError._PARTITION_EOF:
                if affects_groupless_consumer(error):
                    raise consumer_error(message)
                continue
            if key in unread and (error is not None or not searches[key].take(message.offset() or 0)):
                unread.discard(key)
                consumer.incremental_unassign([TopicPartition(*key)])
