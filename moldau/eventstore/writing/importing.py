"""Imports events from another store, keeping their ids, metadata, times, and order within a partition.

An import can be repeated or continued: events that are already stored are compared and skipped. Each event gets a
random `moldau.import` value in its metadata, which differs on each import. If an event is lost and imported again, its
checksum therefore changes, and readers detect the loss.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple
from uuid import UUID

import msgspec

from moldau.client.events.event_batches import DatedEvent
from moldau.core.protocol.event_records import DELETED_VERSION, ID_BYTES_MAX, receipt_name
from moldau.eventstore.errors import Conflict, EventsLost, StoreError, SubjectForgotten
from moldau.eventstore.events.metadata import encode_metadata
from moldau.eventstore.logs.log import IMPORT_KEY, EncodedEvent, StoredEvent, StreamQuery, StreamWrite
from moldau.eventstore.logs.topic_log import TopicLog
from moldau.eventstore.parts import StoreParts
from moldau.eventstore.writing.arguments import new_id, text_of, writable_stream
from moldau.eventstore.writing.receipts import receipt_write
from moldau.eventstore.writing.retries import ConflictRetries

IMPORT_CHUNK = 200
_BATCH_BYTES = 256 << 10
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass(frozen=True, slots=True)
class PastEvent:
    """An event from another store, for `Store.import_history`.

    Attributes:
        stream: The name of its stream.
        version: Its version in that stream, starting at 1.
        event: The event, of one of the store's types.
        time: When it was first stored, with a time zone. It is kept to the millisecond.
        id: Its id there, of up to 36 bytes, which becomes `Recorded.id`.
        metadata: Values that are stored as JSON with it, such as `correlation_id`.
    """

    stream: str | UUID
    version: int
    event: Any
    time: datetime
    id: str | UUID
    metadata: Mapping[str, Any] | None = None


class Imported(NamedTuple):
    """The result of `Store.import_history`, as numbers of events.

    Attributes:
        written: The events that this call has stored.
        existing: The events that were stored before.
        deleted: The events that were left out, because their stream was deleted here.
    """

    written: int = 0
    existing: int = 0
    deleted: int = 0


class _Encoded(EncodedEvent, DatedEvent):
    stream: str
    version: int
    # The decoded event, or a SubjectForgotten error. The error is raised only if the event still has to be stored.
    decoded: Any


class ImportRun:
    """Imports the events of one `import_history` call chunk by chunk, and counts them."""

    def __init__(self) -> None:
        self.counts = Imported()
        self._history: int | None = None

    async def add(self, parts: StoreParts, chunk: Sequence[PastEvent], conflict_timeout_s: float) -> None:
        """Import a chunk of historical events into the event store, and update the counts."""
        if self._history is None:
            self._history = parts.log.history
            if isinstance(parts.log, TopicLog):
                await parts.log.require_own_times()
        for partition, events in (await _encode_by_partition(parts, chunk)).items():
            for batch in _batches(events):
                counts = await _write(parts, partition, batch, ConflictRetries(conflict_timeout_s))
                self.counts = Imported(*map(sum, zip(self.counts, counts, strict=True)))
        if self._history != parts.log.history:
            raise EventsLost(f"{parts.topic} has lost records, which may include imported ones: repeat the import")


async def _encode_by_partition(parts: StoreParts, chunk: Sequence[PastEvent]) -> dict[int, list[_Encoded]]:
    """Check and encode all events of a chunk, and group them by partition."""
    by_partition: dict[int, list[_Encoded]] = {}
    for past in chunk:
        try:
            event = await _encode(parts, past)
        except Exception as error:
            if isinstance(past, PastEvent):
                error.add_note(f"while importing version {past.version} of stream {past.stream!r}")
            raise
        by_partition.setdefault(parts.log.partition_of(event.stream), []).append(event)
    return by_partition


async def _encode(parts: StoreParts, past: PastEvent) -> _Encoded:
    """Validate an event for import, and encode it with its original version, time and id."""
    if not isinstance(past, PastEvent):
        raise TypeError(f"import_history takes PastEvent objects, not {type(past).__name__}")
    stream = writable_stream(past.stream)
    id = text_of(past.id, "id")
    if not 0 < len(id.encode()) <= ID_BYTES_MAX:
        raise ValueError(f"an imported id must have 1 to {ID_BYTES_MAX} bytes; keep a longer one in `metadata`")
    if type(past.version) is not int or past.version < 1:
        raise ValueError("versions start at 1: if the source store counts from 0, add 1 to each version")
    if not isinstance(past.time, datetime) or past.time.utcoffset() is None:
        raise ValueError("time must be a datetime with a time zone, such as datetime.UTC")
    time_ms = (past.time - _EPOCH) // timedelta(milliseconds=1)
    if not 0 <= time_ms <= time.time_ns() // 1_000_000:
        raise ValueError(f"the time {past.time} is not between 1970 and now: check its unit and time zone")
    metadata = msgspec.json.encode({IMPORT_KEY: new_id()[:8], **_members(encode_metadata(past.metadata))})
    try:
        (encoded,), (decoded,) = await parts.encode(stream, [past.event], metadata)
    except SubjectForgotten as error:
        error.add_note(f"to import version {past.version} of stream {stream!r}, set its personal fields to their masks")
        encoded = EncodedEvent("", b"", metadata)
        decoded = error
    event = _Encoded(*encoded)
    event.stream = stream
    event.version = past.version
    event.time_ms = time_ms
    event.id = id
    event.decoded = decoded
    return event


def _members(metadata: bytes) -> dict[str, msgspec.Raw]:
    """Parse an event's metadata, leaving out the random `moldau.import` value."""
    members = msgspec.json.decode(metadata or b"{}", type=dict[str, msgspec.Raw])
    members.pop(IMPORT_KEY, None)
    return members


