"""Runs the steps of processes, each with one effect although deliveries repeat and hosts race.

Commands are not stored. The handlers are pure, so whoever finds an unfinished step derives its commands again from the
trigger, and finishes it before starting another. The same lets a state be rebuilt, with masks, after forgetting.
Nothing about a process is kept in memory between steps.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from typing import Any, NamedTuple

from msgspec import structs

from moldau.eventstore.errors import Conflict, EventsDeleted
from moldau.eventstore.events.metadata import event_context
from moldau.eventstore.logs.log import EventLog, StreamQuery
from moldau.eventstore.parts import StoreParts
from moldau.eventstore.records import CAUSATION_ID, CORRELATION_ID, Recorded
from moldau.eventstore.states.state_types import personal_markers
from moldau.eventstore.subscriptions.processes.commands import CommandSender, keyed_commands
from moldau.eventstore.subscriptions.processes.process import Process, Rejection
from moldau.eventstore.subscriptions.processes.rules import ProcessRules
from moldau.eventstore.subscriptions.processes.step_log import Step, Timeout, Trigger, decode_step, digest, encode_step
from moldau.eventstore.writing.arguments import new_id
from moldau.eventstore.writing.write_queues import WriteQueues
from moldau.worker.failures import printable

# Called with a process id, and its timeouts that were set and that were removed.
Schedule = Callable[[str, Mapping[str, Timeout], Mapping[str, Timeout]], Awaitable[None]]


class Revealed(NamedTuple):
    recorded: Recorded
    subjects: set[str]


class _Overtaken(Exception):
    """Another host has appended to the process's stream."""


