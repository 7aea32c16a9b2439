"""After any of their topics or offsets are restored, subscriptions and processes are right or stop."""

from __future__ import annotations

import asyncio
import uuid
from itertools import combinations
from random import Random
from typing import Any

import pytest

from moldau.eventstore import MemoryLog, ProcessManager, Store
from moldau.eventstore.errors import EventsLost
from tests.support.apps.event_store_connections import connection_to
from tests.support.apps.subscription_shop import EVENTS, Approved, Deposit, Noted, Requested, accounts, transfers
from tests.support.apps.subscription_trails import (
    PARTS,
    amounts,
    at,
    back_up,
    collector,
    note,
    trail,
    trails,
    with_store,
)
from tests.support.brokers.process import BrokerProcess
from tests.support.waiting import async_wait_until
from tests.support.wire.topic_admin import delete_records

SUBSETS = [subset for size in range(1, 5) for subset in combinations(PARTS, size)]


async def recover(subscriber: Any, store: Store, **arguments: Any) -> None:
    """Run it. If it stops, check that a restart stops too, and do what the message says."""
    try:
        await subscriber.run(store, once=True, **arguments)
    except EventsLost:
        with pytest.raises(EventsLost, match="skip_deleted=True"):
            await subscriber.run(store, once=True, **arguments)
        await subscriber.run(store, once=True, skip_deleted=True, **arguments)
    await subscriber.run(store, once=True, **arguments)


@pytest.mark.parametrize("parts", [parts for parts in SUBSETS if "processes" not in parts], ids="+".join)
def test_a_subscription_gets_every_event_that_exists(parts: tuple[str, ...]) -> None:
    async def case(store: Store) -> None:
        seen: list[str] = []
        await note(store, "a", "a1")
        await collector([]).run(store, once=True)
        restore = back_up(store, "notes")
        await note(store, "a", "a2 a3")
        await collector([], {"a2"}).run(store, once=True)
        restore(*parts)
        await note(store, "a", "a4 a5 a6")
        if "events" not in parts:
            await collector([]).replay(store)
        await recover(collector(seen), store)
        assert seen == [recorded.event.text async for recorded in store.read("a", after=1)]

    with_store(case)


@pytest.mark.slow
@pytest.mark.parametrize("parts", SUBSETS, ids="+".join)
def test_transfers_move_their_money_once(parts: tuple[str, ...]) -> None:
    async def case(store: Store) -> None:
        await store.handle(accounts, "a", Deposit(100))
        await store.append("t1", [Requested("a", "b", 1)])
        await transfers().run(store, once=True, clock=at(0))
        await store.append("t2", [Requested("a", "b", 2), Approved("t2")])
        restore = back_up(store, "transfers")
        await store.append("t1", [Approved("t1")])
        await store.append("t3", [Requested("a", "b", 500)])
        await store.append("t4", [Requested("a", "b", 4)])
        await transfers().run(store, once=True, clock=at(0))
        await transfers().run(store, once=True, clock=at(2))
        await store.append("t4", [Approved("t4")])  # too late
        restore(*parts)
        if "events" in parts:
            await store.append("t3", [Requested("a", "b", 8), Approved("t3")])
        await recover(transfers(), store, clock=at(3))
        balances = [sum(await amounts(store, name)) for name in ("a", "b", "refusals")]
        assert balances == ([90, 10, 0] if "events" in parts else [97, 3, 1])
        assert await transfers().parked(store) == []

    with_store(case)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.prove) for seed in range(1, 60))])
def test_processes_equal_a_fold_after_repeated_restores(seed: int) -> None:
    async def case(store: Store) -> None:
        random = Random(seed)
        broken = set[str]()
        manager = trails(broken)
        restore = back_up(store, "trails")
        for number in range(60):
            await note(store, random.choice("uvwxyz"), text := f"{random.choice('ab')}{number}{'$' * (number % 2)}")
            match random.randrange(12):
                case 0:
                    restore = back_up(store, "trails")
                case 1:
                    restore(*random.choice(SUBSETS))
                    restore = back_up(store, "trails")
                case 2:
                    broken.add(text)
                case 3:
                    broken.clear()
                    await manager.replay(store)
                case 4 | 5:
                    await recover(manager, store)
        broken.clear()
        await manager.replay(store)
        await recover(manager, store)
        partition_of = store.parts.log.partition_of
        partitions = {
            recorded.event.text: partition_of(recorded.stream)
            async for recorded in store.read_all()
            if isinstance(recorded.event, Noted)
        }
        for text in partitions:
            assert await amounts(store, text) == [1] * text.count("$")
        for id in "ab":
            seen = sorted((await trail(store, id)).split(), key=partitions.__getitem__)
            assert seen == [text for text in partitions if text[0] == id]

    with_store(case, partitions=2)


def test_a_running_subscription_stops_and_stores_the_stop() -> None:
    async def case(store: Store) -> None:
        seen: list[str] = []
        restore = back_up(store, "notes")
        task = asyncio.create_task(collector(seen).run(store))
        await note(store, "a", "a1")
        await async_wait_until(lambda: seen)
        restore(*PARTS)
        await note(store, "a", "a2 a3")
        for run in task, collector(seen).run(store, once=True):
            with pytest.raises(EventsLost, match="shop-0 no longer has the events"):
                await run
        await collector(seen).run(store, once=True, skip_deleted=True)
        assert seen == ["a1", "a2", "a3"]

    with_store(case)


@pytest.mark.parametrize("parts", [("events",), PARTS])
def test_a_new_event_at_a_lost_version_sends_its_own_command(parts: tuple[str, ...]) -> None:
    manager = ProcessManager[Any]("p")
    manager.on(Noted)(lambda process, seen: process.send(accounts, "a", Deposit(int(seen.event.text)), to="bank"))

    async def case(store: Store) -> None:
        async with Store("bank", EVENTS, log=MemoryLog()) as bank:
            restore = back_up(store, "p")
            for amount in "12":
                await note(store, "x", amount)
                await recover(manager, store, targets=[bank])
                restore(*parts)
            assert await amounts(bank, "a") == [1, 2]

    with_store(case)


@pytest.mark.external
def test_a_stream_that_starts_again_on_kafka_is_handled(store_kafka: BrokerProcess) -> None:
    async def main() -> None:
        topic = f"shop-{uuid.uuid4().hex[:8]}"
        server = f"127.0.0.1:{store_kafka.port}"
        for texts in "a1 a2", "a3 a4 a5":
            async with Store(topic, EVENTS, bootstrap_servers=server) as store:
                await store.append("x", [Noted(text) for text in texts.split()], expected=0)
                await trails().run(store, once=True)
                (end,), seen = (await store.end()).offsets, await trail(store, "a")
            await asyncio.to_thread(delete_records, connection_to(store_kafka.port), {(topic, 0): end})
        assert seen == "a1 a2 a3 a4 a5"

    asyncio.run(main())
