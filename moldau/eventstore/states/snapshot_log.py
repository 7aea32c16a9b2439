"""Snapshots are kept in the topic `TOPIC-snapshots`.

The topic is created at its first use with a retention of 14 days, which you can change. It needs the same permissions
as the store's topic. A snapshot is one record, so it must fit into `max.message.bytes` after compression and Base64.

Implementation:
Keeps snapshots in the log `TOPIC-snapshots`, as one stream for each stream and kind of state.

The key starts with a digest of the decider's name and version, the state's type, the events' personal fields and the
topic's id. After a change of any of them the old snapshots are never read again, and retention deletes them.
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
    """The state at `version`: JSON, compressed with zlib, and then `sealed` if it has personal data.

    `first_offset` is that of the stream's first event, `last_event` the `mark` of the one at `version`, and `latest_ms`
    the highest time of the events up to it.
    """

    version: int
    first_offset: int
    last_event: str
    latest_ms: int
    state: bytes
    sealed: bool = False
    event_fields: dict[str, int] = {}  # the writer's `fields_checksum` by type; earlier releases stored none

    def continues(self, page: StreamPage) -> bool:
        """Whether the stream is still the one that it was built from. `page` starts at its version."""
        return bool(page.events) and page.start_offset <= self.first_offset and mark(page.events[0]) == self.last_event


class Restored(NamedTuple):
    """A readable snapshot. Each call of `state` returns a new copy."""

    snapshot: Snapshot
    state: Callable[[], Any]
    subjects: frozenset[str]


def mark(event: StoredEvent) -> str:
    """Identifies an event, even if a restored backup has given its offset to another."""
    checksum = zlib.crc32(event.id.encode() + event.data + event.import_nonce)
    return f"{event.version}:{event.offset}:{event.time_ms}:{checksum}"


class SnapshotLog:
    """Opens the log at its first use. The methods raise what a log raises."""

    def __init__(self, parts: StoreParts) -> None:
        self._parts = parts
        self._personal = personal_markers(parts.codec.personal_types)
        self._opening: asyncio.Task[EventLog] | None = None

    @cached_property
    def _event_fields(self) -> dict[str, int]:
        return {name: fields_checksum(kind) for kind, name in self._parts.codec.names.items()}

    async def latest(self, settings: Snapshots, stream: str) -> tuple[Snapshot | None, int]:
        """The newest snapshot, and the version to expect when adding one."""
        page = await self._read(StreamQuery(self._key(settings, stream), limit=1, backwards=True))
        return _parse(page), page.version

    async def latest_that(self, settings: Snapshots, stream: str, fits: Callable[[Snapshot], bool]) -> Snapshot | None:
        """The newest snapshot that `fits`, which must hold for all older ones too. A binary search."""
        best, count = await self.latest(settings, stream)
        if best is None or fits(best):
            return best
        best, low, high, key = None, 1, count - 1, self._key(settings, stream)
        while low <= high:
            middle = (low + high) // 2
            found = _parse(await self._read(StreamQuery(key, middle - 1, middle, limit=1)))
            if found is None or fits(found):  # retention deletes the oldest
                best, low = found or best, middle + 1
            else:
                high = middle - 1
        return best

    async def add(self, settings: Snapshots, stream: str, snapshot: Snapshot, expected: int) -> None:
        """Raises Conflict if another process was faster."""
        snapshot = msgspec.structs.replace(snapshot, event_fields=self._event_fields)
        record = EncodedEvent(SNAPSHOT_TYPE, msgspec.json.encode(snapshot))
        await (await self._log()).append(self._key(settings, stream), [record], expected, new_id())

    async def restore(self, settings: Snapshots, snapshot: Snapshot | None) -> Restored | None:
        """None if one of its subjects was forgotten, if its writer knew other fields, or if it does not decode."""
        if snapshot is None:
            return None
        if any(self._event_fields.get(name, theirs) != theirs for name, theirs in snapshot.event_fields.items()):
            return None
        packed, subjects, privacy = snapshot.state, frozenset[str](), self._parts.privacy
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
        kind = [settings.name, settings.version, settings._codec.fingerprint, self._personal, self._parts.log.identity]
        return f"{hashlib.sha256(msgspec.json.encode(kind)).hexdigest()[:24]}:{stream}"

    async def _read(self, query: StreamQuery) -> StreamPage:
        return (await (await self._log()).read_streams([query]))[0]

    async def _log(self) -> EventLog:
        task = self._opening
        if task is None or (task.done() and (task.cancelled() or task.exception())):
            task = self._opening = asyncio.create_task(self._open(), context=Context())
            task.add_done_callback(lambda done: done.cancelled() or done.exception())  # its callers may have left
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
        task, self._opening = self._opening, None
        if task is not None:
            task.cancel()
            await asyncio.wait([task])
            if not task.cancelled() and task.exception() is None:
                await task.result().close()


def _parse(page: StreamPage) -> Snapshot | None:
    with contextlib.suppress(IndexError, msgspec.MsgspecError, UnicodeError):
        return msgspec.json.decode(page.events[0].data, type=prepared(Snapshot))
    return None
