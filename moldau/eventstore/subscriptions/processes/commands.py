"""Sends the commands of a process manager. A command has one outcome, however often it is sent.

A command is a transaction with a deterministic id. A rejected transaction stores nothing, so the same command could be
accepted when it is sent again. To prevent that, the rejection is written as a record with the command's id. Only one
write with that id can commit. The record with a command's outcome is called its *receipt*.

A *step* is a process manager's handling of one event. A step may be replayed after the code has changed, and its
commands must then get the same ids. Renaming a command class changes no id. Adding or removing a command affects only
the ids of commands of the same class. See `CommandKeys`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import count
from typing import Any, NamedTuple

import msgspec

from moldau.client.grouping import grouped
from moldau.core.base.decoding import prepared
from moldau.core.protocol.event_records import receipt_name
from moldau.eventstore.errors import Conflict, StreamDeleted
from moldau.eventstore.logs.log import EncodedEvent, EventLog, StoredEvent, StreamQuery, StreamWrite
from moldau.eventstore.records import CORRELATION_ID
from moldau.eventstore.store import Store
from moldau.eventstore.subscriptions.attempts import NeedsOperator
from moldau.eventstore.subscriptions.basis import Written
from moldau.eventstore.subscriptions.processes.process import Process, Sent
from moldau.eventstore.subscriptions.processes.step_log import Overtaken, digest
from moldau.eventstore.writing.receipts import RECEIPT_TYPE, Receipt
from moldau.eventstore.writing.transaction import Transaction

# The maximum number of commands in one step. It ends the loop if each rejected command causes a new command.
COMMANDS_MAX = 10_000


class _Rejected(Exception):
    def __init__(self, error: Exception) -> None:
        self.error = error


class _Receipt(Receipt, tag=RECEIPT_TYPE):
    """The record that stores a command's outcome.

    The field `cause` is a hash of the correlation id. The field `rejection` is set if the command was rejected. The
    process manager also stores a rejection in its own stream, but that copy can be lost. Without this second copy, a
    rejected command would then look like a success.
    """

    rejection: tuple[str, str] | None = None
    cause: str = ""


class Outcome(NamedTuple):
    """The final result of a command. `rejection` holds the error's name and message, if it was rejected."""

    receipt: Written
    rejection: tuple[str, str] | None = None
    stored: StoredEvent | None = None  # the record that holds the outcome, if an earlier attempt wrote it


class CommandKeys:
    """Assigns idempotency keys to a process manager's commands for one event.

    A replay of the event gives the same keys.

    Commands that are added during the iteration are included.

    A key identifies a command as, for example, "the second `Ship` command to this stream". Adding or removing commands
    of other classes therefore does not change it.

    A key contains a *label* for the command's class. The label is the class name at the time of the first send, for
    compatibility with earlier releases. A renamed class keeps its label, so a rename changes no key. The attribute
    `names` holds the (destination, label) pairs, which the caller must store.
    """

    def __init__(self, process: Process[Any], step_key: str, names: tuple[tuple[str, str], ...]) -> None:
        """Prepare the keys that identify a process manager's commands when an event is handled again."""
        self.names = names
        self._process = process
        self._step_key = step_key
        self._first_count = len(process.commands)
        self._labels: dict[tuple[str, str], str] = {}
        self._label_new_kinds()

    def __iter__(self) -> Iterator[tuple[str, Sent]]:
        """Yield (idempotency key, command) for each of the process manager's commands."""
        seen = Counter[tuple[str | None, str, str]]()
        for number, sent in enumerate(self._process.commands):
            if number == COMMANDS_MAX:
                raise RuntimeError(f"process {self._process.id!r} has sent {COMMANDS_MAX:,} commands in one step")
            if (current := self._kind(number)) not in self._labels:
                self._label_new_kinds()
            kind = (sent.to, sent.stream, self._labels[current])
            seen[kind] += 1
            yield digest(self._step_key, kind, seen[kind]), sent

    def _kind(self, number: int) -> tuple[str, str]:
        """Return the destination and the class name of the command at index `number`.

        If a rejection handler has sent the command, the destination gets the suffix "+". The suffix keeps such commands
        in a separate group, because a replay produces them only after the rejection. In a shared group, their classes
        would be missing at first, as if they had been removed from the code.
        """
        sent = self._process.commands[number]
        suffix = "" if number < self._first_count else "+"
        return digest(sent.to, sent.stream)[:12] + suffix, type(sent.command).__name__

    def _label_new_kinds(self) -> None:
        """Choose a label for each new command class, for use in idempotency keys.

        The label is the class name. For a renamed class, it is the old name.
        """
        kinds = dict.fromkeys(map(self._kind, range(len(self._process.commands))))
        current = grouped((destination, self._labels.get((destination, name), name)) for destination, name in kinds)
        stored = grouped(self.names)
        renames = {destination: _renames(stored.get(destination, []), names) for destination, names in current.items()}
        for destination, name in kinds:
            self._labels.setdefault((destination, name), renames[destination].get(name, name))
        labelled = ((destination, label) for (destination, _), label in self._labels.items())
        self.names = tuple(dict.fromkeys((*self.names, *labelled)))


