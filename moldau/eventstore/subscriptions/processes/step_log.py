"""Moldau 0.3 can share the stored steps of processes with newer versions, within these limits.

- If 0.3 began a step, and you rename a command's class, the command is sent again with a warning. Replay parked events
  before you rename.
- If 0.3 replays an event that a newer version parked, held events of other streams arrive out of order, when the newer
  version runs again. Replay before a rollback, or after all hosts are upgraded.
- 0.3 parks an event of a process that has shrunk, with an error about `moldau.version`, and its `load` returns `None`.
  Discard the event. Set `keep_finished` to cover the time in which you may roll back.
- If events that 0.3 handled are lost, its steps stay, and new events with the same streams and versions are ignored. A
  repair that returns to such a step logs a warning. Restore `TOPIC-processes` to the same moment as the events.

Implementation:
The stored steps of processes: the stream `NAME/TOPIC_ID/process/ID` in the topic `TOPIC-processes`.

A step handles one event or timeout. Its last record is `done`, holds the state after it, and is appended with an id
derived from its trigger, by which a repeated delivery is recognized. A step with commands or new timeouts first
appends a record that is not `done`, and another for each rejection. Those hold the state before it.

A process is shrunk in one batch: a deletion marker for its stream, and its last step in a stream with a receipt's name.
"""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator
from datetime import datetime
from typing import NamedTuple

import msgspec

from moldau.core.base.decoding import prepared
from moldau.core.protocol.event_records import DELETED_TYPE, DELETED_VERSION, receipt_name
from moldau.eventstore.errors import Conflict, EventsDeleted, StoreError
from moldau.eventstore.events.deleted import Deleted
from moldau.eventstore.logs.log import EncodedEvent, EventLog, StoredEvent, StreamQuery, StreamWrite
from moldau.eventstore.positions import Anchor, stream_hash
from moldau.eventstore.reading.loss_check import fetch_past
from moldau.eventstore.subscriptions.basis import Basis, Written
from moldau.eventstore.writing.arguments import new_id

PROCESSES_SUFFIX = "processes"
STEP_TYPE = "moldau.step"


class Trigger(msgspec.Struct, frozen=True, omit_defaults=True):
    """The event at `version` of `stream`, or the `timeout` that step number `version` has set.

    `digest` is that of the event's anchor, or for a timeout that of the event that led to it. `partition` is the one
    whose owner delivered it. Earlier releases store only the first three fields.
    """

    version: int
    stream: str = ""
    timeout: str = ""
    partition: int = -1
    offset: int = -1
    digest: int = 0
    part: int = 0
    is_split: bool = False
    parts: int = 0  # of a split event

    @property
    def id(self) -> str:
        return digest(self.version, self.stream, self.timeout, *([self.part] if self.part else []))

    @property
    def anchor(self) -> Anchor:
        return Anchor(self.offset, stream_hash(self.stream), self.digest)


class Timeout(msgspec.Struct, frozen=True, omit_defaults=True):
    due: datetime
    step: int
    correlation_id: str
    digest: int = 0


class Step(msgspec.Struct, frozen=True, omit_defaults=True):
    """`rejections`: the error's name and message, by command id. A `discarded` step has changed no state.

    The state is in `state`, or in `sealed` if personal values went into it. Without either, it is the initial state
    before step 1, and otherwise has to be rebuilt from the triggers. It is also rebuilt if `markers`, a digest of the
    personal fields of the handled event types, has changed: it may hold values that are masked now.

    With `base`, the state is that of the record at this version, with the patches of all records since. Earlier
    releases see no state there, and rebuild it.
    """

    number: int
    trigger: Trigger
    now: datetime
    done: bool = False
    discarded: bool = False
    rejections: dict[str, tuple[str, str]] = {}
    state: str = ""
    sealed: bytes = b""
    timeouts: dict[str, Timeout] = {}
    finished: bool = False
    markers: str = ""
    base: int = 0
    patch: str = ""
    sealed_patch: bytes = b""
    patched_chars: int = 0  # about the size of the steps since `base`
    state_digest: str = ""  # of a large state that is not sealed
    key: str = ""  # replaces the trigger's id in command ids, if another event has had that id
    command_names: tuple[tuple[str, str], ...] = ()  # see `CommandKeys`
    events: tuple[Trigger, ...] = ()  # the newest handled one of each partition, unless that is `trigger`
    receipts: tuple[Written, ...] = ()  # of the newest command in each partition
    verified: str = ""  # names the run, and its connections, that knew these to exist
    undone: tuple[tuple[int, int], ...] = ()  # the first and last versions of records that a loss has made void
    redo: tuple[int, ...] = ()  # versions of void steps that are yet to run again
    command_order: tuple[int, ...] = ()  # see `command_order`
    was_rebuilt: bool = False  # perhaps by an older release of the application, whose state lacks fields

    @property
    def newest_events(self) -> dict[int, Trigger]:
        """The last event that the process has had from each partition."""
        ordered = sorted((*self.events, self.trigger), key=lambda trigger: trigger.offset)
        return {trigger.partition: trigger for trigger in ordered if trigger.offset >= 0}

    def keeps(self, version: int) -> bool:
        return not any(first <= version <= last for first, last in self.undone)


