"""A process manager's work on one partition: its events, and the timeouts that were set while handling them.

Pending timeouts are listed in the table `NAME/TOPIC_ID/timeouts/PARTITION` of `TOPIC-processes`, so a new owner finds
them without reading any process. An entry is only a reminder: the process's own stream decides whether it fires.
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Mapping
from datetime import datetime
from functools import partial

import msgspec

from moldau.core.base.errors import MoldauError
from moldau.eventstore.feed import end_offsets
from moldau.eventstore.logs.outages import is_outage
from moldau.eventstore.records import Recorded
from moldau.eventstore.subscriptions.attempts import NotHandlersFault
from moldau.eventstore.subscriptions.parking import Parked
from moldau.eventstore.subscriptions.partition import PartitionWorker
from moldau.eventstore.subscriptions.processes.step_log import Timeout, Trigger
from moldau.eventstore.subscriptions.processes.steps import ProcessSteps, Revealed
from moldau.eventstore.subscriptions.table import StreamTable

_SPARE_ENTRIES = 64  # of cancelled timeouts in the heap


class Reminder(msgspec.Struct, frozen=True):
    process: str
    name: str
    step: int
    due: datetime


class ProcessPartition:
    """A `Handling` with `Timeouts`."""

    def __init__(self, steps: ProcessSteps, worker: PartitionWorker) -> None:
        self.is_idle = False
        self._steps = steps
        self._worker = worker
        self._heap: list[tuple[datetime, str]] = []
        self._firing: dict[str, asyncio.Task[None]] = {}
        stream = f"{steps.prefix}/timeouts/{worker.partition}"
        self._reminders = StreamTable[Reminder](steps.log, stream, Reminder, self._remember)

    async def handle(self, recorded: Recorded, subjects: set[str]) -> None:
        if (id := self._steps.rules.process_id(recorded)) is not None:
            trigger = Trigger(recorded.version, recorded.stream)
            await self._step(id, trigger, Revealed(recorded, subjects))

    async def discard(self, recorded: Recorded) -> None:
        try:
            id = self._steps.rules.process_id(recorded)
        except Exception:  # noqa: BLE001 - this is why it was parked, so no step has begun
            return
        if id is not None:
            await self._steps.discard(id, Trigger(recorded.version, recorded.stream))

    async def run(self) -> None:
        context = self._worker.context
        while True:
            await self._reminders.refresh()  # an earlier owner may have added one
            now = self._steps.clock()
            if self._has_due(now):
                # An event that cancels a timeout may be waiting in the log, above all after downtime.
                end = context.last_offsets or await end_offsets(context.parts.log)
                while not await context.has_reached(end):
                    await asyncio.sleep(context.group.poll_s / 5)
                await self._fire_due(now)
            if context.once:
                if self._firing:
                    await asyncio.wait(self._firing.values())
                self.is_idle = True
                return
            await asyncio.sleep(context.group.poll_s)

    async def resume(self, parked: Parked) -> None:
        trigger, attempts = Trigger(parked.version, timeout=parked.timeout), self._worker.attempts
        if parked.requested == "discard":
            await self._steps.discard(parked.stream, trigger)
        else:
            subject = msgspec.structs.replace(parked, requested="")
            call = partial(self._step, parked.stream, trigger)
            if not await attempts.deliver(subject, call, replacing=parked):
                return
        await self._remove([parked.key])
        await attempts.write(lambda: {parked.key: None})

    async def _step(self, id: str, trigger: Trigger, event: Revealed | None = None) -> None:
        try:
            await self._steps.run(id, trigger, event, self._schedule)
        except MoldauError as error:
            if is_outage(error):
                raise NotHandlersFault from error
            raise

    def _has_due(self, now: datetime) -> bool:
        if len(self._heap) > 2 * len(self._reminders) + _SPARE_ENTRIES:
            self._heap = sorted((each.due, key) for key, each in self._reminders.items())
        return bool(self._heap) and self._heap[0][0] <= now

    async def _fire_due(self, now: datetime) -> None:
        worker = self._worker
        while self._has_due(now):
            if len(self._firing) >= worker.context.options.buffer:
                await asyncio.wait(self._firing.values(), return_when=asyncio.FIRST_COMPLETED)
                continue
            due, key = heapq.heappop(self._heap)
            reminder = self._reminders.get(key)
            if reminder and reminder.due == due and key not in self._firing and not worker.attempts.ledger.get(key):
                self._firing[key] = worker.spawn(self._fire(key, reminder))

    async def _fire(self, key: str, reminder: Reminder) -> None:
        trigger = Trigger(reminder.step, timeout=reminder.name)
        call = partial(self._step, reminder.process, trigger)
        if await self._worker.attempts.deliver(self._subject(reminder.process, reminder.name, reminder.step), call):
            await self._remove([key])
        del self._firing[key]

    async def _schedule(self, id: str, added: Mapping[str, Timeout], removed: Mapping[str, Timeout]) -> None:
        if added:
            new = {
                self._subject(id, name, each.step).key: Reminder(id, name, each.step, each.due)
                for name, each in added.items()
            }
            await self._reminders.update(lambda: new)
        if removed:
            await self._remove([self._subject(id, name, each.step).key for name, each in removed.items()])

    async def _remove(self, keys: list[str]) -> None:
        await self._reminders.update(lambda: {key: None for key in keys if self._reminders.get(key)})

    def _remember(self, key: str, reminder: Reminder) -> None:
        heapq.heappush(self._heap, (reminder.due, key))

    def _subject(self, id: str, name: str, step: int) -> Parked:
        return Parked(id, step, self._worker.partition, -1, "timeout", timeout=name)
