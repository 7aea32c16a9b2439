"""A small domain for tests of subscriptions and process managers. Child processes import it too."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager
from datetime import timedelta
from typing import Any

import msgspec

from moldau.eventstore import Decider, Process, ProcessManager, Recorded, Rejection, Subscription


class Noted(msgspec.Struct, frozen=True, tag="noted"):
    text: str = ""


class Requested(msgspec.Struct, frozen=True, tag="requested"):
    source: str
    target: str
    amount: int
    wait_s: float = 3600


class Approved(msgspec.Struct, frozen=True, tag="approved"):
    transfer: str


class Changed(msgspec.Struct, frozen=True, tag="changed"):
    amount: int


class Withdraw(msgspec.Struct, frozen=True):
    amount: int


class Deposit(msgspec.Struct, frozen=True):
    amount: int


class Refused(Exception):
    pass


class Transfer(msgspec.Struct):
    request: Requested | None = None
    refusal: str = ""


EVENTS = [Noted, Requested, Approved, Changed]


def _decide(command: Withdraw | Deposit, balance: int) -> list[Changed]:
    change = command.amount if isinstance(command, Deposit) else -command.amount
    if balance + change < 0:
        raise Refused("not enough money")
    return [Changed(change)]


accounts = Decider[Withdraw | Deposit, int](int, _decide, lambda balance, event: balance + event.amount)


def transfers(**options: Any) -> ProcessManager[Transfer]:
    """Takes the money at once. It goes to the target on approval, and back to the source after the timeout."""
    manager = ProcessManager("transfers", Transfer, **options)

    @manager.on(Requested)
    def requested(process: Process[Transfer], recorded: Recorded) -> None:
        request = process.state.request = recorded.event
        process.send(accounts, request.source, Withdraw(request.amount))
        process.set_timeout("approval", timedelta(seconds=request.wait_s))

    @manager.on(Approved, correlate=lambda recorded: recorded.event.transfer)
    def approved(process: Process[Transfer], _recorded: Recorded) -> None:
        assert process.state.request
        process.send(accounts, process.state.request.target, Deposit(process.state.request.amount))
        process.finish()

    @manager.on_timeout("approval")
    def expired(process: Process[Transfer]) -> None:
        assert process.state.request
        process.send(accounts, process.state.request.source, Deposit(process.state.request.amount))
        process.finish()

    @manager.on_rejected(Withdraw, errors=Refused)
    def refused(process: Process[Transfer], rejection: Rejection) -> None:
        process.state.refusal = rejection.message
        process.send(accounts, "refusals", Deposit(1))
        process.finish()

    return manager


@asynccontextmanager
async def running(work: Awaitable[None]) -> AsyncIterator[asyncio.Future[None]]:
    """Cancels it at the end, and raises its error if it has failed."""
    task = asyncio.ensure_future(work)
    try:
        yield task
    finally:
        task.cancel()
        await asyncio.wait([task])
        if not task.cancelled():
            task.result()


# For the command line.
manager = transfers()
notes = Subscription("notes", retries=0)


@notes.on(Noted)
def note(recorded: Recorded) -> None:
    if recorded.event.text and not os.path.exists(recorded.event.text):
        raise ValueError("not yet")
    with open("notes.txt", "a") as file:
        file.write(f"{recorded.event_id}\n")
