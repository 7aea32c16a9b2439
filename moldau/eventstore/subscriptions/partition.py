"""Works on one partition for as long as this process owns it.

Each stream has a queue, so its events are handled in order, beside those of other streams. The committed offset is that
of the oldest unfinished event. An event is finished when it is handled, parked, or held behind a parked one. Held
events are not stored: a replay reads them from their stream. Replays never move the offset.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import OrderedDict, deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, Protocol

from moldau.core.base.errors import MoldauError
from moldau.core.protocol.event_records import RECEIPT_PREFIX
from moldau.eventstore.errors import EventsDeleted, KeyMissing
from moldau.eventstore.events.personal import FORGOTTEN_TYPE
from moldau.eventstore.feed import require_within_log, wait_for_more
from moldau.eventstore.logs.log import StoredEvent, StreamQuery
from moldau.eventstore.logs.outages import is_outage
from moldau.eventstore.records import Recorded
from moldau.eventstore.subscriptions.attempts import Attempts
from moldau.eventstore.subscriptions.context import RunContext
from moldau.eventstore.subscriptions.parking import OWNER_KEY, Owner, Parked, ledger_of, parked_in
from moldau.eventstore.subscriptions.spans import handler_span
from moldau.eventstore.subscriptions.status import PartitionReport

logger = logging.getLogger("moldau.eventstore")

_BACKUP_EVERY_S = 60.0  # of the offset, in the parking topic
_LAST_COMMIT_S = 3.0


class Handling(Protocol):
    """What is done with the events of one partition: the part in which subscriptions and process managers differ."""

    async def handle(self, recorded: Recorded, subjects: set[str]) -> None:
        """`subjects`: those whose personal values the event contains."""

    async def discard(self, recorded: Recorded) -> None:
        """A parked event will not be delivered again."""


class Timeouts(Protocol):
    """The timeouts of one partition."""

    is_idle: bool  # those that were due at the start have been handled

    async def run(self) -> None: ...

    async def resume(self, parked: Parked) -> None:
        """Replay or discard a parked timeout."""


class PartitionWorker:
    """Runs once. Cancelling `run` lets running handlers finish for `stop_timeout_s`, and commits."""

    def __init__(self, run: RunContext, partition: int) -> None:
        self.context = run
        self.partition = partition
        self.stop_timeout_s = run.options.stop_timeout
        self._ledger = ledger_of(run.parking, run.name, run.parts.log.identity, partition)
        self.attempts = Attempts(run, self._ledger)
        self._next = 0  # the offset after the last queued event
        self._unfinished: OrderedDict[int, None] = OrderedDict()
        self._has_room = asyncio.Event()
        self._queues: dict[str, deque[Callable[[], Awaitable[None]]]] = {}
        self._held: set[str] = set()
        self._resuming: set[str] = set()  # keys of parked entries
        self._tasks: set[asyncio.Task[None]] = set()
        self._failure: asyncio.Future[BaseException] = asyncio.Future()
        self._committed = -1
        self._timeouts: Timeouts | None = None
        self.has_claimed = False

    @property
    def is_idle(self) -> bool:
        """No replay is requested or running, and no timeout was left over."""
        is_requested = bool(self._resuming) or any(each.requested for each in parked_in(self._ledger))
        return self.has_claimed and not is_requested and (self._timeouts is None or self._timeouts.is_idle)

    async def run(self, handling: Handling, timeouts: Timeouts | None, end: int | None) -> None:
        """`end`: the offset at which reading stops."""
        self._handling, self._timeouts = handling, timeouts
        await self._claim()
        self._held = {each.stream for each in parked_in(self._ledger) if each.holds_stream}
        self.has_claimed = True
        self._publish()
        self.spawn(self._read(end))
        self.spawn(self._maintain())
        if timeouts is not None:
            self.spawn(timeouts.run())
        try:
            raise await self._failure
        finally:
            await self._stop()

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """A task that ends with the worker. Its error ends the worker."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._task_done)
        return task

    def _task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None and not self._failure.done():
            self._failure.set_result(error)

    async def _claim(self) -> None:
        """Fence earlier owners, which could otherwise release a stream whose events this one is holding back.

        The commit proves membership, and the claim counts only if nobody else has claimed since before that proof.
        """
        run = self.context
        await self._ledger.refresh()
        before = self._ledger.get(OWNER_KEY)
        backup = before.offset if isinstance(before, Owner) else run.first_offsets[self.partition]
        self._next = self._committed = (await run.group.committed()).get(self.partition, backup)
        if run.last_offsets is not None:
            await require_within_log(run.parts.log, self.partition, self._next, run.last_offsets[self.partition])
        await run.group.commit(self.partition, self._next)
        claim = {OWNER_KEY: Owner(self.attempts.token, self._next)}
        await self._ledger.update(lambda: claim if self._ledger.get(OWNER_KEY) == before else {})
        self.attempts.require_ownership()

    async def _stop(self) -> None:
        try:
            await self.attempts.stop(self.stop_timeout_s)
        finally:
            self.context.offsets.pop(self.partition, None)
            self.has_claimed = False
            for task in self._tasks:
                task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=_LAST_COMMIT_S)
        try:
            async with asyncio.timeout(_LAST_COMMIT_S):
                await self._commit()
                await self._back_up()
        except (MoldauError, TimeoutError) as error:
            name, reason = self.context.name, str(error) or "timed out"
            logger.warning("subscription %s: the last commit failed, so events may repeat: %s", name, reason)

    # -- offsets

    @property
    def _offset(self) -> int:
        return next(iter(self._unfinished), self._next)

    def _publish(self) -> None:
        if self.has_claimed:
            self.context.offsets[self.partition] = self._offset

    async def _commit(self) -> None:
        if (offset := self._offset) != self._committed:
            await self.context.group.commit(self.partition, offset)
            self._committed = offset

    async def _back_up(self) -> None:
        owner = Owner(self.attempts.token, self._committed)
        await self.attempts.write(lambda: {} if self._ledger.get(OWNER_KEY) == owner else {OWNER_KEY: owner})

    async def _maintain(self) -> None:
        run, backup_due = self.context, time.monotonic() + _BACKUP_EVERY_S
        end, problem = self._next, ""
        while True:
            try:
                await self._commit()
                await self._ledger.refresh()
                end, problem = await run.parts.log.end(self.partition), ""
            except MoldauError as error:
                if not is_outage(error):
                    raise
                if not problem:
                    logger.warning("subscription %s: %s; trying again", run.name, error)
                problem = str(error)
            self.attempts.require_ownership()
            if not problem and time.monotonic() > backup_due:
                await self._back_up()
                backup_due = time.monotonic() + _BACKUP_EVERY_S
            self._queue_requests()
            run.status.partitions[self.partition] = PartitionReport(
                self._offset, max(0, end - self._offset), len(self._ledger) - 1, problem or self.attempts.problem
            )
            await asyncio.sleep(run.group.poll_s)

    # -- new events

    async def _read(self, end: int | None) -> None:
        run = self.context
        log = run.parts.log.fork()
        try:
            while end is None or self._next < end:
                page = await wait_for_more(log, self.partition, self._next)
                if page.start_offset > self._next:
                    self._deleted(f"offsets {self._next} to {page.start_offset - 1} of partition {self.partition}")
                stop = page.next_offset if end is None else min(end, page.next_offset)
                for stored in (each for each in page.events if each.offset < stop and self._is_wanted(each)):
                    while len(self._unfinished) >= run.options.buffer:
                        self._has_room.clear()
                        await self._has_room.wait()
                    self._unfinished[stored.offset] = None
                    self._next = stored.offset + 1
                    self._enqueue(stored.stream, partial(self._process, stored, page.traces.get(stored.offset, "")))
                self._next = max(self._next, stop)
                self._publish()
                await asyncio.sleep(0)  # a log in memory never suspends
        finally:
            await log.close()

    def _deleted(self, what: str) -> None:
        run = self.context
        text = f"subscription {run.name}: {what} were deleted from {run.parts.topic} before they were handled"
        if not run.skip_deleted:
            raise EventsDeleted(
                f"{text}. Restore the topic from a backup, or continue without them: skip_deleted=True, or "
                "--skip-deleted"
            )
        logger.warning("%s", text)

    def _is_wanted(self, stored: StoredEvent) -> bool:
        run = self.context
        return not stored.stream.startswith(RECEIPT_PREFIX) and run.parts.codec.may_be(stored, run.types)

    def _enqueue(self, stream: str, work: Callable[[], Awaitable[None]]) -> None:
        if stream not in self._queues:
            self._queues[stream] = deque()
            self.spawn(self._drain(stream))
        self._queues[stream].append(work)

    async def _drain(self, stream: str) -> None:
        queue = self._queues[stream]
        while queue:
            await queue.popleft()()
        del self._queues[stream]

    async def _process(self, stored: StoredEvent, trace: str) -> None:
        if stored.type == FORGOTTEN_TYPE:
            await self._outlast_readers(stored)
        if stored.stream not in self._held:
            entry = self._entry(stored, holds_stream=self.context.options.hold_stream)
            if self._ledger.get(entry.key) is None:
                is_handled = await self.attempts.deliver(entry, partial(self._handle, stored, trace))
                if not is_handled and entry.holds_stream:
                    self._held.add(stored.stream)
        del self._unfinished[stored.offset]
        self._has_room.set()
        self._publish()

    async def _outlast_readers(self, forgotten: StoredEvent) -> None:
        """A running handler may have the subject's values, and could copy them after those were deleted."""
        run = self.context
        await run.parts.reveal([forgotten])  # calls that start after this get masks
        if run.calls:
            await asyncio.wait(run.calls)

    def _entry(self, stored: StoredEvent, *, holds_stream: bool) -> Parked:
        return Parked(
            stored.stream, stored.version, self.partition, stored.offset, stored.type, holds_stream=holds_stream
        )

    async def _handle(self, stored: StoredEvent, trace: str = "") -> None:
        subjects: set[str] = set()
        recorded = await self._decode(stored, subjects)
        if type(recorded.event) in self.context.types:
            with handler_span(self.context, stored, trace):
                await self._handling.handle(recorded, subjects)

    async def _decode(self, stored: StoredEvent, subjects: set[str]) -> Recorded:
        """For each attempt anew, so that a retry does not use values that were forgotten meanwhile."""
        parts = self.context.parts
        (revealed,) = await parts.reveal([stored], subjects)
        return parts.recorded(revealed, parts.position_after(stored.stream, stored.offset + 1))

    # -- parked events

    def _queue_requests(self) -> None:
        for entry in parked_in(self._ledger):
            # An event that is yet to be read again waits, or reading would deliver it after it was discarded.
            if entry.requested and entry.key not in self._resuming and entry.offset < self._next:
                self._resuming.add(entry.key)
                self._enqueue(entry.stream, partial(self._resume, entry, self._next))

    async def _resume(self, entry: Parked, end: int) -> None:
        """Events from `end` on come after this call in the stream's queue."""
        if not entry.timeout:
            await self._replay(entry, end)
        elif self._timeouts is not None:
            await self._timeouts.resume(entry)
        self._resuming.remove(entry.key)

    async def _replay(self, entry: Parked, end: int) -> None:
        async for stored in self._parked_and_held(entry, end):
            if stored.version == entry.version and entry.requested == "discard":
                await self._discard(stored)
            elif self._is_wanted(stored):
                subject = self._entry(stored, holds_stream=entry.holds_stream)
                if not await self.attempts.deliver(subject, partial(self._handle, stored), replacing=entry):
                    return
        await self.attempts.write(lambda: {entry.key: None})
        if entry.holds_stream:
            self._held.discard(entry.stream)

    async def _discard(self, stored: StoredEvent) -> None:
        try:
            recorded = await self._decode(stored, set())
        except Exception as error:  # one that does not decode has never reached a handler
            if isinstance(error, KeyMissing) or is_outage(error):
                raise
        else:
            await self._handling.discard(recorded)

    async def _parked_and_held(self, entry: Parked, end: int) -> AsyncIterator[StoredEvent]:
        after, upto = entry.version - 1, None if entry.holds_stream else entry.version
        while after != upto:
            (page,) = await self.context.parts.log.read_streams([StreamQuery(entry.stream, after, upto)])
            is_missing = page.events[0].version != after + 1 if page.events else after < entry.version
            if is_missing:
                self._deleted(f"parked events of stream {entry.stream!r}")
            if not page.events:
                return
            for stored in page.events:
                if stored.offset >= end:
                    return
                yield stored
            after = page.events[-1].version
