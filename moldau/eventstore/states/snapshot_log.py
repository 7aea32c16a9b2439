"""Stores snapshots of the states of event streams in the topic `TOPIC-snapshots`.

Each snapshot is a single record. The snapshot topic is itself an event log, with one stream for each combination of
event stream and kind of state.

A snapshot's key starts with a digest. The digest covers the snapshots' name and version, the state's type, the events'
personal fields and the topic's id. If any of these changes, the old snapshots are no longer read, and retention deletes
them.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import zlib
from collections.abc import Callable
from contextvars import Context
from functools import cached_property
from typing import Any, NamedTuple

import msgspec

from moldau.core.base.decoding import prepared
from moldau.eventstore.logs.log import EncodedEvent, EventLog, StoredEvent, StreamPage, StreamQuery
from moldau.eventstore.parts import StoreParts
from moldau.eventstore.states.snapshots import Snapshots
from moldau.eventstore.states.state_types import fields_checksum, personal_markers
from moldau.eventstore.writing.arguments import new_id

SNAPSHOT_TYPE = "moldau.snapshot"
RETENTION_MS = 14 * 24 * 3600 * 1000


class Snapshot(msgspec.Struct, frozen=True, tag=SNAPSHOT_TYPE):
    """A stream's state at `version`, as zlib-compressed JSON. It is encrypted (`sealed`) if it has personal data.

    `first_offset` is the offset of the stream's first event. `last_event` identifies the event at `version`.
    `latest_ms` is the highest timestamp up to that event.
    """

    version: int
    first_offset: int
    last_event: str
    latest_ms: int
    state: bytes
    sealed: bool = False
    # A checksum of each event type's field names at the time of writing. It is empty in snapshots from earlier
    # releases.
    event_fields: dict[str, int] = {}

    def continues(self, page: StreamPage) -> bool:
        """Return whether the stream still has the events that this snapshot was built from.

        `page` must start at the snapshot's version.
        """
        return bool(page.events) and page.start_offset <= self.first_offset and mark(page.events[0]) == self.last_event


class Restored(NamedTuple):
    """A readable snapshot. Each call of `state` returns a new copy."""

    snapshot: Snapshot
    state: Callable[[], Any]
    subjects: frozenset[str]


def mark(event: StoredEvent) -> str:
    """Return a text that identifies an event, even if another event gets its offset after a restore."""
    checksum = zlib.crc32(event.id.encode() + event.data + event.import_nonce)
    return f"{event.version}:{event.offset}:{event.time_ms}:{checksum}"


class SnapshotLog:
    """Reads and writes the snapshot topic, which is opened on first use. The log's errors are passed on."""

    def __init__(self, parts: StoreParts) -> None:
        self._parts = parts
        self._personal = personal_markers(parts.codec.personal_types)
        self._opening: asyncio.Task[EventLog] | None = None

    @cached_property
    def _event_fields(self) -> dict[str, int]:
        return {name: fields_checksum(kind) for kind, name in self._parts.codec.names.items()}

    async def latest(self, settings: Snapshots, stream: str) -> tuple[Snapshot | None, int]:
        """Return a stream's newest snapshot, and the `expected` version to pass to the next `add`."""
        page = await self._read(StreamQuery(self._key(settings, stream), limit=1, backwards=True))
        return _parse(page), page.version

    async def latest_that(self, settings: Snapshots, stream: str, fits: Callable[[Snapshot], bool]) -> Snapshot | None:
        """Find the newest snapshot that satisfies `fits`, by binary search.

        If `fits` accepts a snapshot, it must accept all older ones too.
        """
        best, count = await self.latest(settings, stream)
        if best is None or fits(best):
            return best
        best = None
        low = 1
        high = count - 1
        key = self._key(settings, stream)
        while low <= high:
            middle = (low + high) // 2
            snapshot = _parse(await self._read(StreamQuery(key, middle - 1, middle, limit=1)))
            if snapshot is None or fits(snapshot):  # A missing snapshot has expired, so search among the newer ones.
                best = snapshot or best
                low = middle + 1
            else:
                high = middle - 1
        return best

    async def add(self, settings: Snapshots, stream: str, snapshot: Snapshot, expected: int) -> None:
        """Append a snapshot. Raise Conflict if another process has appended one first."""
        snapshot = msgspec.structs.replace(snapshot, event_fields=self._event_fields)
        record = EncodedEvent(SNAPSHOT_TYPE, msgspec.json.encode(snapshot))
        await (await self._log()).append(self._key(settings, stream), [record], expected, new_id())

    async def restore(self, settings: Snapshots, snapshot: Snapshot | None) -> Restored | None:
        """Decrypt and decode a snapshot, or return None if it is unusable.

        A snapshot is unusable if it contains erased personal data or does not decode. A change to the fields of the
        event types also makes it unusable.
        """
        if snapshot is None:
            return None
        if any(self._event_fields.get(name, theirs) != theirs for name, theirs in snapshot.event_fields.items()):
            return None
        packed = snapshot.state
        subjects = frozenset[str]()
        privacy = self._parts.privacy
        if snapshot.sealed:
            unsealed = None if privacy is None else await privacy.unseal(packed)
            if unsealed is None:
                return None
            packed, subjects = unsealed
        decode = settings._codec.decode
        try:
            data = zlib.decompress(packed)
            unused = [decode(data)]
        except Exception:  # noqa: BLE001 - the type's own validation may raise anything
            return None
        return Restored(snapshot, lambda: unused.pop() if unused else decode(data), subjects)

    def _key(self, settings: Snapshots, stream: str) -> str:
        """Return the name of the stream that holds the snapshots for these settings and this event stream."""
        kind = [settings.name, settings.version, settings._codec.fingerprint, self._personal, self._parts.log.identity]
        return f"{hashlib.sha256(msgspec.json.encode(kind)).hexdigest()[:24]}:{stream}"

    async def _read(self, query: StreamQuery) -> StreamPage:
        return (await (await self._log()).read_streams([query]))[0]

    async def _log(self) -> EventLog:
        """Return the snapshot log, opening it if necessary. Concurrent callers share one attempt."""
        task = self._opening
        if task is None or (task.done() and (task.cancelled() or task.exception())):
            task = self._opening = asyncio.create_task(self._open(), context=Context())
            # Retrieve the exception, so that asyncio does not log it if all callers were cancelled.
            task.add_done_callback(lambda done: done.cancelled() or done.exception())
        return await asyncio.shield(task)

    async def _open(self) -> EventLog:
        log = self._parts.log.sibling("snapshots", retention_ms=RETENTION_MS)
        try:
            await log.open()
        except BaseException:
            await log.close()
            raise
        return log

    async def close(self) -> None:
        task = self._opening
        self._opening = None
        if task is not None:
            task.cancel()
            await asyncio.wait([task])
            if not task.cancelled() and task.exception() is None:
                await task.result().close()


def _parse(page: StreamPage) -> Snapshot | None:
    """Decode the first record of a page as a snapshot. Return None if it is missing or invalid."""
    with contextlib.suppress(IndexError, msgspec.MsgspecError, UnicodeError):
        return msgspec.json.decode(page.events[0].data, type=prepared(Snapshot))
    return None