def _batches(events: Sequence[_Encoded]) -> Iterator[Sequence[_Encoded]]:
    start = size = 0
    for index, event in enumerate(events):
        length = len(event.stream) + len(event.data) + len(event.metadata)
        if size and size + length > _BATCH_BYTES:
            yield events[start:index]
            start = index
            size = 0
        size += length
    yield events[start:]


async def _write(parts: StoreParts, partition: int, events: Sequence[_Encoded], retries: ConflictRetries) -> Imported:
    """Commit the new events of an import, and return the counts. Events that already exist are only verified."""
    log = parts.log
    streams = list({event.stream for event in events})
    while True:
        heads = await log.read_streams([StreamQuery(stream, limit=0) for stream in streams])
        stored = {stream: head.version for stream, head in zip(streams, heads, strict=True)}
        live = [event for event in events if stored[event.stream] != DELETED_VERSION]
        await _require_stored(parts, [event for event in live if event.version <= stored[event.stream]])
        new = [event for event in live if event.version > stored[event.stream]]
        _require_consecutive(new, stored)
        for event in new:
            if isinstance(event.decoded, SubjectForgotten):
                raise event.decoded
        if new:
            id = new_id()
            writes = [StreamWrite(event.stream, event.version - 1, [event]) for event in new]
            try:
                await log.commit([*writes, receipt_write(receipt_name(partition, id), {})], {}, id)
            except Conflict as conflict:
                await retries.pause(conflict)
                continue
        return Imported(len(new), len(live) - len(new), len(events) - len(live))


def _require_consecutive(events: Sequence[_Encoded], stored: Mapping[str, int]) -> None:
    versions = dict(stored)
    for event in events:
        versions[event.stream] += 1
        if event.version != versions[event.stream]:
            raise StoreError(
                f"the import has version {event.version} of stream {event.stream!r} where {versions[event.stream]} is "
                "expected: number each stream's events from 1, in order and without gaps"
            )


async def _require_stored(parts: StoreParts, events: Sequence[_Encoded]) -> None:
    """Raise StoreError if the stored events at these versions differ from the imported events."""
    queries = [StreamQuery(event.stream, event.version - 1, event.version) for event in events]
    for event, page in zip(events, await parts.log.read_streams(queries) if queries else (), strict=True):
        if not page.events or not await _is_same(parts, event, page.events[0]):
            raise StoreError(
                f"stream {event.stream!r} already has a version {event.version} that differs from the imported event. "
                "Import a stream before anything else writes to it. Use the same values, times and ids in each run"
            )


async def _is_same(parts: StoreParts, event: _Encoded, stored: StoredEvent) -> bool:
    """Return whether a stored event equals an imported one.

    If the bytes differ, the decoded events are compared, because encrypted values and sets vary in their encoding.
    """
    if (stored.id, stored.time_ms, _members(stored.metadata)) != (event.id, event.time_ms, _members(event.metadata)):
        return False
    if stored.data == event.data or isinstance(event.decoded, SubjectForgotten):
        return True
    return bool(parts.codec.decode((await parts.reveal([stored]))[0]) == event.decoded)
