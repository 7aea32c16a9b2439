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

# The most offsets that are read and remembered at once. This bounds memory for a large N.
_LONGEST_STRETCH = 100_000
_BATCH = 10_000
_POLL_S = 0.2


@dataclass(slots=True)
class _TailSearch:
    """The search in one partition: `missing` records are still needed before `end`; [start, end) is read next."""

    low: int
    end: int
    missing: int
    start: int = 0
    found: deque[int] = field(default_factory=deque)

    def __post_init__(self) -> None:
        self._step_back(self.missing)

    def take(self, offset: int) -> bool:
        """Note a record's offset. Returns False once the range has been read completely."""
        if offset < self.end:
            self.found.append(offset)
        return offset < self.end - 1

    def advance(self) -> int | None:
        """Call after a range was read. Returns the wanted offset, or None if another range must be read."""
        if len(self.found) >= self.missing:
            return self.found[-self.missing]
        if self.start == self.low:
            return self.low
        self.missing -= len(self.found)
        length = self.end - self.start
        self.end = self.start
        self._step_back(max(self.missing, 2 * length))
        return None

    def _step_back(self, length: int) -> None:
        self.found.clear()
        self.start = max(self.low, self.end - min(length, _LONGEST_STRETCH))


def last_offsets(
    consumer: Consumer, bounds: Mapping[Key, tuple[int, int]], count: int, timeout_s: float
) -> dict[Key, int]:
    """The offset of the last `count` records of each partition, given its range [low, end).

    `consumer` needs enable.partition.eof, and its assignment is changed. Raises KafkaException, CliError.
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
            found = search.advance()
            if found is not None:
                offsets[key] = found
                del searches[key]
    return offsets


def _read_ranges(consumer: Consumer, searches: Mapping[Key, _TailSearch], timeout_s: float) -> None:
    """Read each partition's current range to its end."""
    consumer.assign([TopicPartition(*key, search.start) for key, search in searches.items()])
    unread = set(searches)
    heard = time.monotonic()
    while unread:
        first = consumer.poll(_POLL_S)
        if first is None:
            if time.monotonic() > heard + timeout_s:
                raise stalled_read(min(unread), timeout_s)
            continue
        heard = time.monotonic()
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
