"""Tests of the rules and the view. They need no broker."""

import asyncio
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from accounts import EVENTS, Deposit, Rejected, Withdraw, Withdrawn, account, decide
from views import balances

from moldau.eventstore import MemoryLog, Store


def test_an_account_cannot_be_overdrawn() -> None:
    assert decide(Withdraw(100), 100) == [Withdrawn(100)]
    with pytest.raises(Rejected):
        decide(Withdraw(101), 100)


def test_a_repeated_command_changes_the_view_once(tmp_path: Path) -> None:
    async def run() -> None:
        async with Store("accounts", EVENTS, log=MemoryLog()) as store:
            await store.handle(account, "ann", Deposit(500))
            for _ in range(2):
                await store.handle(account, "ann", Withdraw(200), id="withdrawal-1")
            await balances.run(store, f"sqlite:///{tmp_path}/view.db", once=True)

    asyncio.run(run())
    with closing(sqlite3.connect(tmp_path / "view.db")) as database:
        assert database.execute("select account, cents from balances").fetchall() == [("ann", 300)]
