"""Many transactions of one store at once, which then start from each other's results."""

from __future__ import annotations

import asyncio
from random import Random
from typing import Any

from moldau.eventstore import Store
from tests.support.apps import bank
from tests.support.apps.event_store_connections import Run

ACCOUNTS = 6


def test_two_busy_stores_keep_a_serial_order(run: Run) -> None:
    done, refused = set[str](), set[str]()

    async def write(store: Store, name: str) -> None:
        random = Random(name)
        for id in (f"{name}-{number}" for number in range(3)):
            transfer = bank.Transfer.draw(random, ACCOUNTS)
            try:
                first = await store.atomically(transfer, id=id)
            except bank.Overdrawn:
                refused.add(id)
            else:
                assert await store.atomically(transfer, id=id) == first._replace(repeated=True)
                done.add(id)

    async def case(logs: Any) -> None:
        async with Store("bank", bank.EVENTS, log=logs()) as one, Store("bank", bank.EVENTS, log=logs()) as other:
            await bank.open_accounts(one, ACCOUNTS)
            await asyncio.gather(*(write(one if number % 8 else other, f"w{number}") for number in range(16)))
            events = [each for name in map(bank.account, range(ACCOUNTS)) async for each in one.read(name)]
        assert done
        assert bank.problems(events, ACCOUNTS, done, refused) == []

    run(case, partitions=1)
