"""Queues the jobs of a share group's dead letters again.

The progress is the committed offset of a consumer group on the dead-letter topic. It never passes a job that is yet to
be written, so a crash can queue a job twice, but cannot lose one.
"""

from __future__ import annotations

import time
from collections.abc import Generator, Iterator, Mapping
from contextlib import ExitStack, closing
from functools import cached_property
from typing import NamedTuple

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.errors import NotFound, error_text
from moldau.client.model import PartitionKey
from moldau.core.base.errors import MoldauError

PROGRESS_SUFFIX = "-moldau-retry"

_HEADER_PREFIX = "__dlq.errors."
_COMMIT_EVERY = 100  # dead letters
_POLL_S = 0.2
_CLOCK_SKEW_MS = 1000
# The user must not override these. A share group also gets the records of open transactions by default.
_CONSUMER = {
    "enable.auto.commit": "false",
    "enable.partition.eof": "true",
    "auto.offset.reset": "earliest",
    "isolation.level": "read_uncommitted",
    "fetch.wait.max.ms": "10",
}
_PRODUCER = {"acks": "all", "linger.ms": "0"}
_RECORD_BYTES_MAX = 1_000_000_000  # the topic's limit decides


class RetryResult(NamedTuple):
    """`letter` and `source` are TOPIC-PARTITION@OFFSET. `problem` says why the job cannot be recovered, or is empty."""

    letter: str
    source: str
    problem: str = ""


class _Unrecoverable(Exception):
    """Another run would not find the job either."""


