"""A deletion appends a permanent marker, and up to 54 kB of checksums of the stream's events.

- Writes to the stream raise `StreamDeleted`, even with a repeated id.
- Readers of all events skip the stream's events that they have not fetched yet. They get one `Deleted` event, whose
  version is 999999999999999999. `Projection.wait_for` accepts the result of `delete`.
- A lagging reader holds the names of the deletions ahead of it in memory. On Apache Kafka, it finds them by fetching
  the rest of the partition once more.
- The stream's name and the names of its event types stay in the topic. Its snapshots expire after 14 days.
- On a tiered topic, the cleaner removes only local copies. Uploaded events are hidden from event stores, but stay in
  the bucket, and plain Kafka consumers get them. Uploads wait only for deletions from before the topic was tiered.
  `delete` logs a warning, and its result has `removes_events=False`. To erase personal data there, mark it as
  `Personal` and use `forget`.
- Upgrade all brokers and programs to 0.4 first. Older replicas keep the events, and older programs still see them.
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
from moldau.eventstore.writing.arguments import new_id
from moldau.eventstore.writing.retries import ConflictRetries


class _Summary:
    """What readers must know of a stream's events once these are gone."""

    def __init__(self, history: int) -> None:
        self.history = history
        self.version = 0
        self.types: set[str] = set()
        self.first_offset: int | None = None
        self.anchors: deque[Anchor] = deque(maxlen=DIGESTS_MAX)

    def add(self, page: StreamPage) -> None:
        if self.version < (page.events[0].version - 1 if page.events else page.version):  # the others are trimmed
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
    """Return an offset after the marker, also if the stream was deleted before. Raises Conflict."""
    partition, retries, summary = log.partition_of(stream), ConflictRetries(conflict_timeout_s), _Summary(log.history)
    listed = StreamQuery(list_name(partition), limit=0)
    while True:
        page, head = await log.read_streams([StreamQuery(stream, summary.version), listed])
        if page.version == DELETED_VERSION:
            return page.end_offset
        if expected not in (None, page.version):
            raise Conflict(stream, expected or 0, page.version)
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
