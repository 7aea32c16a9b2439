"""A manager stops if events, steps or the results of its commands are lost, also in a target store.

Start it once with `skip_deleted`, and with the release that took the steps. The repair depends on the loss:

- If events are lost, each affected process returns to its last valid step, with the timeouts that it had then. It
  repeats the later steps whose events exist. Commands that lost events caused are not undone.
- If results of commands are lost, the commands are sent again.
- If steps are lost, they run again, and their commands keep their outcomes. `process.now` is then the current time, so
  their timeouts are due later.
- A process that has shrunk cannot be repaired. `load` raises `EventsLost`, and its further events are parked.

A recreated target topic counts as a new store. Earlier commands are not sent to it, and nothing stops.

Implementation:
Relates the steps of a process to the events that exist now.

A stream and version do not identify an event: a restore, or a stream that starts again, gives them to another one.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from msgspec import structs

from moldau.core.protocol.event_records import DELETED_VERSION
from moldau.eventstore.errors import EventsDeleted
from moldau.eventstore.logs.log import StoredEvent, StreamQuery
from moldau.eventstore.parts import StoreParts
from moldau.eventstore.positions import Anchor
from moldau.eventstore.subscriptions.attempts import NeedsOperator
from moldau.eventstore.subscriptions.basis import Basis, Place
from moldau.eventstore.subscriptions.delivery import changed_split
from moldau.eventstore.subscriptions.processes.step_log import Head, Step, StepLog, Trigger, decode_step, digest

_CLOCK_SKEW_MS = 60_000


class Unhandled(NamedTuple):
    """The id for a trigger's last record, and the `key` and `command_names` of its step."""

    id: str
    key: str = ""
    command_names: tuple[tuple[str, str], ...] = ()


@dataclass(eq=False)
class StepHistory:
    parts: StoreParts
    log: StepLog
    basis: Basis

    async def unhandled(self, id: str, head: Head, trigger: Trigger) -> Unhandled | None:
        """Return None if the trigger has a step that is done."""
        if head.step is None:
            return Unhandled(trigger.id)
        if trigger.part and (first := await self.log.find(id, structs.replace(trigger, part=0).id)):
            whole = decode_step(first).trigger  # from before an upcaster split it
            if not whole.is_split and head.step.keeps(first.version) and await self._is_step_of(first, trigger):
                return None
        result, is_known = Unhandled(trigger.id), False
        while result.id != head.absent_id and (record := await self.log.find(id, result.id)):
            if await self._is_step_of(record, trigger):
                if head.step.keeps(record.version):
                    return None
                undone = decode_step(record)
                result, is_known = Unhandled(result.id, undone.key, undone.command_names), True
            key = result.key if is_known else digest(trigger.id, trigger.digest)
            result = result._replace(id=digest(result.id), key=key)
        return result

    async def require_same_split(self, id: str, last: Step | None, trigger: Trigger) -> None:
        """Raises NeedsOperator if the process may have had this part of an event under another number."""
        newest = None if last is None else last.newest_events.get(trigger.partition)
        if newest is None or newest.offset < trigger.offset:
            return
        for part in sorted(range(trigger.parts + 1), key=lambda part: abs(part - trigger.part))[1:]:
            record = await self.log.find(id, structs.replace(trigger, part=part).id)
            if record and (other := decode_step(record).trigger).parts and other.digest == trigger.digest:
                if problem := changed_split(other.parts, trigger.parts):
                    raise NeedsOperator(problem)
                return

    async def _is_step_of(self, record: StoredEvent, trigger: Trigger) -> bool:
        known = decode_step(record).trigger.digest
        if known and trigger.digest:
            return known == trigger.digest
        if trigger.timeout:
            return True
        # Earlier releases stored no digest. But a step cannot be much older than its event.
        (page,) = await self.parts.log.read_streams([_query(trigger)])
        return not (page.start_offset and page.events and page.events[0].time_ms > record.time_ms + _CLOCK_SKEW_MS)

    async def event(self, trigger: Trigger) -> StoredEvent | None:
        """Return the trigger's record, or None if its stream was deleted. Raises EventsDeleted."""
        log = self.parts.log
        if trigger.version == DELETED_VERSION:
            events = (await log.fetch(trigger.partition, trigger.offset)).events
        else:
            (page,) = await log.read_streams([_query(trigger)])
            if page.version == DELETED_VERSION:
                return None
            events = page.events
        if not events or trigger.digest not in (0, Anchor.of(events[0]).digest):
            raise EventsDeleted(
                f"a process needs version {trigger.version} of stream {trigger.stream!r}: it is deleted"
            )
        return events[0]

    async def loss(self, step: Step) -> str:
        """Describe an event or command up to this step that no longer exists, or return ""."""
        for trigger in step.newest_events.values():
            if loss := await self._loss_of(trigger):
                return loss
        return await self.basis.loss({}, step.receipts)

    async def _loss_of(self, trigger: Trigger) -> str:
        if trigger.offset < 0:
            return ""
        (page,) = await self.parts.log.read_streams([_query(trigger)])
        if page.events and Anchor.of(page.events[0]) == trigger.anchor:
            return ""
        return await self.basis.loss({trigger.partition: Place(trigger.offset + 1, trigger.anchor)})

    async def before_loss(self, id: str, last: Step, version: int) -> tuple[Step | None, int, list[int]]:
        """Return the last valid step that is done, its version, and those of later steps whose triggers exist."""
        redo = [at for at in reversed(last.redo) if not await self._loss_of((await self.log.at(id, at)).trigger)]
        for at in filter(last.keeps, range(version, 0, -1)):
            step = await self.log.at(id, at)
            if step.done and not await self.loss(step):
                return step, at, redo[::-1]
            if (step.done or at == version) and not step.discarded and not await self._loss_of(step.trigger):
                redo.append(at)
        return None, 0, redo[::-1]


def _query(trigger: Trigger) -> StreamQuery:
    return StreamQuery(trigger.stream, trigger.version - 1, trigger.version)