class DeadLetterRetry(ExitStack):
    """One run. `prefix` is that of the group's tenant, if an operator runs it: headers have the tenant's own names."""

    def __init__(self, connection: Connection, group: str, prefix: str, *, dry_run: bool) -> None:
        super().__init__()
        self.skipped = 0  # records that are not dead letters of this group
        self._connection = connection
        self._cluster = Admin(connection)
        self._group = group.removeprefix(prefix).encode()
        self._progress_group = group + PROGRESS_SUFFIX
        self._prefix = prefix
        self._dry_run = dry_run
        self._partitions: dict[str, int] = {}  # the number that each source topic has

    def run(self, topic: str) -> Generator[RetryResult, None, None]:
        """Retry the dead letters that the topic has now. Close the result. Stops at a job that cannot be written."""
        (description,) = self._cluster.topics([topic])
        starts = self._cluster.required_offsets(description.keys, latest=False)
        ends = self._cluster.required_offsets(description.keys, latest=True)
        committed = self._cluster.committed(self._progress_group)
        letters = self._consumer()
        for key, end in sorted(ends.items()):
            start = committed.get(key, 0)
            if start > end:
                start = 0  # the log was truncated
            start = max(start, starts[key])
            self._commit(key, start)  # fails before any job is written if the user may not store the progress
            done = start
            try:
                for count, letter in enumerate(self._read(letters, key, start, end), 1):
                    result = self._retry(letter)
                    done = (letter.offset() or 0) + 1
                    if result is not None:
                        yield result
                    if count % _COMMIT_EVERY == 0:
                        self._commit(key, done)
            finally:
                if done != start:
                    self._commit(key, done)

    def _commit(self, key: PartitionKey, offset: int) -> None:
        if not self._dry_run:
            self._cluster.commit(self._progress_group, {key: offset})

    def _retry(self, letter: Message) -> RetryResult | None:
        """Returns None for a record that is not a dead letter of this group."""
        headers = dict(letter.headers() or ())
        if headers.get(f"{_HEADER_PREFIX}group") != self._group:
            self.skipped += 1
            return None
        place, source = f"{letter.topic()}-{letter.partition()}@{letter.offset()}", ""
        try:
            key, offset = self._source(headers)
            source = f"{key[0]}-{key[1]}@{offset}"
            self._check_exists(key)
            job = self._original(key, offset, letter) if _is_empty(letter) else letter
        except _Unrecoverable as error:
            return RetryResult(place, source, str(error))
        if not self._dry_run and (failure := self._write(key, job)):
            raise MoldauError(
                f"the job of {place} cannot be written to {key[0]}-{key[1]}: {failure}. The next run continues with "
                f"it; to skip it, run `moldau group reset {self._progress_group} "
                f"-t {letter.topic()}:{letter.partition()} --to {(letter.offset() or 0) + 1}`"
            )
        return RetryResult(place, source)

    def _source(self, headers: Mapping[str, str | bytes | None]) -> tuple[PartitionKey, int]:
        values = (headers.get(_HEADER_PREFIX + name) for name in ("topic", "partition", "offset"))
        topic, partition, offset = (
            value.decode("ascii", "replace") if isinstance(value, bytes) else "" for value in values
        )
        if not (topic and partition.isdecimal() and offset.isdecimal()):
            raise _Unrecoverable("its headers do not name a record")
        return (self._prefix + topic, int(partition)), int(offset)

    def _check_exists(self, key: PartitionKey) -> None:
        topic, partition = key
        if topic not in self._partitions:
            try:
                self._partitions[topic] = len(self._cluster.topics([topic])[0].partitions)
            except NotFound:
                self._partitions[topic] = 0
        if partition >= self._partitions[topic]:
            raise _Unrecoverable("its topic or partition does not exist")

    def _original(self, key: PartitionKey, offset: int, letter: Message) -> Message:
        start, end = self._originals.get_watermark_offsets(TopicPartition(*key), timeout=self._connection.timeout_s)
        record = next(self._read(self._originals, key, offset, offset + 1), None) if start <= offset < end else None
        if record is None:
            raise _Unrecoverable("it has no copy, and the original was deleted")
        if record.timestamp()[1] > letter.timestamp()[1] + _CLOCK_SKEW_MS:
            raise _Unrecoverable("it has no copy, and the record at its offset is newer: the topic may be a new one")
        if _is_empty(record):
            raise _Unrecoverable("the original is empty")
        return record

    def _read(self, consumer: Consumer, key: PartitionKey, start: int, end: int) -> Iterator[Message]:
        if start >= end:
            return
        consumer.assign([TopicPartition(*key, start)])
        while start < end:
            record = self._poll(consumer)
            if (error := record.error()) is not None:
                if error.code() == KafkaError._PARTITION_EOF:
                    return
                raise KafkaException(error)
            offset = record.offset() or 0
            if start <= offset < end:
                yield record
            start = max(start, offset + 1)

    def _poll(self, consumer: Consumer) -> Message:
        deadline_s = time.monotonic() + self._connection.timeout_s
        while (record := consumer.poll(_POLL_S)) is None:
            if time.monotonic() > deadline_s:
                raise KafkaException(KafkaError(KafkaError._TIMED_OUT))
        return record

    def _write(self, key: PartitionKey, job: Message) -> str:
        """Return why the write failed, if it did.

        Each job is written alone, so that none after a failed one is written now and again by the next run.
        """
        errors: list[KafkaError | None] = []
        self._producer.produce(
            key[0],
            job.value(),
            job.key(),
            partition=key[1],
            headers=_own_headers(job),
            on_delivery=lambda error, _: errors.append(error),
        )
        while not errors:
            self._producer.poll(_POLL_S)
        return "" if errors[0] is None else error_text(KafkaException(errors[0]))

    def _consumer(self) -> Consumer:
        connection = self._connection.with_settings({**_CONSUMER, "group.id": self._progress_group})
        return self.enter_context(closing(connection.consumer({})))

    @cached_property
    def _originals(self) -> Consumer:
        return self._consumer()

    @cached_property
    def _producer(self) -> Producer:
        timeout_ms = max(1, int(self._connection.timeout_s * 1000))
        defaults = {
            "enable.idempotence": True,
            "message.timeout.ms": timeout_ms,
            "message.max.bytes": _RECORD_BYTES_MAX,
        }
        return self._connection.with_settings(_PRODUCER).producer(defaults)


def _own_headers(record: Message) -> list[tuple[str, str | bytes | None]]:
    headers = record.headers() or []
    pairs = headers.items() if isinstance(headers, dict) else headers
    return [(name, value) for name, value in pairs if not name.startswith(_HEADER_PREFIX)]


def _is_empty(record: Message) -> bool:
    return record.key() is None and record.value() is None and not _own_headers(record)
