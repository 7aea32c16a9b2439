"""Maintains each partition's list of deleted streams.

The list lets a reader hide a stream's events before the reader has reached the stream's deletion marker.

The list is stored as the stream `moldau.receipt.PARTITION:deleted`. Earlier releases skip all streams whose names start
with `moldau.receipt.`. A list entry and the stream's deletion marker are written in the same batch.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence

import msgspec

from moldau.client.events.async_topic import AsyncTopic
from moldau.client.events.event_batches import read_events
from moldau.core.protocol.event_records import RECEIPT_PREFIX
from moldau.eventstore.logs.log import PAGE, Deletions, EncodedEvent, EventLog, StoredEvent, StreamQuery
from moldau.eventstore.positions import Anchor, stream_hash

DELETION_TYPE = "moldau.deletion"
DIGESTS_MAX = 10_000

_DIGEST = struct.Struct(">I")


class _Entry(msgspec.Struct, tag=DELETION_TYPE, omit_defaults=True):
    """An entry in the list of deleted streams.

    `digests` holds a hash of each record that the stream had at or after the offset `since`. The hashes identify the
    records even after the log cleaner has removed them.
    """

    stream: str
    digests: bytes = b""
    since: int = 0


_decode = msgspec.json.Decoder(_Entry).decode


def had_record(listed: StoredEvent, anchor: Anchor) -> bool:
    """Return whether a record belonged to a deleted stream.

    `anchor` identifies the record. `listed` is the stream's entry in the list of deleted streams.
    """
    entry = _decode(listed.data)
    if anchor.stream_hash != stream_hash(entry.stream):
        return False
    return anchor.offset < entry.since or (anchor.digest,) in _DIGEST.iter_unpack(entry.digests)


def list_name(partition: int) -> str:
    return f"{RECEIPT_PREFIX}{partition}:deleted"


def list_entry(stream: str, anchors: Iterable[Anchor], since: int) -> EncodedEvent:
    """Return the list entry for a deleted stream. `anchors` identify its events from the offset `since`."""
    digests = b"".join(_DIGEST.pack(anchor.digest) for anchor in anchors)
    return EncodedEvent(DELETION_TYPE, msgspec.json.encode(_Entry(stream, digests, since)))


def _by_stream(records: Sequence[StoredEvent]) -> dict[str, StoredEvent]:
    """Map the name of each deleted stream to its entry in the deletion list."""
    return {_decode(record.data).stream: record for record in records}


async def read_list(log: EventLog, partition: int, offset: int) -> Deletions:
    """Return the streams that were deleted at `offset` or later, by reading the partition's list backwards."""
    query = StreamQuery(list_name(partition), limit=1, backwards=True)
    streams = dict[str, StoredEvent]()
    (page,) = await log.read_streams([query])
    end_offset = page.end_offset
    while later := [record for record in page.events if record.offset >= offset]:
        streams |= _by_stream(later)
        if len(later) < len(page.events) or later[-1].version == 1:
            break
        query = query._replace(upto=later[-1].version - 1, limit=min(8 * query.limit, PAGE))
        (page,) = await log.read_streams([query])
    return Deletions(streams, end_offset)


class ListScanner:
    """Scans a partition for its deleted streams, on brokers that do not support stream queries.

    An uncompressed batch is parsed only if it contains the name of the list of deleted streams.
    """

    def __init__(self, topic: AsyncTopic, partition: int) -> None:
        self._topic = topic
        self._partition = partition
        # Caches the last scan, as (interruptions, first scanned offset, deleted streams). `interruptions` counts closed
        # connections and leader changes. If that count changes, the log may have lost records, and is scanned again.
        self._known = -1, 0, Deletions({}, 0)

    async def read(self, offset: int) -> Deletions:
        """Return the streams that were deleted at `offset` or later.

        The result is cached, so a reader that calls this for every page scans the log only once. Errors of
        `AsyncTopic.fetch` are passed on.
        """
        topic = self._topic
        partition = self._partition
        key = list_name(self._partition).encode()
        end = await topic.end(partition)
        start = await topic.start(partition)
        interruptions, first, (streams, scanned) = self._known
        if interruptions != topic.interruptions or not first <= offset <= scanned:
            interruptions = topic.interruptions
            first = offset
            streams = {}
            scanned = offset
        streams = dict(streams)
        scanned = max(scanned, start)
        while scanned < end and (fetched := await topic.fetch(partition, scanned)).next_offset > scanned:
            for batch in fetched.batches:
                if batch.codec or key in bytes(batch.data()):
                    streams |= _by_stream(
                        [
                            StoredEvent(stream, version, partition, at, time_ms, type, id, data)
                            for at, time_ms, stream, version, type, id, data, _, _ in read_events(batch, {key})
                        ]
                    )
            scanned = fetched.next_offset
        self._known = interruptions, first, Deletions(streams, scanned)
        return Deletions({name: entry for name, entry in streams.items() if entry.offset >= offset}, scanned)
