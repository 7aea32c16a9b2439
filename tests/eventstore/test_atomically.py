"""What `atomically` promises on every log."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

import pytest

from moldau.eventstore import Conflict, Decider, MemoryLog, Store, Transaction
from tests.support.apps.accounts import ACCOUNTS, EVENTS, Account, Deposit, Deposited, Opened, Refused
from tests.support.apps.event_store_connections import Logs, Run

COUNT = Decider[Any, int](int, lambda _command, _count: [Deposited(1)], lambda count, _: count + 1)
A, B = "acc-1", "acc-2"

both_layouts = pytest.mark.parametrize("partitions", [1, 3])


async def transfer(tx: Transaction, target: str = B) -> str:
    await tx.handle(ACCOUNTS, A, Deposit(-5))
    await tx.handle(ACCOUNTS, target, Deposit(5))
    return "done"


async def open_accounts(store: Store) -> None:
    for name in (A, B):
        await store.append(name, [Opened("Ann"), Deposited(10)], expected=0)


async def balances(store: Store) -> list[int]:
    return [(await store.load(ACCOUNTS, name))[0].balance for name in (A, B)]


def test_the_accounts_are_in_different_partitions() -> None:
    assert MemoryLog(3).partition_of(A) != MemoryLog(3).partition_of(B)


@both_layouts
def test_a_transfer_happens_entirely_and_once(run: Run, partitions: int) -> None:
    async def case(logs: Logs) -> None:
        async with Store("t", EVENTS, log=logs()) as store, Store("t", EVENTS, log=logs()) as other:
            await open_accounts(store)
            with pytest.raises(Refused):
                await store.atomically(partial(transfer, target="nobody"), id="t-1")
            assert await balances(other) == [10, 10]
            first = await store.atomically(transfer, id="t-1")
            assert (first.versions, first.value, first.repeated) == ({A: 3, B: 3}, "done", False)
            assert await balances(other) == [5, 15]
            again = await other.atomically(transfer, id="t-1")
            assert (again.versions, again.position, again.repeated) == (first.versions, first.position, True)
            raced = await asyncio.gather(*(each.atomically(transfer, id="t-2") for each in (store, other)))
            assert [each.versions for each in raced] == [{A: 4, B: 4}] * 2
            assert await balances(store) == [0, 20]
            assert sorted([each.stream async for each in other.read_all()]) == [A] * 4 + [B] * 4

    run(case, partitions)


@both_layouts
def test_a_course_takes_no_more_than_its_limit(run: Run, partitions: int) -> None:
    async def enrol(student: int, tx: Transaction) -> bool:
        enrolled, _ = await tx.load(COUNT, "course")
        if enrolled < 3:
            await tx.append(f"student-{student}", [Opened("course")], expected=0)
            await tx.handle(COUNT, "course", None)
        return enrolled < 3

    async def case(logs: Logs) -> None:
        async with Store("t", EVENTS, log=logs()) as one, Store("t", EVENTS, log=logs()) as other:
            done = await asyncio.gather(*((one, other)[n % 2].atomically(partial(enrol, n)) for n in range(10)))
            accepted = [each.value for each in done]
            assert sum(accepted) == 3
            assert [(await one.load(COUNT, f"student-{n}"))[1] for n in range(10)] == accepted
            assert await other.load(COUNT, "course") == (3, 3)

    run(case, partitions)


@both_layouts
def test_two_transactions_that_each_read_what_the_other_writes_do_not_both_commit(run: Run, partitions: int) -> None:
    async def case(logs: Logs) -> None:
        have_read = asyncio.Barrier(2)
        waited = set()

        async def withdraw(name: str, tx: Transaction) -> None:
            total = sum([(await tx.load(ACCOUNTS, each))[0].balance for each in (A, B)])
            if name not in waited:
                waited.add(name)
                await have_read.wait()
            if total >= 15:
                await tx.handle(ACCOUNTS, name, Deposit(-15))

        async with Store("t", EVENTS, log=logs()) as one, Store("t", EVENTS, log=logs()) as other:
            await open_accounts(one)
            await asyncio.gather(one.atomically(partial(withdraw, A)), other.atomically(partial(withdraw, B)))
            assert sorted(await balances(one)) == [-5, 10]

    run(case, partitions)


def test_a_transaction_reads_its_own_events_and_nobody_else_does(run: Run) -> None:
    async def case(logs: Logs) -> None:
        async def function(tx: Transaction) -> None:
            assert await tx.append(A, [Opened("Ann")], expected=0) == 1
            assert await tx.handle(ACCOUNTS, A, Deposit(2)) == 2
            assert await tx.load(ACCOUNTS, A) == (Account("Ann", 2), 2)
            assert await store.load(ACCOUNTS, A) == (Account(), 0)
            with pytest.raises(RuntimeError, match="inside `atomically`"):
                await store.append(B, [Opened("Ben")])

        async with Store("t", EVENTS, log=logs()) as store:
            assert (await store.atomically(function)).versions == {A: 2}
            with pytest.raises(Conflict):
                await store.atomically(lambda tx: tx.append(A, [Opened("Ben")], expected=0))

    run(case)


def test_a_transaction_without_events_is_not_carried_out_later(run: Run) -> None:
    async def pay_if_open(tx: Transaction) -> None:
        if (await tx.load(ACCOUNTS, A))[1]:
            await tx.handle(ACCOUNTS, A, Deposit(1))

    async def case(logs: Logs) -> None:
        async with Store("t", EVENTS, log=logs()) as store:
            await store.atomically(pay_if_open, id="pay")
            await store.append(A, [Opened("Ann")], expected=0)
            assert (await store.atomically(pay_if_open, id="pay")).repeated
            assert await store.load(ACCOUNTS, A) == (Account("Ann"), 1)

    run(case)


def test_retries_end_with_the_conflict(run: Run) -> None:
    async def case(logs: Logs) -> None:
        async def always_overtaken(tx: Transaction) -> None:
            await tx.handle(COUNT, A, None)
            await other.handle(COUNT, A, None)

        async with (
            Store("t", EVENTS, log=logs(), conflict_timeout=0.02) as store,
            Store("t", EVENTS, log=logs()) as other,
        ):
            with pytest.raises(Conflict) as caught:
                await store.atomically(always_overtaken)
            assert "conflict_timeout" in caught.value.__notes__[0]

    run(case)
