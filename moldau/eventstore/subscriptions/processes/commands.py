"""Sends the commands of processes, so that each has one outcome however often and wherever it is sent.

A command is a transaction with a deterministic id. A rejection stores nothing, so a repeat could be accepted. It is
made final by an empty transaction with the same id: only one of the two can commit.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import count
from typing import Any

from moldau.eventstore.store import Store
from moldau.eventstore.subscriptions.processes.process import Process, Sent
from moldau.eventstore.subscriptions.processes.step_log import digest
from moldau.eventstore.writing.transaction import Transaction

COMMANDS_MAX = 10_000  # of one step, which ends a loop of rejections


class _Rejected(Exception):
    def __init__(self, error: Exception) -> None:
        self.error = error


def keyed_commands(process: Process[Any], step_key: str) -> Iterator[tuple[str, Sent]]:
    """The commands, also those added meanwhile. A key survives a fix that adds or removes commands of other kinds."""
    seen = Counter[tuple[str | None, str, str]]()
    for number, sent in enumerate(process.commands):
        if number == COMMANDS_MAX:
            raise RuntimeError(f"process {process.id!r} has sent {COMMANDS_MAX:,} commands in one step")
        kind = (sent.to, sent.stream, type(sent.command).__name__)
        seen[kind] += 1
        yield digest(step_key, kind, seen[kind]), sent


class CommandSender:
    """`targets`: the other stores, by topic."""

    def __init__(self, store: Store, targets: Mapping[str, Store]) -> None:
        self._stores: dict[str | None, Store] = {**targets, store.topic: store, None: store}  # type: ignore[dict-item]
        self.is_private = any(each.parts.privacy is not None for each in self._stores.values())

    def store_of(self, sent: Sent) -> Store:
        if sent.to not in self._stores:
            raise LookupError(f"there is no store {sent.to!r} to send to: pass it in `targets`, or with --target")
        return self._stores[sent.to]

    async def send(self, key: str, sent: Sent) -> Exception | None:
        """The error if `decide` raised one. Other errors are raised."""

        async def handle(transaction: Transaction) -> None:
            try:
                await transaction.handle(sent.decider, sent.stream, sent.command)
            except Exception:
                state, _ = await transaction.load(sent.decider, sent.stream)
                try:
                    list(sent.decider.decide(sent.command, state))
                except Exception as error:  # noqa: BLE001 - a decider rejects with any exception
                    raise _Rejected(error) from None
                raise

        try:
            await self.store_of(sent).atomically(handle, id=self._id(key, sent))
        except _Rejected as rejected:
            return rejected.error
        return None

    async def confirm_rejection(self, key: str, sent: Sent) -> bool:
        """False if another process has had the command accepted meanwhile."""

        async def nothing(_transaction: Transaction) -> None:
            """Only the id is stored."""

        return not (await self.store_of(sent).atomically(nothing, id=self._id(key, sent))).versions

    def _id(self, key: str, sent: Sent) -> str:
        """An id whose receipt falls into the stream's partition, which makes the commit a single batch."""
        log = self.store_of(sent).parts.log
        partition = log.partition_of(sent.stream)
        return next(id for id in (digest(key, each) for each in count()) if log.partition_of(id) == partition)
