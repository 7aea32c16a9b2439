"""Writes a share group's failed records to the group's dead-letter topic (KIP-1191).

A record is archived only after its dead letter is committed. So a crash can write a dead letter twice, but cannot lose
one. While the topic cannot be written, the records stay in flight. Delivery from the partition then stops once it
reaches its limit of in-flight records.

`moldau group retry` needs three headers that the KIP does not have: `topic.id`, the record's `checksum`, and
`transaction` if the record's transaction was aborted or is still open. If the failed record is itself a dead letter,
its `__dlq.errors.NAME` headers are renamed to `__dlq.errors.original.NAME` in the copy.
"""

from __future__ import annotations

import logging
from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache, partial
from typing import NamedTuple

from moldau.core.base.errors import CorruptData, ErrorCode, KafkaError
from moldau.core.base.executors import Executor
from moldau.core.base.ids import uuid_text
from moldau.core.base.log_limiter import LogLimiter
from moldau.core.base.options import KIB, MIB
from moldau.core.coordinators.share.in_flight import FailedRecords, InFlightRecords
from moldau.core.coordinators.share.state import SharePartitionKey
from moldau.core.metadata.configs.dead_letters import COPY_BYTES
from moldau.core.protocol.batch import Record, RecordBatch, build_batch
from moldau.core.protocol.compression import DecompressedSizeExceeded
from moldau.core.protocol.record_checksums import batch_checksum, record_checksum
from moldau.core.protocol.share_texts import EXHAUSTED, REJECTED
from moldau.core.replication.partition import Partition
from moldau.core.services.share.batch_reader import BatchReader
from moldau.core.services.share.dead_letter_topics import DeadLetterTopics, Destination

log = logging.getLogger("moldau.groups")

HEADER_PREFIX = "__dlq.errors."
ORIGINAL_PREFIX = HEADER_PREFIX + "original."
# The reasons why a dead letter may lack a copy of the failed record.
DELETED = "The record was already deleted."
TOO_LARGE = "The record is too large for this topic's max.message.bytes."
BATCH_TOO_LARGE = f"The record's batch exceeds {COPY_BYTES}."
MALFORMED = "The record's batch is malformed."
RECORD_OVERHEAD = 100  # bytes
# Limits on the work that is done in one loop iteration.
READ_BYTES = 64 * KIB
DECODED_BYTES = MIB
LETTERS_AT_ONCE = 500
RETRY_MS = 500
# If dead letters cannot be written for this long, acknowledgements fail instead of waiting. The time is long enough for
# a change of leader.
PATIENCE_MS = 10_000


class _Original(NamedTuple):
    """A failed record as read from the log.

    `record` is the record, or a text that says why it cannot be copied. `checksum` and `transaction` become headers of
    the dead letter, unless they are empty.
    """

    record: Record | str
    checksum: str = ""
    transaction: str = ""


class _Originals(NamedTuple):
    """The failed records that were read, up to offset `last`. Transaction markers map to None."""

    by_offset: dict[int, _Original | None]
    last: int