class Head(NamedTuple):
    """A process's last record. No record has the id `absent_id`."""

    step: Step | None
    version: int
    time_ms: int = 0
    absent_id: str = ""
    written: tuple[Written, ...] = ()

    @property
    def is_shrunk(self) -> bool:
        return self.version == DELETED_VERSION


class Overtaken(Exception):
    """Another host has appended to the process's stream."""


class StepLog:
    """The steps of one manager's processes, by process id."""

    def __init__(self, log: EventLog, prefix: str, basis: Basis) -> None:
        self._log = log
        self._prefix = f"{prefix}/process/"
        self._basis = basis

    def stream(self, id: str) -> str:
        return self._prefix + id

    async def head(self, id: str, record_id: str = "") -> Head:
        (page,) = await self._log.read_streams([StreamQuery(self.stream(id), limit=1, backwards=True, id=record_id)])
        if (version := page.version) == DELETED_VERSION:
            (page,) = await self._log.read_streams([StreamQuery(self._marker(id), limit=1)])
        if not page.events:
            return Head(None, version)
        last = page.events[0]
        written = Written.to(self._log, last.offset, last.stream, last.version, last.id)
        return Head(decode_step(last), version, last.time_ms, "" if page.found else record_id, (written,))

    async def find(self, id: str, record_id: str) -> StoredEvent | None:
        (page,) = await self._log.read_streams([StreamQuery(self.stream(id), limit=0, id=record_id)])
        if (found := page.found) is not None:
            (page,) = await self._log.read_streams([StreamQuery(self.stream(id), found.version - 1, found.version)])
        return page.events[0] if page.events else None

    async def at(self, id: str, version: int) -> Step:
        (step,) = [step async for _, step in self.read(id, version - 1, version)]
        return step

    async def read(self, id: str, after: int, upto: int) -> AsyncIterator[tuple[int, Step]]:
        """Yield records with their versions. Raises EventsDeleted."""
        while after < upto:
            (page,) = await self._log.read_streams([StreamQuery(self.stream(id), after, upto)])
            if not page.events or page.events[0].version != after + 1:
                why = " `keep_finished` after its end" if page.version == DELETED_VERSION else ""
                raise EventsDeleted(f"the state of process {id!r} cannot be rebuilt: its first steps were deleted{why}")
            for stored in page.events:
                yield stored.version, decode_step(stored)
            after = page.events[-1].version

    async def scan(self, partition: int, offset: int) -> AsyncIterator[tuple[int, str, Step]]:
        """Yield a partition's records up to its current end, with their offsets and process ids."""
        end = await self._log.end(partition)
        while offset < end:
            page = await fetch_past(self._log, partition, offset)
            for stored in page.events:
                if stored.type == STEP_TYPE and stored.stream.startswith(self._prefix):
                    yield stored.offset, stored.stream.removeprefix(self._prefix), decode_step(stored)
            offset = page.next_offset

    async def append(self, id: str, step: Step, version: int, record_id: str = "") -> int:
        """Return the new version. Raises Overtaken."""
        stream, record_id = self.stream(id), record_id or new_id()
        await self._basis.verify()
        try:
            offset = await self._log.append(stream, [encode_step(step)], version, record_id)
        except Conflict:
            raise Overtaken from None
        self._basis.note(Written.to(self._log, offset, stream, version + 1, record_id))
        return version + 1

    async def shrink(self, id: str, last: Step, version: int) -> None:
        """Raises Conflict. Nobody reads this log as events, so its list of deleted streams gets no entry."""
        writes = [
            StreamWrite(self.stream(id), version, [EncodedEvent(DELETED_TYPE, msgspec.json.encode(Deleted()))]),
            StreamWrite(self._marker(id), 0, [encode_step(last)]),
        ]
        await self._log.commit(writes, {self.stream(id): version}, new_id())

    def _marker(self, id: str) -> str:
        return receipt_name(self._log.partition_of(self.stream(id)), "finished", self.stream(id))


def encode_step(step: Step) -> EncodedEvent:
    return EncodedEvent(STEP_TYPE, msgspec.json.encode(step))


def decode_step(stored: StoredEvent) -> Step:
    try:
        return msgspec.json.decode(stored.data, type=prepared(Step))
    except msgspec.MsgspecError as error:
        raise StoreError(f"version {stored.version} of {stored.stream!r} is not a process's step: {error}") from None


def digest(*parts: object) -> str:
    """An id that depends only on `parts`."""
    return hashlib.sha256(msgspec.json.encode(parts)).hexdigest()[:32]
