"""Passes a task's batches to its sink in order, retrying during outages and leaving out rejected records."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from confluent_kafka import Message

from moldau.client.consumer.headers import all_headers, headers_of
from moldau.client.trace_headers import trace_of
from moldau.connect.batching import BatchingSink, Reject, TargetUnavailable
from moldau.connect.connector import BadRecords, SinkConnector
from moldau.connect.fingerprinting import FingerprintingSink
from moldau.connect.records import Offsets, SinkRecord, TopicPartition
from moldau.connect.runtime.outage import Outage
from moldau.connect.runtime.sink.call_watch import CallWatch
from moldau.connect.runtime.sink.dead_letter_queue import DeadLetterQueue, Failure, FailureStage
from moldau.connect.runtime.sink.offset_check import history_epochs, last_records
from moldau.connect.runtime.sink.partition_messages import PartitionMessages, by_partition, last_messages
from moldau.connect.runtime.sink.sink_conversion import SinkBatch
from moldau.connect.runtime.tasks import ConnectorTaskFailed, WorkerTask
from moldau.connect.traced_sink import TracedSink
from moldau.serialization.changes.snapshot_marks import find_mark
from moldau.worker.tracing import Tracer
from moldau.worker.user_code import require_sync


class _Batch(NamedTuple):
    """Converted records for the sink, the Kafka messages that they came from, and the offsets after them."""

    records: Sequence[SinkRecord]
    sources: Sequence[Message]
    after: Offsets
    groups: PartitionMessages | None = None  # the sources by partition, if they are already grouped


@dataclass
class _Count:
    """The number of records in a batch that the sink has not rejected."""

    records: int = 0


class SinkDelivery:
    """Delivers batches to a sink and tracks which batches the sink has accepted, during one run of a task."""

    def __init__(
        self, sink: SinkConnector, task: WorkerTask, dead: DeadLetterQueue, target: Outage, tracer: Tracer | None
    ) -> None:
        self.calls = CallWatch(task)
        self.written: dict[TopicPartition, int] = {}  # offsets after the records that the sink has accepted
        self.unsent: deque[_Batch] = deque()  # batches that wait while the target is unavailable
        # The offsets and record count of each accepted batch. Its records are counted only once they are committed.
        self._uncounted: list[tuple[Offsets, _Count]] = []
        self._count = _Count()  # the record count of the batch in flight
        self._sink = sink
        self._task = task
        self._dead = dead
        self._target = target
        self._tracer = tracer
        if isinstance(sink, TracedSink):
            sink.tracer = tracer
        # The batch that is being written, and the function that waits for its result.
        self._in_flight: tuple[_Batch, Callable[[], None]] | None = None

    @property
    def is_in_flight(self) -> bool:
        return self._in_flight is not None

    def put(self, converted: SinkBatch, after: Offsets, groups: PartitionMessages | None = None) -> None:
        """Handle a batch's failed messages, then send its records, or queue them while the target is unavailable.

        `groups` has the batch's sources by partition, if the caller already has them.
        """
        records, sources, failures = converted
        previous = self._in_flight
        self.await_in_flight()
        try:
            for message, failure in failures:
                self._skip(message, failure)
        except ConnectorTaskFailed:
            self._write_before_failure(records, sources)
            raise
        self._note_skipped(message for message, _ in failures)
        batch = _Batch(records, sources, after, groups)
        if self._target.is_on:
            self.unsent.append(batch)
        else:
            self._send(batch)
        # Freeing a batch is slow, so free the previous batch only now, while the target works on the new batch.
        del previous

    def retry(self) -> None:
        """Send the batches that are waiting, until one fails again."""
        failures = self._target.failures
        while self.unsent and self._target.failures == failures:
            self._send(self.unsent.popleft())
            self.await_in_flight()

    def count_committed(self, committed: Offsets) -> int:
        """Return the number of records in the batches that have become fully committed since the last call."""
        records = 0
        batches = self._uncounted
        self._uncounted = []
        for after, count in batches:
            if all(committed.get(place, 0) >= offset for place, offset in after.items()):
                records += count.records
            else:
                self._uncounted.append((after, count))
        return records

    def forget(self) -> None:
        """Drop all uncommitted batches at a rebalance. The next owner of each partition reads them again."""
        self.unsent.clear()
        self._uncounted.clear()

    def _write_before_failure(self, records: Sequence[SinkRecord], sources: Sequence[Message]) -> None:
        """Write the records that precede a bad record, which is about to fail the task.

        The target's contents then do not depend on how the records were batched. This is done only for a sink that
        stores its own offsets, because other sinks would write the records again at each restart.
        """
        if records and self._sink.stores_offsets and not self.unsent:
            self._send(_Batch(records, sources, {}))
            self.await_in_flight()

    def _send(self, batch: _Batch) -> None:
        """Start writing a batch to the sink.

        The result is collected later by `await_in_flight`, so that the next batch can be fetched meanwhile.
        """
        # Store the dead letters first, because the sink's `put` or `flush` may store offsets beyond the skipped
        # records.
        self._dead.flush()
        if not batch.records:
            self.written |= batch.after
            return
        self._count = _Count(len(batch.records))
        if isinstance(self._sink, BatchingSink):
            self._sink.reject = self._rejecter(batch.sources, self._count)
        if self._sink.reads_history_epochs:
            self._sink.history_epochs = history_epochs(batch.sources)
        if isinstance(self._sink, FingerprintingSink):
            groups = batch.groups or by_partition(batch.sources, batch.after)
            self._sink.last_records = last_records(last_messages(groups))
        try:
            with self.calls:
                if self._tracer is None:
                    finish = self._sink.begin_put(batch.records)
                    require_sync(finish, "the function that begin_put returns")
                    self._in_flight = batch, finish
                else:
                    self._trace(self._tracer, batch)
                    self._in_flight = batch, lambda: None
        except BadRecords as bad:
            self._send_without(bad, batch)
        except TargetUnavailable as error:
            self._send_later(error, batch)

    def await_in_flight(self) -> None:
        """Wait for the batch that is being written. Resend it without bad records, or queue it during an outage."""
        while self._in_flight is not None:
            batch, finish = self._in_flight
            self._in_flight = None
            try:
                with self.calls:
                    finish()
            except BadRecords as bad:
                self._send_without(bad, batch)
            except TargetUnavailable as error:
                self._send_later(error, batch)
            else:
                self._uncounted.append((batch.after, self._count))
                self.written |= batch.after

    def _send_later(self, error: TargetUnavailable, batch: _Batch) -> None:
        self.unsent.appendleft(batch)
        self._target.failed(error)

    def _rejecter(self, sources: Sequence[Message], count: _Count) -> Reject:
        """Return the callback with which the sink rejects a record of this batch by its index.

        The batch's messages stay in memory for as long as the sink keeps the callback.
        """
        # Track rejected messages, so that a message that became several records gets only one dead letter.
        taken: set[int] = set()

        def reject(index: int, why: str) -> None:
            message = sources[index]
            why = self._task.redactor.without_known(why)
            count.records -= 1
            if id(message) not in taken:
                taken.add(id(message))
                failure = Failure(FailureStage.TASK_PUT, BadRecords({index: why}), f"the target rejects it: {why}")
                self._skip(message, failure)
                if self._sink.stores_offsets:
                    self._dead.flush()

        return reject

    def _send_without(self, bad: BadRecords, batch: _Batch) -> None:
        """Send a batch again without its bad records, and without other records from the same messages."""
        records, sources, after, _ = batch
        if not bad.reasons:
            raise ConnectorTaskFailed(f"{self._sink.name} rejects records without saying which") from bad
        reasons: dict[int, tuple[Message, str]] = {}  # by the message's identity
        for index, why in sorted(bad.reasons.items()):
            reasons.setdefault(id(sources[index]), (sources[index], why))
        if not self._sink.skips_bad_records:
            first = next(index for index, message in enumerate(sources) if id(message) in reasons)
            self._write_before_failure(records[:first], sources[:first])
        for message, why in reasons.values():
            self._skip(message, Failure(FailureStage.TASK_PUT, bad, f"the target rejects it: {why}"))
        self._note_skipped(message for message, _ in reasons.values())
        rest = [index for index, message in enumerate(sources) if id(message) not in reasons]
        self._send(_Batch([records[index] for index in rest], [sources[index] for index in rest], after))

    def _trace(self, tracer: Tracer, batch: _Batch) -> None:
        """Write a batch to the sink in its spans. The messages have the traces even if a transform drops headers."""
        traces = list(map(trace_of, all_headers(batch.sources)))
        with tracer.batch(f"process {self._sink.name}", traces, messaging__operation__type="process"):
            self._sink.put(batch.records)

    def _skip(self, message: Message, failure: Failure) -> None:
        """Pass a failed message to the dead letter queue, and show the failure in the message's trace."""
        if self._tracer is not None and (trace := trace_of(headers_of(message))):
            span = self._tracer.child(f"reject {self._sink.name}", trace)
            span.is_private = True  # The error may quote other records of the batch.
            span.end(failure.error)
        self._dead.take(message, failure)

    def _note_skipped(self, messages: Iterable[Message]) -> None:
        """Tell the sink about the last skipped message of each partition, before it stores an offset beyond it."""
        if isinstance(self._sink, FingerprintingSink):
            last = {TopicPartition(message.topic() or "", message.partition() or 0): message for message in messages}
            for place, message in last.items():
                with self.calls:
                    self._sink.note_skipped(place, find_mark(headers_of(message)), message.timestamp()[1])
