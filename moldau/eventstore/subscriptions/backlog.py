"""A subscription remembers the unknown event types that it has skipped, and delivers their events later.

A type is unknown if it is in neither `events` nor `upcast`. The subscription logs a warning, and records the type's
first offset. A release with a handler or an upcaster for the type first catches up on those events, even while both
releases run. They arrive after later events of their streams. If that matters, compare `recorded.version`, or deploy
the handler before the writer. Moldau 0.3 records nothing, so upgrade all hosts before you add or rename a type.

Implementation:
Events that the committed offset has passed, and that are still to be delivered.

They are described in the table `NAME/TOPIC_ID/PARTITION/backlog` of `TOPIC-parked`. It is apart from the ledger, where
earlier releases reject entries and drop fields that they do not know. An entry is stored before the offset passes it.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from itertools import islice

import msgspec

from moldau.eventstore.logs.log import StoredEvent
from moldau.eventstore.positions import Anchor
from moldau.eventstore.subscriptions.context import RunContext
from moldau.eventstore.subscriptions.delivery import Delivery
from moldau.eventstore.subscriptions.parking import Ledger, Parked, parked_in
from moldau.eventstore.subscriptions.table import StreamTable

logger = logging.getLogger("moldau.eventstore")

_CHANGES_PER_APPEND = 100


class Hold(msgspec.Struct, frozen=True, tag="hold"):
    """A process waits for the parked event that has the same key.

    `unrouted_type` is the event's type if it may belong to another process than this one.
    """

    process: str
    offset: int
    part: int = 0
    unrouted_type: str | None = None


class Held(msgspec.Struct, frozen=True, tag="held"):
    """An event that a `Hold` has kept back. A replay finds it even if `correlate` has been changed since."""

    process: str
    offset: int


class Skipped(msgspec.Struct, frozen=True, tag="skipped", omit_defaults=True):
    """The events from `offset` on that match the other fields. An empty field matches all."""

    offset: int
    event_type: str = ""
    stream: str = ""
    process: str = ""

    @property
    def key(self) -> str:
        return msgspec.json.encode((self.event_type, self.stream, self.process)).decode()


Entry = Hold | Held | Skipped


def backlog_table(run: RunContext, partition: int) -> StreamTable[Entry]:
    return StreamTable(run.parking, f"{run.prefix}/{partition}/backlog", Entry, on_write=run.basis.note)


class Backlog:
    """Of one partition, for its owner."""

    def __init__(self, run: RunContext, partition: int) -> None:
        self._run = run
        self._table = backlog_table(run, partition)
        self._holds: dict[str, dict[str, tuple[int, int]]] = {}  # by lane and key: the order of the parked event
        self._due: dict[tuple[str, str, str], int] = {}  # what this release catches up on
        self._end = 0

    async def load(self, ledger: Ledger, offset: int, *, follows_earlier_release: bool) -> int:
        """Return the offset from which to read, if `offset` is the committed one."""
        run, self._end = self._run, offset
        await self._table.refresh()
        for entry in parked_in(ledger):
            if entry.holds_stream and run.process_id is None:
                await self.hold(entry)
            elif entry.holds_stream and (follows_earlier_release or not self._table.get(entry.key)):
                await self._add(Skipped(entry.offset, stream=entry.stream))  # it has held the stream's other processes
        for key, hold in list(self._table.items()):
            if isinstance(hold, Hold) and ledger.get(key):
                self._holds.setdefault(hold.process, {})[key] = hold.offset, hold.part
            elif isinstance(hold, Hold):  # after a crash, or a replay by an earlier release
                await self._add(Skipped(hold.offset + 1, process=hold.process))
                await self._store({key: None})
        await self._forget_released()
        for skipped in self._table.values():
            if isinstance(skipped, Skipped) and self._can_deliver(skipped.event_type):
                self._due[skipped.event_type, skipped.stream, skipped.process] = skipped.offset
        if types := sorted({name for name, _, _ in self._due if name}):
            logger.warning("subscription %s catches up on skipped events of type %s", run.name, ", ".join(types))
        return min([offset, *self._due.values()])

    @property
    def offsets(self) -> list[int]:
        return [entry.offset for entry in self._table.values()]

    def _can_deliver(self, name: str) -> bool:
        codec = self._run.parts.codec
        return not name or name in codec.upcast or codec.class_of(name) in self._run.types

    # -- skipped events

    async def skip(self, stored: StoredEvent) -> None:
        """Record an event whose type this release does not know."""
        name = self._run.parts.codec.type_of(stored)
        if stored.offset >= self._end:
            if await self._add(Skipped(stored.offset, name)):
                logger.warning("subscription %s skips events of the unknown type %r", self._run.name, name)
        elif self._run.process_id is not None:
            await self.skip_held(stored)

    async def skip_held(self, stored: StoredEvent) -> None:
        """Another release may have handled the type's other events, and only a process manager ignores repeats."""
        skipped = Skipped(stored.offset, self._run.parts.codec.type_of(stored))
        if not self._covers(skipped):
            await self._add(msgspec.structs.replace(skipped, stream="" if self._run.process_id else stored.stream))

    def select(self, delivery: Delivery) -> Delivery | None:
        """Return the delivery, unless it is before the committed offset and was not skipped."""
        stored = delivery.stored
        if not self._due:
            return delivery
        name = self._run.parts.codec.type_of(stored)
        for key in (name, "", ""), (name, stored.stream, ""), ("", stored.stream, ""), ("", "", delivery.lane):
            if key in self._due and self._due[key] <= stored.offset:
                return delivery._replace(is_late=bool(key[0]))
        return delivery if stored.offset >= self._end else None

    async def advance(self, offset: int) -> None:
        """Record that the events before `offset` are finished."""
        changes: dict[str, Skipped | None] = {}
        for fields in self._due:
            rest = Skipped(offset, *fields)
            if (stored := self._table.get(rest.key)) and (offset >= self._end or offset > stored.offset):
                changes[rest.key] = None if offset >= self._end else rest
        await self._store(changes)

    def _covers(self, skipped: Skipped) -> bool:
        known = self._table.get(skipped.key)
        return known is not None and known.offset <= skipped.offset

    async def _add(self, skipped: Skipped) -> bool:
        return bool(await self._table.update(lambda: {} if self._covers(skipped) else {skipped.key: skipped}))

    async def _store(self, changes: Mapping[str, Entry | None]) -> None:
        needed = ((key, value) for key, value in changes.items() if self._table.get(key) != value)
        while chunk := dict(islice(needed, _CHANGES_PER_APPEND)):
            await self._table.update(chunk.copy)

    # -- held events

    def holders(self, lane: str) -> Mapping[str, tuple[int, int]]:
        """Return the order of each parked event that holds a lane, by key."""
        return self._holds.get(lane, {})

    async def note_held(self, delivery: Delivery) -> None:
        """Beyond `buffer` entries, held events are found only by their process id."""
        if self._run.process_id is not None and len(self._table) < self._run.options.buffer:
            await self._store({_held_key(delivery): Held(delivery.lane, delivery.stored.offset)})

    def as_held(self, delivery: Delivery) -> Delivery:
        """Return the delivery in the lane in which it was held."""
        held = self._table.get(_held_key(delivery))
        return delivery if held is None else delivery._replace(lane=held.process)

    def with_process(self, entry: Parked) -> Parked:
        """Return the entry with the process that it holds."""
        hold = self._table.get(entry.key)
        return entry if hold is None else msgspec.structs.replace(entry, process=hold.process)

    async def hold(self, entry: Parked, delivery: Delivery | None = None) -> None:
        if entry.holds_stream:
            entry = self.with_process(entry)
            if entry.process:
                is_routed = delivery is None or (delivery.is_routed and delivery.lane == entry.process)
                await self._store({entry.key: Hold(entry.process, *entry.order, None if is_routed else entry.type)})
            self._holds.setdefault(entry.lane, {})[entry.key] = entry.order

    async def release(self, entry: Parked) -> None:
        await self._store({entry.key: None})
        holders = self._holds.get(entry.lane, {})
        if holders.pop(entry.key, None) and not holders:
            del self._holds[entry.lane]
            await self._forget_released()

    async def _forget_released(self) -> None:
        held = ((key, entry) for key, entry in self._table.items() if isinstance(entry, Held))
        await self._store({key: None for key, entry in held if entry.process not in self._holds})


def _held_key(delivery: Delivery) -> str:
    return f"{Anchor.of(delivery.stored)}/{delivery.part or 0}"
