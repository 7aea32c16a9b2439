"""Writes a stream worker's output records and consumed offsets in Kafka transactions.

Changelogs, small outputs and the rows of tables are buffered, and written together with the offsets (see
`direct_writes`). All other records go to librdkafka at once.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain, islice, repeat
from typing import Any

import polars as pl
from confluent_kafka import KafkaError, KafkaException, Message, Producer, TopicPartition

from moldau.client.config import Connection
from moldau.client.diagnostics.authorization_errors import (
    TRANSACTIONAL_ID,
    explain_authorization,
)
from moldau.client.diagnostics.fatal_errors import unwrap_fatal_errors
from moldau.client.errors import error_text
from moldau.client.producer.call_timeout import TimedCalls
from moldau.client.producer.direct_producer import compression_of
from moldau.client.producer.open_batch import RecordTuple, encode_headers
from moldau.core.base.errors import InvariantBroken, MoldauError
from moldau.streams.columnar.binary import ByteStrings, as_list, count_of
from moldau.streams.dsl.time_rules import OUTPUT_AHEAD_MS
from moldau.streams.errors import Unwritable, WriteFailed
from moldau.streams.execution.error_handling import Headers, OffsetCallback
from moldau.streams.runtime.writing.changelog_buffer import ChangelogBuffer
from moldau.streams.runtime.writing.direct_writes import DirectWrites, small_transaction_bytes
from moldau.streams.runtime.writing.output_buffer import OutputBuffer
from moldau.streams.runtime.writing.record_chunks import ChunkEncoder
from moldau.streams.runtime.writing.rejected_records import PERMANENT, RejectedRecords, fingerprint, with_headers
from moldau.streams.runtime.writing.transaction_timeout import DEFAULT_MS, SETTING, TransactionTimeout

logger = logging.getLogger("moldau.streams")

_REQUEST_TIMEOUT_S = 30.0
_OFFSETS_S = DEFAULT_MS / 1000  # the timeout for sending offsets, equal to the default transaction timeout
_GRACE_S = 1.0  # Wait this much longer than the client's own timeout, because the client's error is more informative.
_CONNECT_S = 0.5
_LINGER_MS = 1000
# A burst fits into one batch. librdkafka's thread spins while a partition's next batch waits for the previous one.
_BURST_RECORDS = 9000
_BURST_BYTES = 800_000
_BURST_S = 1.0
_DELIVERY_TIMEOUTS = (SETTING, "message.timeout.ms", "delivery.timeout.ms")
# A transaction's records are kept in memory for `repeat_transaction`, but only up to this size.
_REPEATABLE_BYTES = 32 << 20
_WRITE_BYTES = 250  # the estimated memory per kept record, in addition to its key and value
_PLAIN_TYPES = frozenset({bytes, type(None)})  # librdkafka converts or rejects keys and values of other types


class TransactionalWriter:
    """Writes records and offsets with one transactional producer.

    The first write after a commit begins the next transaction. No record may be written between `send_offsets` and
    `commit`.
    """

    def __init__(
        self,
        app: str,
        connection: Connection,
        transactional_id: str,
        refusals: RejectedRecords,
        timeout: TransactionTimeout,
        *,
        is_repeatable: bool,
    ) -> None:
        self._repeatable_bytes = _REPEATABLE_BYTES if is_repeatable else 0
        self._small_bytes = 0  # a smaller transaction may be written directly; set by `open`
        self._size = 0  # the open transaction's estimated size; it may stop growing above both limits
        self._direct = DirectWrites(connection, transactional_id, app)
        self._buffer: list[RecordTuple] | None = None  # None if librdkafka writes the output in this epoch
        self._changelogs = ChangelogBuffer(0, "none")  # replaced by `open`
        # It is empty if `_buffer` is None. To keep their order, a topic's records are never in both.
        self._outputs = OutputBuffer(ChunkEncoder(0, "none"))  # replaced by `open`
        self._buffers_changelogs = False  # false if librdkafka writes them in this epoch
        self._sent: int | None = None  # the length of `_buffer` when the offsets were sent
        self._offset_calls = TimedCalls("send offsets")
        self._known_topic = ""
        self._report = refusals.delivered if refusals.needs_reports else None
        self._connection = connection
        self._transactional_id = transactional_id
        self._refusals = refusals
        self._timeout = timeout
        self._producer = self._new_producer()
        self._producer_timeout_ms = timeout.ms
        self._writes: list[Iterable[tuple[Any, ...]]] = []  # the records that librdkafka got; iterable only once
        self.in_transaction = False
        self.counts: defaultdict[str, int] = defaultdict(int)  # records by topic, including uncommitted ones
        self._timestamps: dict[str, int | None] = {}
        # It gets the name of each output before that topic's first record in a transaction.
        self.before_write: Callable[[str], None] = lambda _topic: None

    def open(self, known_topic: str = "") -> None:
        """Initialize transactions, which aborts any open transaction of an earlier producer with the same id.

        If `known_topic` names an existing topic, first request its metadata, only to open a connection. Without a
        connection, librdkafka would wait half a second before it looks for the coordinator again.
        """
        self._known_topic = known_topic
        self._small_bytes = small_transaction_bytes(self._connection.settings, self._refusals.batch_settings)
        compression = compression_of(self._connection.settings)
        self._changelogs = ChangelogBuffer(self._small_bytes, compression)
        self._outputs = OutputBuffer(ChunkEncoder(self._small_bytes, compression))
        self._init_transactions()

    def _init_transactions(self) -> None:
        """Start a new producer epoch, in which small transactions are written directly if possible."""
        if self._known_topic:
            with suppress(KafkaException):  # `init_transactions` reports errors
                for _ in range(2):  # the bootstrap connection is closed after the first response
                    self._producer.list_topics(self._known_topic, _CONNECT_S)
        with explain_authorization("write", TRANSACTIONAL_ID, self._transactional_id):
            self._producer.init_transactions(_REQUEST_TIMEOUT_S)
        self._buffer = [] if self._small_bytes and not self._refusals.needs_reports else None
        self._buffers_changelogs = self._buffer is not None or bool(self._changelogs.batches)

    def _new_producer(self) -> Producer:
        return self._connection.producer(
            {
                "transactional.id": self._transactional_id,
                SETTING: self._timeout.ms,
                "partitioner": "murmur2_random",
                "compression.type": "lz4",
                "linger.ms": self._linger_ms(),
                "sticky.partitioning.linger.ms": 10,  # the default would grow with linger.ms
                "queue.buffering.max.messages": 10_000_000,
                **self._refusals.batch_settings,
            }
        )

    def _linger_ms(self) -> int:
        """Return the producer's linger.ms, which is long but well below any delivery timeout.

        A long linger.ms adds no latency, because records stay invisible until the commit, which flushes them. A short
        value wastes CPU: librdkafka's thread spins while a batch is ready but its partition's last batch is still in
        flight. librdkafka requires linger.ms to be shorter than the delivery timeout.
        """
        timeouts = (str(self._connection.settings.get(name, "")) for name in _DELIVERY_TIMEOUTS)
        return min([_LINGER_MS, *(int(ms) // 10 for ms in timeouts if ms.isdecimal())])

    def adopt_timeout(self) -> None:
        """Replace the producer if the transaction timeout has changed, or if transactions have become small again.

        A producer's timeout is fixed, and direct writes need a new epoch. Call this between transactions.
        """
        if self._producer_timeout_ms != self._timeout.ms or self._direct.resume_if_due():
            self._replace_producer()

    def _replace_producer(self) -> None:
        self._direct.end_epoch()
        self._producer, self._producer_timeout_ms = self._new_producer(), self._timeout.ms
        if self._small_bytes:
            self._direct.await_markers()
        self._init_transactions()

    def _stop_buffering(self) -> None:
        """Pass the buffered output to librdkafka, which then writes all output until the next epoch."""
        if self._sent is not None:
            raise InvariantBroken("a record was written after the transaction's offsets")
        records = (self._buffer or []) + self._outputs.take_records()
        try:
            if self._direct.has_written:
                self._replace_producer()
                self.in_transaction = False
            self.begin()
        except (KafkaException, MoldauError) as error:  # the engine would blame other errors on the current record
            raise WriteFailed(error_text(error)) from error
        self._direct.end_epoch()
        self._buffer = None
        self._size = 0
        self._rewrite(records)

    def _stop_direct_writes(self) -> None:
        """Pass the changelogs to librdkafka too, which then writes everything until the next epoch."""
        if self._buffer is not None:
            self._stop_buffering()
        if self._direct.has_written:  # A new epoch would abort the output that librdkafka has written.
            raise WriteFailed("a changelog topic is no longer available")
        self._direct.end_epoch()
        self._buffers_changelogs = False
        self._rewrite(self._changelogs.records())
        self._changelogs.clear()

    def _rewrite(self, records: Iterable[tuple[Any, ...]]) -> None:
        """Write records of the open transaction again, without counting them twice."""
        counts = self.counts.copy()
        try:
            for record in records:
                self.write(*record)
        except Unwritable as error:  # it is too late to skip this record
            raise WriteFailed(str(error)) from error
        self.counts = counts

    def write(
        self,
        topic: str,
        key: bytes | None,
        value: bytes | None,
        timestamp: int | None = None,
        partition: int = -1,
        headers: Headers | None = None,
        written: OffsetCallback | None = None,
    ) -> None:
        """Write a record in the open transaction, beginning one if needed.

        Raise Unwritable if the record is known to be rejected permanently, and WriteFailed for other errors.

        An earlier attempt may have sent this record in a batch that the broker rejected. The record is then sent in a
        batch of its own, to find out whether it caused the rejection.
        """
        # This runs for each record, so the common path stays in one function. Only the rare cases have helpers.
        self.counts[topic] += 1
        if topic not in self._timestamps:
            self._announce(topic)
            self._timestamps[topic] = timestamp
        if topic in (oversized := self._refusals.oversized).limits and oversized.exceeds(topic, key, value):
            raise self._rejected(topic, f"Message size too large for max.message.bytes={oversized.limits[topic]}")
        suspect = None
        if self._refusals.suspects and (record := fingerprint(topic, key, value)) in self._refusals.suspects:
            suspect = with_headers(record, headers)
            self._isolate(topic, suspect, timestamp)
        size = _WRITE_BYTES + len(key or b"") + len(value or b"")
        try:
            if not self.in_transaction:
                self.begin()
            if self._buffer is not None:
                total = self._size + size + (len(encode_headers(headers)) if headers else 0)
                is_plain = type(key) in _PLAIN_TYPES and type(value) in _PLAIN_TYPES and (timestamp or 0) >= 0
                if is_plain and total < self._small_bytes and topic not in self._outputs.topics:
                    self._buffer.append((topic, key, value, timestamp, partition, headers, written))
                    self._size = total
                    return
                self._stop_buffering()
            delivered = self._report if written is None else _offset_callback(written, self._refusals)
            while True:
                try:
                    if headers:
                        self._producer.produce(topic, value, key, partition, delivered, None, timestamp or 0, headers)
                    else:  # pass the arguments by position, because keywords would double the call's time
                        self._producer.produce(topic, value, key, partition, delivered, None, timestamp or 0)
                    break
                except BufferError:
                    self._wait_for_room()
        except KafkaException as error:
            raise self._write_error(topic, error.args[0]) from error
        self._size += size
        if self._size < self._repeatable_bytes:
            self._writes.append(((topic, key, value, timestamp, partition, headers, written),))
        if suspect is not None:
            self._flush(suspect, timestamp)

    def _isolate(self, topic: str, suspect: int, timestamp: int | None) -> None:
        """Flush the producer, so that the record with the fingerprint `suspect` gets a batch of its own.

        Raise Unwritable if the broker has already rejected that record.
        """
        if reason := self._refusals.reason(suspect, timestamp):
            raise self._rejected(topic, reason)
        self._flush()

    def _wait_for_room(self) -> None:
        """Let the producer send some records, because its queue is full."""
        with unwrap_fatal_errors():
            self._producer.flush(0.1)

    def _write_error(self, topic: str, error: KafkaError) -> Unwritable | WriteFailed:
        """Return the exception to raise for a record that librdkafka did not accept."""
        if error.code() in PERMANENT:
            return self._rejected(topic, error.str())
        if error.code() == KafkaError._STATE:
            return WriteFailed("an earlier write of the transaction has failed")
        return WriteFailed(f"{topic}: {error.str()}")

    def write_changes(
        self, topic: str, partition: int, keys: ByteStrings, values: ByteStrings, written: OffsetCallback | None
    ) -> int:
        """Write records to a changelog, and return how many were written. The caller passes the rest to `write`.

        All records of a changelog must be offered here first. `written` gets the offset of the last record.
        """
        count = count_of(keys)
        if not self._buffers_changelogs:
            return self.write_many(topic, as_list(keys)[:-1], as_list(values)[:-1], None, [partition] * (count - 1))
        self._begin_buffered()
        self._changelogs.add((topic, partition), keys, values, written)
        self.counts[topic] += count
        return count

    def write_rows(self, topic: str, rows: pl.DataFrame, partition: int) -> bool:
        """Write the keys, values and timestamps of a table's rows, or return False if the caller must write them."""
        if self._buffer is None or self._refusals.needs_reports or topic in self._refusals.oversized.limits:
            return False
        if not self._outputs.takes(topic, rows) or any(record[0] == topic for record in self._buffer):
            return False
        self._announce(topic)
        self._begin_buffered()
        self._outputs.add(topic, rows, partition)
        self.counts[topic] += rows.height
        self._timestamps.setdefault(topic, rows.item(0, 2))
        return True

    def _announce(self, topic: str) -> None:
        """Call `before_write`. Its errors become WriteFailed, or the engine would blame them on the current record."""
        try:
            self.before_write(topic)
        except (KafkaException, MoldauError) as error:
            raise WriteFailed(error_text(error)) from error

    def _begin_buffered(self) -> None:
        """Begin the transaction for records that are buffered, unless it is open."""
        if self._sent is not None:
            raise InvariantBroken("a record was written after the transaction's offsets")
        try:
            self.begin()
        except KafkaException as error:
            raise WriteFailed(error_text(error)) from error

    def write_many(
        self,
        topic: str,
        keys: Sequence[bytes | None],
        values: Sequence[bytes | None],
        times: Sequence[int] | None,
        partitions: Sequence[int],
    ) -> int:
        """Write records in bulk, without a Python call for each, and return how many were written.

        Writing stops at the first problem, and nothing is written if records need buffering or individual
        checks. The caller passes the remaining records to `write`, which waits or reports the error.
        """
        if self._refusals.needs_reports or topic in self._refusals.oversized.limits:
            return 0
        self._announce(topic)
        needs_size = not times or self.can_repeat or self._size + _WRITE_BYTES * len(keys) < self._small_bytes
        size = sum(map(len, filter(None, chain(keys, values)))) if needs_size else 0
        if self._buffer is not None:
            if self._size + _WRITE_BYTES * len(keys) + size < self._small_bytes:
                return 0
            self._stop_buffering()
        results: list[None] = []  # counts the successful calls, even if a later call raises
        with suppress(KafkaException, BufferError, TypeError):  # a null timestamp raises TypeError
            self.begin()
            options = partitions, repeat(None), repeat(None)
            calls = map(self._producer.produce, repeat(topic), values, keys, *options, times or repeat(0))
            # A changelog is written just before the commit. Flush its records in bursts, which keeps librdkafka's
            # thread from spinning.
            step = len(keys) if times else min(_BURST_RECORDS, 1 + _BURST_BYTES * len(keys) // (size + 1))
            for start in range(0, len(keys), max(step, 1)):
                if start:
                    with unwrap_fatal_errors():
                        self._producer.flush(_BURST_S)
                results.extend(islice(calls, step))
        if count := len(results):
            self.counts[topic] += count
            self._timestamps.setdefault(topic, times[0] if times else None)
            self._size += _WRITE_BYTES * count + size
        if count and self.can_repeat:
            timestamps: Iterable[int | None] = times or repeat(None)
            self._writes.append(zip(repeat(topic, count), keys, values, timestamps, partitions, strict=False))
        return count

    def _rejected(self, topic: str, reason: str) -> Unwritable:
        """Remove a rejected record from the counts, and return the error to raise for it."""
        self.counts[topic] -= 1
        if "size too large" in reason:  # librdkafka uses this text for both the client's and the broker's limit
            reason += " (raise the program's message.max.bytes, or the topic's max.message.bytes)"
        elif "Invalid timestamp" in reason:
            reason += f" (if its source's clock is fast, set {OUTPUT_AHEAD_MS} to the topic's limit)"
        return Unwritable(f"topic {topic} rejects the record: {reason}")

    def take_timestamps(self) -> dict[str, int | None]:
        """Return the timestamp of the first record that each topic got since the last call."""
        timestamps = self._timestamps
        self._timestamps = {}
        return timestamps

    def _flush(self, alone: int | None = None, timestamp: int | None = None) -> None:
        """Wait for all delivery reports. Raise WriteFailed if a record was rejected or is still in flight.

        If only one record is in flight, pass its fingerprint as `alone`. If the broker rejects that record, the error
        is remembered, so that the record is not sent again.
        """
        self._refusals.take_error()
        try:
            with unwrap_fatal_errors():
                left = self._producer.flush(_REQUEST_TIMEOUT_S)
        except KafkaException as error:
            raise WriteFailed(str(error)) from error
        if rejected := self._refusals.take_error():
            if alone is not None:
                self._refusals.reject(alone, timestamp, rejected)
            raise WriteFailed(rejected.str())
        if left:
            raise WriteFailed("the broker does not respond")

    def begin(self) -> None:
        if not self.in_transaction:
            self._producer.begin_transaction()
            self.in_transaction = True

    def commit(self) -> None:
        """Commit the open transaction."""
        # librdkafka does not end a transaction to which it has added nothing. Without offsets, it needs the records.
        if self._changelogs.batches and self._sent is None:
            self._stop_direct_writes()
        elif (self._buffer or self._outputs.topics) and len(self._buffer or ()) != self._sent:
            self._stop_buffering()
        with unwrap_fatal_errors():
            self._producer.commit_transaction(_REQUEST_TIMEOUT_S)
        if self._buffer is None:
            is_small = self._size < self._small_bytes and not self._refusals.needs_reports
            self._direct.count_indirect_commit(is_small=is_small)
        else:
            self._direct.count_direct_commit()
            self._buffer = []
        self._changelogs.clear()
        self._outputs.clear()
        self._writes = []
        self._size = 0
        self._sent = None
        self.in_transaction = False
        self._refusals.committed()
        self._report = self._refusals.delivered if self._refusals.needs_reports else None

    @property
    def can_repeat(self) -> bool:
        """Whether all records of the open transaction were kept for `repeat_transaction`."""
        return self._size < self._repeatable_bytes

    def repeat_transaction(self) -> None:
        """Abort the open transaction, and write its records again in a new one."""
        records = chain(self._buffer or (), self._outputs.take_records(), *self._writes)
        self._writes = []
        self._size = 0
        self._sent = None
        has_changelog_records = not self._buffers_changelogs
        self._producer.abort_transaction(_REQUEST_TIMEOUT_S)
        self._replace_producer()  # the abort may have left a gap in the old producer's sequence numbers
        self._producer.begin_transaction()
        if has_changelog_records:  # Both clients must not write to a changelog in the new epoch.
            self._stop_direct_writes()
        self._rewrite(records)

    def send_offsets(self, positions: list[TopicPartition], group: Any) -> None:
        """Add the offsets to the transaction, and write the buffered records."""
        send = partial(self._send_offsets, positions, group)
        while self._buffers_changelogs and self._sent is None and any(position.offset >= 0 for position in positions):
            records = self._buffer or []
            timeout_s = min(_REQUEST_TIMEOUT_S, self._producer_timeout_ms / 1000)
            if self._direct.write(records, self._outputs, self._changelogs.batches, send, timeout_s):
                self._sent = len(records)
                return
            if (
                records or self._outputs.topics
            ):  # An output topic may be missing, which does not concern the changelogs.
                self._stop_buffering()
            else:
                self._stop_direct_writes()
        send()

    def _send_offsets(self, positions: list[TopicPartition], group: Any) -> None:
        """Add the offsets to the transaction, and give up if that takes too long.

        librdkafka looks for the group coordinator without a time limit, and meanwhile the group waits for this process.
        """
        send = partial(self._producer.send_offsets_to_transaction, positions, group, _OFFSETS_S)
        self._offset_calls.run(_OFFSETS_S + _GRACE_S, send)

    def close(self, *, clean: bool) -> None:
        """Abort the open transaction."""
        self._offset_calls.close()
        try:
            if self.in_transaction and self._direct.allows_abort:
                self._producer.abort_transaction(_REQUEST_TIMEOUT_S if clean else 1.0)
        except KafkaException as error:
            logger.debug("the last transaction was not aborted: %s", error)
        self._direct.end_epoch()

    def collect_reports(self) -> None:
        """Process the remaining delivery reports after `close`, to learn which records were rejected."""
        with suppress(KafkaException), unwrap_fatal_errors():
            self._producer.poll(0)


def _offset_callback(written: OffsetCallback, refusals: RejectedRecords) -> Callable[[Any, Message], None]:
    """Return a delivery callback that records rejections, and passes a written record's offset to `written`."""

    def delivered(error: Any, message: Message) -> None:
        refusals.delivered(error, message)
        if error is None:
            written(message.offset() or 0)

    return delivered
