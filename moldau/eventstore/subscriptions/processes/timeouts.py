"""Runs a process manager on one partition. It handles the partition's events and fires their timeouts.

A "process" here is one instance of the manager's workflow. An event or timeout is "parked" if it was set aside after a
failure. A timeout fires at or after its time, by the clock of the host that owns the partition.

Pending timeouts are listed in the table `NAME/TOPIC_ID/timeouts/PARTITION` of `TOPIC-processes`. A partition's new
owner thus finds them without loading every process. An entry is only a reminder: the timeout fires only if the
process's own state still has it.
"""

from __future__ import annotations

import asyncio
import heapq
import logging
from collections.abc import Mapping
from datetime import datetime
from functools import partial

import msgspec

from moldau.core.base.errors import MoldauError
from moldau.eventstore.errors import EventsLost
from moldau.eventstore.feed import end_offsets
from moldau.eventstore.logs.outages import is_outage
from moldau.eventstore.positions import Anchor
from moldau.eventstore.records import Recorded
from moldau.eventstore.subscriptions.attempts import NotHandlersFault
from moldau.eventstore.subscriptions.backlog import Hold, backlog_table
from moldau.eventstore.subscriptions.basis import short_id
from moldau.eventstore.subscriptions.delivery import Delivery
from moldau.eventstore.subscriptions.parking import Parked
from moldau.eventstore.subscriptions.partition import Handling, PartitionWorker
from moldau.eventstore.subscriptions.processes.shrinking import Shrinker
from moldau.eventstore.subscriptions.processes.step_log import Timeout, Trigger
from moldau.eventstore.subscriptions.processes.steps import REPAIR, ProcessSteps, Revealed
from moldau.eventstore.subscriptions.spans import in_timeout_span
from moldau.eventstore.subscriptions.start import Start
from moldau.eventstore.subscriptions.table import StreamTable

logger = logging.getLogger("moldau.eventstore")

# Cancelled timeouts stay in the heap. The heap is rebuilt once they outnumber the pending timeouts by more than this.
_SPARE_ENTRIES = 64
_SHRINK_EVERY_S = 60.0
_CHECKED_MAX = 10_000  # `recover` remembers up to this many workflow instances, to avoid checking them twice.


class Reminder(msgspec.Struct, frozen=True):
    process: str
    name: str
    step: int
    due: datetime
    digest: int = 0


