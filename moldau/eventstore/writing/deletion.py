"""Deletes an event stream by appending two records: a marker and an entry in a list of deleted streams.

The marker stays in the stream forever. It names the stream's event types, so that a projection can tell whether the
deletion affects its tables.

Each partition has one list of deleted streams. An entry holds up to 54 kB of checksums of the stream's events. Readers
need these checksums to detect data loss. A reader checks that its most recently read event still exists. If that event
is gone, the reader looks for its checksum in the list. A match shows that the event was deleted on purpose, and was not
lost.
"""

from __future__ import annotations

from collections import deque

import msgspec

from moldau.core.protocol.event_records import DELETED_TYPE, DELETED_VERSION
from moldau.eventstore.errors import Conflict
from moldau.eventstore.events.deleted import Deleted
from moldau.eventstore.logs.deletions import DIGESTS_MAX, list_entry, list_name
from moldau.eventstore.logs.log import EncodedEvent, EventLog, StreamPage, StreamQuery, StreamWrite
from moldau.eventstore.positions import Anchor
from moldau.eventstore.writing.arguments import new_id, require_version
from moldau.eventstore.writing.retries import ConflictRetries


class _Summary:
    """Collects the types, first offset and checksums of a stream's events, which readers need after its deletion."""

    def __init__(self, history: int) -> None:
        self.history = history
        self.version = 0
        self.types: set[str] = set()
        self.first_offset: int | None = None
        self.anchors: deque[Anchor] = deque(maxlen=DIGESTS_MAX)

    def add(self, page: StreamPage) -> None:
        """Collect the event types, first offset and checksums from one page of a stream that is being deleted."""
        # If retention has deleted earlier events, record their type as unknown.
        if self.version < (page.events[0].version - 1 if page.events else page.version):
            self.types.add("")
            self.first_offset = 0
        self.version = page.events[-1].version if page.events else page.version
        self.types.update(event.type for event in page.events)
        self.anchors += map(Anchor.of, page.events)
        if self.first_offset is None and page.events:
            self.first_offset = page.events[0].offset


async def delete_stream(
    log: EventLog, stream: str, expected: int | None, *, metadata: bytes = b"", conflict_timeout_s: float = 30.0
) -> int:
    """Delete a stream, and return an offset after its deletion marker. Repeating the call changes nothing.

    Raise Conflict if the stream is not at the `expected` version.
    """
    partition = log.partition_of(stream)
    retries = ConflictRetries(conflict_timeout_s)
    summary = _Summary(log.history)
    listed = StreamQuery(list_name(partition), limit=0)
    while True:
        page, head = await log.read_streams([StreamQuery(stream, summary.version), listed])
        if page.version == DELETED_VERSION:
            return page.end_offset
        require_version(stream, expected, page.version)
        if page.history != summary.history:
            summary = _Summary(page.history)
            continue
        summary.add(page)
        if summary.version < page.version:
            continue
        marker = Deleted(tuple(sorted(summary.types)), summary.first_offset or 0)
        since = summary.anchors[0].offset if len(summary.anchors) == DIGESTS_MAX else 0
        entry = list_entry(stream, summary.anchors, since)
        writes = [
            StreamWrite(stream, page.version, [EncodedEvent(DELETED_TYPE, msgspec.json.encode(marker), metadata)]),
            StreamWrite(listed.stream, head.version, [entry]),
        ]
        try:
            return (await log.commit(writes, {stream: page.version}, new_id()))[partition]
        except Conflict as conflict:
            await retries.pause(conflict)