@dataclass(eq=False)
class ProcessSteps:
    name: str
    rules: ProcessRules[Any]
    parts: StoreParts
    log: EventLog
    sender: CommandSender
    clock: Callable[[], datetime]

    def __post_init__(self) -> None:
        self.prefix = f"{self.name}/{self.parts.log.identity}"
        self._queues = WriteQueues()
        markers = personal_markers(self.rules.event_rules.keys() & self.parts.codec.personal_types)
        self._markers = digest(markers)[:16] if markers else ""

    async def run(self, id: str, trigger: Trigger, event: Revealed | None, schedule: Schedule) -> None:
        """Handle a trigger, unless it was handled, its timeout is no longer set, or the process has finished."""
        async with self._queues.take(id):
            while True:
                last, version, is_handled = await self._head(id, trigger)
                if is_handled:
                    return
                with suppress(_Overtaken):
                    if last is not None and not last.done:
                        await self._finish(id, last, version, None, schedule, is_stored=True)
                        continue
                    if (step := self._next_step(last, trigger)) is not None:
                        await self._finish(id, step, version, event, schedule, is_stored=False)
                    return

    async def discard(self, id: str, trigger: Trigger) -> None:
        """Remove a timeout. Abandon the trigger's step if it has begun, so that it blocks the process no longer."""
        async with self._queues.take(id):
            while True:
                last, version, _ = await self._head(id, trigger)
                if last is not None and last.done and trigger.timeout:
                    last = self._next_step(last, trigger)
                if last is None or last.done or last.trigger != trigger:
                    return
                timeouts = {name: each for name, each in last.timeouts.items() if name != trigger.timeout}
                abandoned = structs.replace(last, done=True, discarded=True, timeouts=timeouts)
                with suppress(_Overtaken):
                    await self._append(id, abandoned, version)

    async def load(self, id: str) -> Process[Any] | None:
        """The process after its last finished step."""
        last, _, _ = await self._head(id, None)
        if last is None:
            return None
        state, _ = await self._state(id, last, last.number if last.done else last.number - 1)
        timeouts = {name: each.due for name, each in last.timeouts.items()}
        return Process(id, state, last.now, timeouts, finished=last.finished)

    def _next_step(self, last: Step | None, trigger: Trigger) -> Step | None:
        if last is None:
            return None if trigger.timeout else Step(1, trigger, self.clock())
        timeout = last.timeouts.get(trigger.timeout)
        if last.finished or (trigger.timeout and (timeout is None or timeout.step != trigger.version)):
            return None
        now = self.clock() if timeout is None else max(self.clock(), timeout.due)
        return Step(
            last.number + 1,
            trigger,
            now,
            state=last.state,
            sealed=last.sealed,
            timeouts=last.timeouts,
            markers=last.markers,
        )

    async def _finish(
        self, id: str, step: Step, version: int, event: Revealed | None, schedule: Schedule, *, is_stored: bool
    ) -> None:
        state, subjects = await self._state(id, step, step.number - 1)
        process = Process(id, state, step.now, {name: each.due for name, each in step.timeouts.items()})
        cause = await self._trigger(process, step, event, subjects)
        self.rules.encode_state(process.state)  # what is sure to fail does so before any effect
        for sent in process.commands:
            self.sender.store_of(sent)
        # A timeout is scheduled before its step is done. If it is due at once, its check must find that step.
        if not is_stored and (process.commands or _timeouts(process, step, cause)[1]):
            version = await self._append(id, step, version)
        with event_context(None, **cause):
            step, version = await self._send_commands(process, step, version)
        timeouts, added = _timeouts(process, step, cause)
        await schedule(id, added, {})
        plain, sealed = self.rules.encode_state(process.state), b""
        if subjects and self.parts.privacy is not None:
            plain, sealed = b"", await self.parts.privacy.seal(subjects, plain) or b""
        done = structs.replace(
            step,
            done=True,
            state=plain.decode(),
            sealed=sealed,
            timeouts=timeouts,
            finished=process.finished,
            markers=self._markers,
        )
        await self._append(id, done, version)
        await schedule(id, {}, {name: each for name, each in step.timeouts.items() if timeouts.get(name) != each})

    async def _trigger(
        self, process: Process[Any], step: Step, event: Revealed | None, subjects: set[str]
    ) -> dict[str, str]:
        """Call the trigger's handler, and return the metadata for its commands."""
        trigger = step.trigger
        if trigger.timeout:
            process.timeouts.setdefault(trigger.timeout, step.now)  # in a rebuild, the handlers may have changed
            self.rules.expire(process, trigger.timeout)
            own = f"{self.name}/{process.id}/{trigger.timeout}"
            timeout = step.timeouts.get(trigger.timeout)
            return {CORRELATION_ID: timeout.correlation_id if timeout else own, CAUSATION_ID: own}
        recorded, used = event or await self._read_event(trigger)
        subjects |= used
        self.rules.apply(process, recorded)
        return {CORRELATION_ID: recorded.correlation_id, CAUSATION_ID: recorded.event_id}

    async def _send_commands(self, process: Process[Any], step: Step, version: int) -> tuple[Step, int]:
        for key, sent in keyed_commands(process, self._step_key(process.id, step)):
            if key not in step.rejections:
                error = await self.sender.send(key, sent)
                if error is None:
                    continue
                if not self.rules.handles(sent, error):
                    raise error
                # Stored first: a host to which the confirmed rejection looks like a success then fails to append.
                reason = (type(error).__name__, "" if self.sender.is_private else printable(str(error)))
                step = structs.replace(step, rejections={**step.rejections, key: reason})
                version = await self._append(process.id, step, version)
            if await self.sender.confirm_rejection(key, sent):
                self.rules.apply_rejection(process, Rejection(sent.command, sent.stream, *step.rejections[key]))
            else:
                step = structs.replace(step, rejections={k: v for k, v in step.rejections.items() if k != key})
        return step, version

    async def _state(self, id: str, step: Step, number: int) -> tuple[Any, set[str]]:
        """The state that a record holds, which is the one after step `number`, and its subjects."""
        data, subjects = step.state.encode(), frozenset[str]()
        if step.sealed and self.parts.privacy is not None:
            await self.parts.privacy.keyring.refresh()
            data, subjects = await self.parts.privacy.unseal(step.sealed) or (b"", subjects)
        if data and step.markers == self._markers:
            with suppress(ValueError):  # the state's type has changed
                return self.rules.decode_state(data), set(subjects)
        return await self._rebuild(id, number)

    async def _rebuild(self, id: str, number: int) -> tuple[Any, set[str]]:
        process, subjects, after = self.rules.start(id), set[str](), 0
        while number:
            (page,) = await self.log.read_streams([StreamQuery(self._stream(id), after)])
            if not page.events or page.events[0].version != after + 1:
                raise EventsDeleted(f"the state of process {id!r} cannot be rebuilt: its first steps were deleted")
            for step in map(decode_step, page.events):
                if step.done and not step.discarded:
                    process.now, process.commands, process.finished = step.now, [], False
                    await self._trigger(process, step, None, subjects)
                    for key, sent in keyed_commands(process, self._step_key(id, step)):
                        if reason := step.rejections.get(key):
                            self.rules.apply_rejection(process, Rejection(sent.command, sent.stream, *reason))
                if step.done and step.number == number:
                    return process.state, subjects
            after = page.events[-1].version
        return process.state, subjects

    async def _read_event(self, trigger: Trigger) -> Revealed:
        parts, subjects = self.parts, set[str]()
        (page,) = await parts.log.read_streams([StreamQuery(trigger.stream, trigger.version - 1, trigger.version)])
        if not page.events:
            raise EventsDeleted(
                f"a process needs version {trigger.version} of stream {trigger.stream!r}: it is deleted"
            )
        (stored,) = await parts.reveal(page.events, subjects)
        return Revealed(parts.recorded(stored, parts.position_after(stored.stream, stored.offset + 1)), subjects)

    async def _head(self, id: str, trigger: Trigger | None) -> tuple[Step | None, int, bool]:
        """The last record, its version, and whether the trigger was handled."""
        query = StreamQuery(self._stream(id), limit=1, backwards=True, id="" if trigger is None else trigger.id)
        (page,) = await self.log.read_streams([query])
        return decode_step(page.events[0]) if page.events else None, page.version, page.found is not None

    async def _append(self, id: str, step: Step, version: int) -> int:
        try:
            await self.log.append(
                self._stream(id), [encode_step(step)], version, step.trigger.id if step.done else new_id()
            )
        except Conflict:
            raise _Overtaken from None
        return version + 1

    def _stream(self, id: str) -> str:
        return f"{self.prefix}/process/{id}"

    def _step_key(self, id: str, step: Step) -> str:
        return digest(self._stream(id), step.trigger.id)


def _timeouts(
    process: Process[Any], step: Step, cause: Mapping[str, str]
) -> tuple[dict[str, Timeout], dict[str, Timeout]]:
    """The timeouts after a step, and those of them that it has set."""
    kept = {
        name: each
        for name, each in step.timeouts.items()
        if process.timeouts.get(name) == each.due and name != step.trigger.timeout
    }
    added = {
        name: Timeout(due, step.number, cause[CORRELATION_ID])
        for name, due in process.timeouts.items()
        if name not in kept
    }
    return {**kept, **added}, added
