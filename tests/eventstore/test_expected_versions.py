"""A command can name the version that its sender has seen."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from moldau.eventstore import Conflict, Decider, MemoryLog, Store, SyncStore, SyncTransaction
from tests.support.apps.accounts import ACCOUNTS, EVENTS, Account, Deposit, Deposited, Opened
from tests.support.apps.event_store_connections import Logs, Run


def test_a_stale_command_is_not_decided_unless_it_is_a_repeat() -> None:
    with SyncStore("accounts", EVENTS, log=MemoryLog()) as store:
        with pytest.raises(Conflict, match="version 0, not 1"):  # `decide` would raise Refused
            store.handle(ACCOUNTS, "a", Deposit(5), expected=1)
        store.append("a", [Opened("Ann")])
        for _ in range(2):
            assert store.handle(ACCOUNTS, "a", Deposit(0), expected=1, id="no-events").version == 1
            assert store.handle(ACCOUNTS, "a", Deposit(5), expected=1, id="five").version == 2
        for stale in (0, 1, 3):
            with pytest.raises(Conflict, match=f"version 2, not {stale}"):
                store.handle(ACCOUNTS, "a", Deposit(0), expected=stale, id="new")
        assert store.load(ACCOUNTS, "a") == (Account("Ann", 5), 2)


def test_one_of_two_racing_commands_wins(run: Run) -> None:
    async def case(logs: Logs) -> None:
        async with Store("accounts", EVENTS, log=logs()) as one, Store("accounts", EVENTS, log=logs()) as other:
            await one.append("a", [Opened("Ann")])
            rivals = [store.handle(ACCOUNTS, "a", Deposit(5), expected=1) for store in (one, other)]
            outcomes = await asyncio.gather(*rivals, return_exceptions=True)
            assert sorted(type(outcome).__name__ for outcome in outcomes) == ["Appended", "Conflict"]
            repeats = [store.handle(ACCOUNTS, "a", Deposit(1), expected=2, id="same") for store in (one, other)]
            assert [appended.version for appended in await asyncio.gather(*repeats)] == [3, 3]
            assert await one.load(ACCOUNTS, "a") == (Account("Ann", 6), 3)

    run(case)


def test_a_version_is_not_trusted_if_events_were_lost_during_the_command() -> None:
    log = MemoryLog()

    def decide(*_: object) -> list[Deposited]:
        log.history = 1
        return [Deposited(1)]

    with SyncStore("accounts", EVENTS, log=log) as store, pytest.raises(Conflict, match="has lost events"):
        store.handle(Decider(Account, decide, ACCOUNTS.evolve), "a", None, expected=0)


def test_a_transaction_counts_its_own_events() -> None:
    def deposit(transaction: SyncTransaction) -> None:
        transaction.append("a", [Opened("Ann")])
        transaction.handle(ACCOUNTS, "a", Deposit(5), expected=1)

    with SyncStore("accounts", EVENTS, log=MemoryLog()) as store:
        store.atomically(deposit, id="first")
        assert store.atomically(deposit, id="first").repeated
        with pytest.raises(Conflict, match="version 3, not 1"):
            store.atomically(deposit)
        assert store.load(ACCOUNTS, "a") == (Account("Ann", 5), 2)


@pytest.mark.parametrize("expected", ['"1"', -1, True])
def test_an_expected_version_must_be_a_version(expected: Any) -> None:
    with SyncStore("accounts", EVENTS, log=MemoryLog()) as store:
        with pytest.raises(ValueError, match="must be a version"):
            store.handle(ACCOUNTS, "a", Deposit(5), expected=expected)
        with pytest.raises(ValueError, match="must be a version"):
            store.atomically(lambda transaction: transaction.handle(ACCOUNTS, "a", Deposit(5), expected=expected))
