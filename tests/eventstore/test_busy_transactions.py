"""Many transactions of one store at once, which then start from each other's results."""

from __future__ import annotations

import asyncio
from random import Random
from typing import Any

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.events.async_topic import TopicIdChanged
from moldau.eventstore import Decider, Store, StoreError
from moldau.eventstore.writing.transaction_cache import BUSY
from tests.support.apps import bank
from tests.support.apps.accounts import EVENTS, Deposited
from tests.support.apps.event_store_connections import Run
from tests.support.wire.topic_admin import delete_records

ACCOUNTS = 6


@pytest.mark.slow
def test_two_busy_stores_keep_a_serial_order(run: Run) -> None:
    done = set[str]()
    refused = set[str]()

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


@pytest.mark.parametrize("backend", ["native", pytest.param("kafka", marks=pytest.mark.external)])
def test_a_guess_does_not_outlive_its_events(run: Run, backend: str) -> None:
    totals = Decider[int, int](int, lambda amount, total: [Deposited(total + amount)], lambda _, event: event.amount)

    async def start_again(log: Any, total: int, version: int) -> None:
        async with Store("t", EVENTS, log=log) as other:
            await other.append("a", [Deposited(total)] * version, expected=0)

    async def case(logs: Any) -> None:
        log = logs()
        async with Store("t", EVENTS, log=log) as store:
            store._writer.transactions.running = BUSY
            await store.atomically(lambda tx: tx.handle(totals, "a", 5))
            assert store._writer.transactions.guess(totals, "a", 0) is not None

            await asyncio.to_thread(delete_records, log.connection, {(log._topic.name, 0): -1})
            if backend == "native":  # only Moldau knows the version of a trimmed stream
                with pytest.raises(StoreError, match="were deleted"):
                    await store.atomically(lambda tx: tx.handle(totals, "a", 1))
            else:
                await start_again(logs(), 100, 1)
                await store.atomically(lambda tx: tx.handle(totals, "a", 1))
                assert await store.load(totals, "a") == (101, 2)

            await asyncio.to_thread(Admin(log.connection).delete_topic, log._topic.name)
            await start_again(logs(), 200, 2)
            with pytest.raises(TopicIdChanged):
                await store.atomically(lambda tx: tx.handle(totals, "a", 1))

    run(case, partitions=1)