class ProcessPartition(Handling):
    """Runs a process manager's handlers for the events and timeouts of one partition."""

    def __init__(self, steps: ProcessSteps, worker: PartitionWorker) -> None:
        self.is_idle = False
        self._steps = steps
        self._worker = worker
        self._heap: list[tuple[datetime, str]] = []
        self._firing: dict[str, asyncio.Task[None]] = {}
        stream = f"{steps.prefix}/timeouts/{worker.partition}"
        self._reminders = StreamTable[Reminder](steps.log, stream, Reminder, self._remember, steps.basis.note)
        self._backlogs = [backlog_table(worker.context, partition) for partition in range(steps.parts.log.partitions)]
        self._held: set[str] = set()  # the workflow instances with a failed (parked) event in any partition
        # If true, all timeouts wait, because a failed event could belong to any workflow instance.
        self._holds_all = False
        self._waiting: dict[str, Reminder] = {}  # due timeouts that wait for a parked event
        self._shrinker = Shrinker(steps, worker.partition, worker.context.options.keep_finished)

    async def handle(self, recorded: Recorded, subjects: set[str], delivery: Delivery) -> None:
        """Run the process manager's handler for an event, if the event belongs to a workflow."""
        if (id := self._steps.rules.process_id(recorded)) is not None:
            stored = delivery.stored
            trigger = Trigger(
                stored.version,
                stored.stream,
                partition=stored.partition,
                offset=stored.offset,
                digest=Anchor.of(stored).digest,
                part=recorded.part,
                is_split=bool(recorded.part) or not recorded.is_last_part,
                parts=delivery.parts,
            )
            await self._step(id, trigger, Revealed(recorded, subjects, delivery.is_late))

    async def has_begun(self, entry: Parked) -> bool:
        """Return whether a process manager began to handle a failed (parked) event, and left that step unfinished."""
        last = (await self._steps.records.head(entry.process)).step if entry.process else None
        trigger = Trigger(entry.version, entry.stream, part=entry.part or 0)
        return last is not None and not last.done and last.trigger.id == trigger.id

    async def discard(self, entry: Parked) -> None:
        """Record a parked (failed) event as handled, without calling the process manager's handler."""
        digest = Anchor.parse(entry.anchor).digest if entry.anchor else 0
        trigger = Trigger(entry.version, entry.stream, digest=digest, part=entry.part or 0, is_split=True)
        await self._steps.discard(entry.lane, trigger, self._schedule)

    async def recover(self, start: Start) -> None:
        """Undo any workflow progress that depends on lost records.

        Each workflow instance that has run since the checkpoint is checked now. The check cannot wait for the
        instance's next event, because there may never be one.
        """
        steps = self._steps
        checked = set[str]()
        steps.is_recovering |= start.follows_loss
        await self._reminders.refresh()
        covered = {
            record.partition: record.offset + 1 for record in start.written if record.topic == short_id(steps.log)
        }
        for partition in range(steps.log.partitions):
            first = 0 if start.follows_loss else covered.get(partition, 0)
            async for _, id, step in steps.records.scan(partition, first):
                if step.trigger.partition == self._worker.partition and id not in checked:
                    if len(checked) == _CHECKED_MAX:
                        checked.clear()
                    checked.add(id)
                    await steps.check(id, self._schedule)

    async def run(self) -> None:
        """Fire timeouts as they become due, and delete the stored history of finished workflow instances.

        If the option `once` is set, handle only what is due now.
        """
        context = self._worker.context
        if context.once:
            now = self._steps.clock()
            await self._wait_for_events()
            is_repairing = any(reminder.name == REPAIR for reminder in self._reminders.values())
            # After a data loss, poll twice, because a handler that runs again may set a timeout that is already due.
            for _ in range(2 if is_repairing else 1):
                await self._poll(now)
                if self._firing:
                    await asyncio.wait(self._firing.values())
            await self._shrinker.shrink_due()
            self.is_idle = True
            return
        self._worker.spawn(self._keep_shrinking())
        while True:
            await self._poll(self._steps.clock())
            await asyncio.sleep(context.group.poll_s)

    async def _keep_shrinking(self) -> None:
        """Periodically delete the stored history of workflows that finished long enough ago."""
        while True:
            await self._shrinker.shrink_due()
            await asyncio.sleep(_SHRINK_EVERY_S)

    async def _poll(self, now: datetime) -> None:
        """Fire the timeouts that are due at `now`, after all current events have been handled."""
        await self._reminders.refresh()  # An earlier owner of the partition may have added a timeout.
        if self._waiting:
            await self._refresh_holds()
        if self._has_due(now):
            await self._wait_for_events()
            await self._refresh_holds()
            await self._fire_due(now)

    async def _wait_for_events(self) -> None:
        """Wait until all current events are handled, because one of them may cancel a due timeout."""
        context = self._worker.context
        end = context.last_offsets or await end_offsets(context.parts.log)
        while not await context.has_reached(end) or (context.once and self._worker.is_replaying):
            await asyncio.sleep(context.group.poll_s / 5)

    async def _refresh_holds(self) -> None:
        """Find the workflow instances that are blocked by a failed (parked) event.

        For all other instances, queue their postponed timeouts again.
        """
        for table in self._backlogs:
            await table.refresh()
        holds = [hold for table in self._backlogs for hold in table.values() if isinstance(hold, Hold)]
        self._held = {hold.process for hold in holds}
        held_all = self._holds_all
        self._holds_all = any(map(self._may_be_of_any_process, holds))
        if self._holds_all:
            if not held_all:
                logger.error(
                    "process manager %s: all timeouts wait, because it is unknown which process a parked event "
                    "belongs to. Replay or discard that event",
                    self._steps.name,
                )
            return
        for key in [key for key, reminder in self._waiting.items() if reminder.process not in self._held]:
            self._remember(key, self._waiting.pop(key))

    def _may_be_of_any_process(self, hold: Hold) -> bool:
        """Return whether a failed (parked) event could belong to any workflow instance.

        This happens if the user's `correlate` function could not determine the instance.
        """
        if (name := hold.unrouted_type) is None:
            return False
        codec = self._steps.parts.codec
        rules = self._steps.rules.event_rules
        known = None if name in codec.upcast else codec.class_of(name)
        return any(rule.correlate is not None for cls, rule in rules.items() if known in (None, cls))

    async def resume(self, parked: Parked) -> None:
        """Replay or discard a timeout that was set aside (parked) after a failure.

        If it fails again, it stays parked.
        """
        trigger = Trigger(parked.version, timeout=parked.timeout, partition=parked.partition)
        attempts = self._worker.attempts
        if parked.requested == "discard":
            await self._steps.discard(parked.stream, trigger, self._schedule)
        else:
            subject = msgspec.structs.replace(parked, requested="")
            call = partial(self._step, parked.stream, trigger)
            if not await attempts.deliver(subject, call, replacing=parked):
                return
        await self._remove([parked.key])
        await attempts.write(lambda: {parked.key: None})

    async def _step(self, id: str, trigger: Trigger, event: Revealed | None = None) -> None:
        """Handle one event or timeout in workflow instance `id`.

        Errors from outages and data loss are wrapped, so that they do not count as failures of the handler.
        """
        try:
            await self._steps.run(id, trigger, event, self._schedule)
        except MoldauError as error:
            if is_outage(error) or isinstance(error, EventsLost):
                raise NotHandlersFault from error
            raise

    def _has_due(self, now: datetime) -> bool:
        """Return whether a timeout is due. First rebuild the heap if it holds many cancelled timeouts."""
        if len(self._heap) > 2 * len(self._reminders) + _SPARE_ENTRIES:
            self._heap = sorted((reminder.due, key) for key, reminder in self._reminders.items())
        return bool(self._heap) and self._heap[0][0] <= now

    async def _fire_due(self, now: datetime) -> None:
        """Start a task for each due timeout.

        Postpone a timeout if its workflow is blocked by a failed (parked) event.
        """
        worker = self._worker
        while self._has_due(now):
            if len(self._firing) >= worker.context.options.buffer:
                await asyncio.wait(self._firing.values(), return_when=asyncio.FIRST_COMPLETED)
                continue
            due, key = heapq.heappop(self._heap)
            reminder = self._reminders.get(key)
            if reminder and reminder.due == due and key not in self._firing and not worker.attempts.ledger.get(key):
                if self._holds_all or reminder.process in self._held:
                    self._waiting[key] = reminder
                else:
                    self._firing[key] = worker.spawn(self._fire(key, reminder))

    async def _fire(self, key: str, reminder: Reminder) -> None:
        """Run a process manager's handler for a due timeout, and delete the stored reminder if it succeeds."""
        trigger = Trigger(
            reminder.step, timeout=reminder.name, partition=self._worker.partition, digest=reminder.digest
        )
        step = partial(self._step, reminder.process, trigger)
        call = partial(in_timeout_span, self._worker.context, reminder.name, step)
        if await self._worker.attempts.deliver(self._subject(reminder.process, reminder.name, reminder.step), call):
            await self._reminders.update(lambda: {key: None} if self._reminders.get(key) == reminder else {})
        del self._firing[key]

    async def _schedule(self, id: str, added: Mapping[str, Timeout], removed: Mapping[str, Timeout]) -> None:
        """Update a workflow instance's entries in the partition's table of pending timeouts."""
        if added:
            new = {
                self._subject(id, name, timer.step).key: Reminder(id, name, timer.step, timer.due, timer.digest)
                for name, timer in added.items()
            }
            await self._reminders.update(lambda: {key: new[key] for key in new if self._reminders.get(key) != new[key]})
        if removed:
            await self._remove([self._subject(id, name, timer.step).key for name, timer in removed.items()])

    async def _remove(self, keys: list[str]) -> None:
        await self._reminders.update(lambda: {key: None for key in keys if self._reminders.get(key)})

    def _remember(self, key: str, reminder: Reminder) -> None:
        """Add a timeout to the heap that orders the timeouts by their due time."""
        heapq.heappush(self._heap, (reminder.due, key))

    def _subject(self, id: str, name: str, step: int) -> Parked:
        """Return the entry to store if this timeout fails and is set aside (parked)."""
        return Parked(id, step, self._worker.partition, -1, "timeout", timeout=name)
