"""Reads a tenant's topics at the source, to find the schemas that their records use."""

from __future__ import annotations

import uuid
from collections.abc import Container, Iterable, Iterator

from moldau.core.base.clock import Clock
from moldau.core.protocol.batch import Record, RecordBatch
from moldau.core.replication.fetcher.replica_fetcher import EARLIEST, LATEST
from moldau.core.replication.throttle import ReplicationThrottle
from moldau.core.services.mirror.schemas.checkpoint import SelectionCheckpoint
from moldau.core.services.mirror.schemas.source_reader import SourcePartition, SourceReader
from moldau.core.services.mirror.sync_job import Steps

STEP_MS = 400  # a scan pauses after this time, so that long topics do not delay new schemas
_HEADERS = ("__key_schema_id", "__value_schema_id")
_LONG_BYTES = 8


def schema_ids(record: Record) -> Iterator[int | str]:
    """Yield the ids and GUIDs that a record has in Confluent's wire format, in its value and its headers."""
    yield from _id_of_payload(record.value)
    for name, data in record.headers:
        if data and name in _HEADERS:
            yield from _id_in_prefix(data)


def _id_of_payload(data: bytes | None) -> Iterator[int | str]:
    """Yield the id of a key or a value. Eight bytes are skipped, because a long looks like somebody's schema id."""
    if data and len(data) != _LONG_BYTES:
        yield from _id_in_prefix(data)


def _id_in_prefix(data: bytes) -> Iterator[int | str]:
    if data[0] == 0 and len(data) >= 5:
        yield int.from_bytes(data[1:5], "big")
    elif data[0] == 1 and len(data) >= 17:
        yield str(uuid.UUID(bytes=data[1:17]))


class UsageScan:
    """Collects schema ids in rounds. A round ends at the offsets that the topics had when it began.

    The ids of keys are kept apart, because they prove nothing. Any key that begins with a big-endian number, such as a
    windowed key of Kafka Streams, looks like the wire format.
    """

    def __init__(self, checkpoint: SelectionCheckpoint, clock: Clock, throttle: ReplicationThrottle) -> None:
        self.used_ids = set(checkpoint.used_ids)
        self.key_ids = set(checkpoint.key_ids)
        self.positions = {SourcePartition(topic, index): offset for topic, index, offset in checkpoint.positions}
        self._clock = clock
        self._throttle = throttle
        self._ends: dict[SourcePartition, int] = {}
        self._check: str | None = None  # the mirror's `check` setting when the current round began

    def prepare(self, reader: SourceReader, check: str) -> Steps[None]:
        """Begin a round, unless one is under way for these partitions and this value of the `check` setting."""
        if check != self._check or self._ends.keys() != reader.leaders.keys():
            self._ends = yield from reader.offsets(LATEST)
            self._check = check
            # A position after the end belongs to a topic that has been recreated.
            self.positions = {key: at for key, at in self.positions.items() if at <= self._ends.get(key, 0)}
        starts = yield from reader.offsets(EARLIEST)
        self.positions = {key: max(start, self.positions.get(key, 0)) for key, start in starts.items()}

    def collect(self, records: Iterable[Record], known: Container[int | str]) -> None:
        """Remember which of the known ids occur in these records."""
        for record in records:
            self.used_ids.update(id for id in schema_ids(record) if id in known)
            self.key_ids.update(id for id in _id_of_payload(record.key) if id in known)

    def advance(self, reader: SourceReader, known: Container[int | str]) -> Steps[bool]:
        """Look for the known ids for a short time, and return whether the round has ended."""
        now_ms = self._clock.monotonic_ms

        def take(batch: RecordBatch) -> None:
            self._throttle.record(batch.size, now_ms())
            if not batch.is_control:
                self.collect(batch.records(), known)

        deadline_ms = now_ms() + STEP_MS
        while now_ms() < deadline_ms and not self._throttle.exceeded(now_ms()):
            if (yield from reader.read(self.positions, self._ends, take)):
                self._check = None
                return True
        return False