class DeadLetterQueue:
    """Writes the dead letters of one share-partition. It calls `on_progress` when `write` can continue."""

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
        self.reader = BatchReader(partition, pool, on_progress)
        self._on_progress = on_progress
        self._is_writing = False
        self._warnings = LogLimiter(log)
        self._retry_at_ms = 0
        self._failing_since_ms: int | None = None

    def write(self, records: InFlightRecords, now_ms: int) -> None:
        """Start to write the next dead letters, and archive their records afterwards."""
        if self._is_writing or now_ms < self._retry_at_ms or not (failed := _first(records.failed())):
            return
        settings = records.settings
        if not settings.dead_letter_topic:  # the setting has been removed since these records failed
            self._written(records, failed, 0, None)
            return
        try:
            destination = self._topics.destination(self._key, settings.dead_letter_topic)
            source = self._read(failed, destination.copy_bytes_max)
        except (KafkaError, CorruptData) as error:
            self._written(records, [], 0, error)
            return
        if source is None:
            return
        last = source.last
        letters: list[Record] = []
        size = 0
        for letter in self._letters(failed, source, destination, copy=settings.dead_letter_copy):
            size += _size(letter)
            if letters and size > destination.max_bytes:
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

    def _read(self, failed: list[FailedRecords], max_bytes: int) -> _Originals | None:
        """Read the first failed records.

        Return None while they are being loaded, or are not below the high watermark.
        """
        first = failed[0].first
        earliest_offset = self._partition.log.earliest_offset
        if self._partition.would_skip_damage(first):
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        if first < earliest_offset:
            return _Originals({}, earliest_offset - 1)
        if first >= self._partition.high_watermark:  # a new leader does not know its high watermark yet
            return None
        stable_offset = self._partition.last_stable_offset
        is_stable = first < stable_offset  # aborted transactions are known only below the last stable offset
        read = self.reader.read(first, failed[-1].last, READ_BYTES, committed=is_stable)
        if read is None:
            return None
        offsets = [offset for run in failed for offset in range(run.first, run.last + 1)]
        originals: dict[int, _Original | None] = {}
        decoded_bytes = 0
        last = (stable_offset if is_stable else self._partition.high_watermark) - 1
        for place in read.batches:
            batch = RecordBatch(read.data, place.position)
            last = place.last
            wanted = offsets[bisect_left(offsets, place.first) : bisect_left(offsets, last + 1)]
            is_whole = batch.count == last - place.first + 1  # compaction has removed none of its records
            if batch.is_control or not wanted:
                originals.update(dict.fromkeys(wanted))
            else:
                records, size = _decode(read.data[place.position : place.end_position], max_bytes)
                is_open = batch.is_transactional and not is_stable
                transaction = _transaction_state(is_aborted=place.is_aborted, is_open=is_open)
                for offset in wanted:
                    if isinstance(records, str):
                        originals[offset] = _Original(records, batch_checksum(batch, offset), transaction)
                    elif offset in records:
                        originals[offset] = _Original(records[offset], record_checksum(records[offset]), transaction)
                    elif is_whole:
                        originals[offset] = _Original(MALFORMED, "", transaction)
                if (decoded_bytes := decoded_bytes + size) >= DECODED_BYTES:
                    break
        return _Originals(originals, last)

    def _letters(
        self, failed: list[FailedRecords], originals: _Originals, to: Destination, *, copy: bool
    ) -> Iterator[Record]:
        """Yield the dead letters, each with the offset of its record."""
        for offsets in failed:
            reason = REJECTED if offsets.is_rejected else EXHAUSTED
            for offset in range(offsets.first, min(offsets.last, originals.last) + 1):
                # The log may have no record at this offset. If a consumer rejected the offset, or it is below the log
                # start, write a dead letter that says that the record was deleted. Otherwise assume a gap from
                # compaction, and write nothing.
                had_record = offsets.is_rejected or offset < self._partition.log.earliest_offset
                original = originals.by_offset.get(offset, _Original(DELETED) if had_record else None)
                if original is None:
                    continue
                make = partial(self._letter, to, offset, offsets.delivery_count, original)
                record = original.record
                if not copy:
                    yield make(reason, None)
                elif not isinstance(record, str) and _size(letter := make(reason, record)) <= to.max_bytes:
                    yield letter
                else:
                    why = record if isinstance(record, str) else TOO_LARGE
                    self._warn_of_missing_copy(offset, why)
                    yield make(f"{reason} {why}", None)

    def _warn_of_missing_copy(self, offset: int, why: str) -> None:
        self._warnings.warn(
            "share group %r, %s-%d: the dead letter of offset %d has no copy of the original record. %s",
            self._key.group_id,
            self._partition.topic,
            self._key.partition,
            offset,
            why,
            key=why,
        )

    def _letter(
        self, to: Destination, offset: int, deliveries: int, original: _Original, reason: str, copy: Record | None
    ) -> Record:
        """Build one dead letter, with headers that describe the failure and optionally a copy of the record."""
        context = {
            "topic": to.source_topic,
            "partition": self._key.partition,
            "offset": offset,
            "group": to.group_id,
            "delivery.count": deliveries,
            "message": reason,
            "topic.id": uuid_text(self._key.topic_id),
        }
        if original.checksum:
            context["checksum"] = original.checksum
        if original.transaction:
            context["transaction"] = original.transaction
        _, _, key, value, own_headers = copy or Record(0, 0, None, None)
        headers = [(_name_in_copy(name), content) for name, content in own_headers]
        headers += [(HEADER_PREFIX + name, str(text).encode()) for name, text in context.items()]
        return Record(offset, self._topics.clock.wall_ms(), key, value, headers)

    def _written(
        self, records: InFlightRecords, covered: list[FailedRecords], count: int, error: Exception | None
    ) -> None:
        """Archive failed records after their dead letters are written. If the write has failed, schedule a retry."""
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


def _name_in_copy(header: str) -> str:
    """Rename a copied record's dead-letter header, so that it does not clash with the new headers."""
    return ORIGINAL_PREFIX + header.removeprefix(HEADER_PREFIX) if header.startswith(HEADER_PREFIX) else header


def _first(failed: list[FailedRecords]) -> list[FailedRecords]:
    """Return the first `LETTERS_AT_ONCE` failed offsets, which form the next write."""
    chosen = []
    room = LETTERS_AT_ONCE
    for run in failed:
        chosen.append(run._replace(last=min(run.last, run.first + room - 1)))
        room -= run.last - run.first + 1
        if room <= 0:
            break
    return chosen


@lru_cache(maxsize=1)  # the records of a batch often fail one after another
def _transaction_state(*, is_aborted: bool, is_open: bool) -> str:
    """Return the word for a record's transaction, or "" if it has none or the transaction is committed."""
    if is_aborted:
        return "aborted"
    return "open" if is_open else ""


def _decode(data: bytes, max_bytes: int) -> tuple[Mapping[int, Record] | str, int]:
    """Decode a batch, and return its records by offset together with the decoding cost in bytes.

    If the batch is malformed or too large, a reason takes the place of the records. A producer can store such a batch,
    and that batch must not block other dead letters.
    """
    batch = RecordBatch(data, 0)
    if batch.count * RECORD_OVERHEAD > max_bytes:
        return BATCH_TOO_LARGE, 0
    try:
        records = {record.offset: record for record in batch.records(max_bytes)}
    except CorruptData as error:
        return BATCH_TOO_LARGE if isinstance(error, DecompressedSizeExceeded) else MALFORMED, max_bytes
    return records, sum(map(_size, records.values()))


def _size(letter: Record) -> int:
    """Return an upper bound of a record's size in a batch, including the batch header."""
    headers = sum(len(name.encode()) + len(value or b"") + 10 for name, value in letter.headers)
    return RECORD_OVERHEAD + len(letter.key or b"") + len(letter.value or b"") + headers