def _renames(labels: list[str], names: list[str]) -> dict[str, str]:
    """Map each renamed command class to its stored old name. Raise NeedsOperator if that is ambiguous."""
    gone = [label for label in labels if label not in names]
    new = [name for name in names if name not in labels]
    renames = dict(zip(new, gone, strict=False))
    if renames and len(gone) + len(new) > 2 and [renames.get(name, name) for name in names] != labels:
        raise NeedsOperator(
            f"a step that sent {', '.join(gone)} now sends {', '.join(new)} instead, so it is unknown which "
            "commands were handled. Give the renamed classes their former names, and replay the event"
        )
    return renames


class CommandSender:
    """Sends a process manager's commands.

    A command goes to the manager's own event store by default. `targets` holds the other stores, by topic.
    """

    def __init__(self, store: Store, targets: Mapping[str, Store]) -> None:
        self._stores: dict[str | None, Store] = {**targets, store.topic: store, None: store}  # type: ignore[dict-item]
        self.logs = {target.topic: target.parts.log for target in self._stores.values()}
        self.is_private = any(target.parts.privacy is not None for target in self._stores.values())

    def store_of(self, sent: Sent) -> Store:
        if sent.to not in self._stores:
            raise LookupError(f"there is no store {sent.to!r} to send to: pass it in `targets`, or with --target")
        return self._stores[sent.to]

    async def send(self, key: str, sent: Sent, correlation_id: str) -> Outcome | Exception:
        """Send a command idempotently, and return its outcome.

        If `decide` rejects the command or its stream was deleted, return that exception. Other errors are raised.
        """

        async def handle(transaction: Transaction) -> None:
            """Handle a process manager's command. Raise _Rejected if the decider itself rejects the command."""
            try:
                await transaction.handle(sent.decider, sent.stream, sent.command)
            except Exception:
                state, _ = await transaction.load(sent.decider, sent.stream)
                try:
                    list(sent.decider.decide(sent.command, state))
                except Exception as error:  # noqa: BLE001 - a decider rejects with any exception
                    raise _Rejected(error) from None
                raise

        store = self.store_of(sent)
        id = self._id(key, sent)
        log = store.parts.log
        try:
            committed = await store.atomically(handle, id=id)
        except _Rejected as rejected:
            return rejected.error
        except StreamDeleted as error:
            return error
        outcome = await _stored_outcome(log, id, correlation_id, None, is_own=not committed.repeated)
        return outcome or await self.send(digest(key, correlation_id), sent, correlation_id)

    async def confirm_rejection(self, key: str, sent: Sent, correlation_id: str, reason: tuple[str, str]) -> Outcome:
        """Make a command's rejection final by storing it under the command's id. Return the stored outcome.

        The outcome can still be a success, because another host may already have sent the command successfully.
        """
        log = self.store_of(sent).parts.log
        id = self._id(key, sent)
        record = EncodedEvent(RECEIPT_TYPE, msgspec.json.encode(_Receipt({}, reason, digest(correlation_id))))
        with suppress(Conflict):
            await log.commit([StreamWrite(receipt_name(log.partition_of(id), id), 0, [record])], {}, id)
        outcome = await _stored_outcome(log, id, correlation_id, reason)
        return outcome or await self.confirm_rejection(digest(key, correlation_id), sent, correlation_id, reason)

    async def earlier_outcome(self, key: str, sent: Sent, correlation_id: str) -> Outcome | None:
        """Return the stored outcome of a command, or None if it has not been sent."""
        try:
            outcome = await _stored_outcome(self.store_of(sent).parts.log, self._id(key, sent), correlation_id, None)
        except Overtaken:
            return None
        return outcome or await self.earlier_outcome(digest(key, correlation_id), sent, correlation_id)

    def _id(self, key: str, sent: Sent) -> str:
        """Derive a command id that hashes to the same partition as the command's stream.

        The command's events and the record of its outcome can then be written as one batch.
        """
        log = self.store_of(sent).parts.log
        partition = log.partition_of(sent.stream)
        return next(id for id in (digest(key, salt) for salt in count()) if log.partition_of(id) == partition)


async def _stored_outcome(
    log: EventLog, id: str, correlation_id: str, reason: tuple[str, str] | None, *, is_own: bool = False
) -> Outcome | None:
    """Read a command's outcome from its receipt, which is the record stored under the command's id.

    Raise Overtaken if there is no receipt.

    Return None if the receipt has another correlation id, and so belongs to another event's command. This can happen
    after the log has lost an event: a new event reuses the lost event's stream and version, so its commands get the
    same ids as the lost event's commands.
    """
    name = receipt_name(log.partition_of(id), id)
    (page,) = await log.read_streams([StreamQuery(name, limit=1)])
    if not page.version:
        raise Overtaken
    if not page.events:
        return Outcome(Written.to(log, 0, name, 1, ""), reason)
    written = Written.to(log, page.events[0].offset, name, 1, page.events[0].id)
    if is_own:
        return Outcome(written)
    receipt = msgspec.json.decode(page.events[0].data, type=prepared(_Receipt))
    if receipt.cause not in ("", digest(correlation_id)):
        return None
    for stream, version in receipt.versions.items():
        (result,) = await log.read_streams([StreamQuery(stream, version - 1, version)])
        for event in result.events:
            if msgspec.json.decode(event.metadata or b"{}").get(CORRELATION_ID, correlation_id) != correlation_id:
                return None
    return Outcome(written, None if receipt.versions else receipt.rejection or reason, page.events[0])
