"""Writes the records that a share group has given up on to its dead-letter topic (KIP-1191).

A record is archived only after its dead letter is committed. So a crash can write a dead letter twice, but cannot lose
one. While the topic cannot be written, the records stay in flight, and the partition stops at its limit of locks.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from functools import partial

from moldau.core.base.errors import CorruptData, ErrorCode, KafkaError
from moldau.core.base.executors import Executor
from moldau.core.base.options import KIB
from moldau.core.coordinators.share.in_flight import FailedRecords, InFlightRecords
from moldau.core.coordinators.share.state import SharePartitionKey
from moldau.core.protocol.batch import Record, RecordBatch, build_batch
from moldau.core.replication.partition import Partition
from moldau.core.server.share.batch_reader import BatchReader
from moldau.core.server.share.dead_letter_topics import DeadLetterTopics, Destination

log = logging.getLogger("moldau.groups")

HEADER_PREFIX = "__dlq.errors."
REJECTED = "Offset rejected by client."
EXHAUSTED = "Offset delivery count exceeded the threshold."
# The work of one loop iteration.
READ_BYTES, LETTERS_AT_ONCE = 64 * KIB, 500
RETRY_MS = 500
PATIENCE_MS = 10_000  # long enough for a change of leader; after it, acknowledgements fail instead of waiting


class DeadLetterQueue:
    """The dead letters of one share-partition. `on_progress` asks for the next call of `write`."""

    def __init__(
        self,
        key: SharePartitionKey,
        partition: Partition,
        topics: DeadLetterTopics,
        pool: Executor,
        on_progress: Callable[[], None],
    ) -> None:
        self.lasting_problem: str | None = None
        self._key = key
        self._partition = partition
        self._topics = topics
        self._reader = BatchReader(partition, pool, on_progress)
        self._on_progress = on_progress
        self._is_writing = False
        self._retry_at_ms = 0
        self._failing_since_ms: int | None = None

    def write(self, records: InFlightRecords, now_ms: int) -> None:
        """Start to write the next dead letters, and archive their records afterwards."""
        if self._is_writing or now_ms < self._retry_at_ms or not (failed := records.failed()):
            return
        settings = records.settings
        if not settings.dead_letter_topic:  # it was removed meanwhile
            self._written(records, failed, 0, None)
            return
        try:
            destination = self._topics.destination(self._key, settings.dead_letter_topic)
            source = self._read(failed)
        except (KafkaError, CorruptData) as error:
            self._written(records, [], 0, error)
            return
        if source is None:
            return
        originals, last = source
        letters: list[Record] = []
        size = 0
        for letter in self._letters(failed, originals, last, destination, copy=settings.dead_letter_copy):
            size += _size(letter)
            if letters and (size > destination.max_bytes or len(letters) == LETTERS_AT_ONCE):
                last = letter.offset - 1
                break
            letters.append(letter._replace(offset=len(letters)))
        covered = [offsets._replace(last=min(offsets.last, last)) for offsets in failed if offsets.first <= last]
        self._is_writing = True
        if letters:
            then = partial(self._written, records, covered, len(letters))
            self._topics.append(destination, build_batch(letters), then)
        else:
            self._written(records, covered, 0, None)

    def _read(self, failed: list[FailedRecords]) -> tuple[dict[int, Record], int] | None:
        """The first failed records by offset, and the last offset that was looked at; None while the log is cold."""
        first, start_offset = failed[0].first, self._partition.log.start_offset
        if self._partition.would_skip_damage(first):
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        if first < start_offset:
            return {}, start_offset - 1
        if first >= self._partition.high_watermark:  # a new leader has yet to learn it
            return None
        found = self._reader.read(first, failed[-1].last, READ_BYTES, committed=False)
        if found is None:
            return None
        originals: dict[int, Record] = {}
        for place in found.batches:
            batch = RecordBatch(found.data, place.position)
            if not batch.is_control and any(run.first <= place.last and run.last >= place.first for run in failed):
                originals.update((record.offset, record) for record in batch.records())
        return originals, found.batches[-1].last if found.batches else self._partition.high_watermark - 1

    def _letters(
        self, failed: list[FailedRecords], originals: dict[int, Record], last: int, to: Destination, *, copy: bool
    ) -> Iterator[Record]:
        """Yield the dead letters up to offset `last`, each with the offset of its record."""
        for offsets in failed:
            reason = REJECTED if offsets.is_rejected else EXHAUSTED
            for offset in range(offsets.first, min(offsets.last, last) + 1):
                make = partial(self._letter, to, offset, offsets.delivery_count)
                original = originals.get(offset)
                if original is None:
                    # Otherwise it is a transaction marker, or a record that compaction has replaced.
                    if offsets.is_rejected or offset < self._partition.log.start_offset:
                        yield make(f"{reason} The record was already deleted." if copy else reason, None)
                elif not copy:
                    yield make(reason, None)
                elif _size(letter := make(reason, original)) <= to.max_bytes:
                    yield letter
                else:
                    yield make(f"{reason} The record is too large for this topic's max.message.bytes.", None)

    def _letter(self, to: Destination, offset: int, deliveries: int, reason: str, original: Record | None) -> Record:
        context = {
            "topic": to.source_topic,
            "partition": self._key.partition,
            "offset": offset,
            "group": to.group_id,
            "delivery.count": deliveries,
            "message": reason,
        }
        _, _, key, value, own_headers = original or Record(0, 0, None, None)
        headers = [header for header in own_headers if not header[0].startswith(HEADER_PREFIX)]
        headers += [(HEADER_PREFIX + name, str(text).encode()) for name, text in context.items()]
        return Record(offset, self._topics.clock.wall_ms(), key, value, headers)

    def _written(
        self, records: InFlightRecords, covered: list[FailedRecords], count: int, error: Exception | None
    ) -> None:
        self._is_writing = False
        if error is None:
            records.archive(covered)
            self._topics.counters["dead_letters"] += count
            self.lasting_problem = self._failing_since_ms = None
            self._on_progress()
            return
        now_ms = self._topics.clock.monotonic_ms()
        self._retry_at_ms = now_ms + RETRY_MS
        if self._failing_since_ms is None:
            self._failing_since_ms = now_ms
        is_permanent = isinstance(error, KafkaError) and error.code is ErrorCode.INVALID_CONFIG
        problem = f"Dead letters cannot be written, so their records stay in flight: {error}"
        if (is_permanent or now_ms - self._failing_since_ms >= PATIENCE_MS) and problem != self.lasting_problem:
            self.lasting_problem = problem
            log.error(
                "share group %r, %s-%d: %s", self._key.group_id, self._partition.topic, self._key.partition, problem
            )


def _size(letter: Record) -> int:
    """At least its size in a batch, with the batch's header."""
    headers = sum(len(name.encode()) + len(value or b"") + 10 for name, value in letter.headers)
    return 100 + len(letter.key or b"") + len(letter.value or b"") + headers
