"""Commits on Moldau brokers: the stream in a conflict, cancellation, guesses, rights, and earlier releases."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path

import pytest

from moldau.client.errors import Unreachable
from moldau.client.events import producer_pool
from moldau.client.events.transactional import TransactionalProducer
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.protocol.event_records import receipt_name
from moldau.core.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopic,
)
from moldau.eventstore import Conflict, Decider, Store, StoreError, Transaction
from moldau.eventstore.logs.log import EncodedEvent, StreamQuery, StreamWrite
from moldau.eventstore.logs.topic_log import TopicLog
from moldau.eventstore.writing import transaction_runner
from moldau.eventstore.writing.receipts import receipt_write
from tests.support.apps.bank import BALANCE, EVENTS, Booked, Overdrawn, Transfer, account, open_accounts
from tests.support.apps.event_store_connections import connection_to
from tests.support.brokers.earlier_releases import source_of
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.security.limited_user import advised, team_in

EVENT = EncodedEvent("booked", b'{"amount":1}')


def store_on(broker: InProcessBroker | MoldauBroker, topic: str, partitions: int = 3) -> Store:
    return Store(topic, EVENTS, bootstrap_servers=f"127.0.0.1:{broker.port}", partitions=partitions, conflict_timeout=0)


async def balances(store: Store, count: int = 4) -> list[int]:
    return [(await store.load(BALANCE, account(number)))[0] for number in range(count)]


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_conflict_names_its_stream(store_broker: InProcessBroker, partitions: int) -> None:
    async def case() -> None:
        log = TopicLog(connection_to(store_broker.port), f"named-{partitions}", partitions)
        await log.open()
        names = list(map(account, range(6)))
        for wrong in names:
            versions = {name: 7 if name == wrong else 0 for name in names}
            writes = [StreamWrite(name, versions.pop(name), [EVENT] * 2) for name in names[:3]]
            with pytest.raises(Conflict) as caught:
                await log.commit([*writes, receipt_write(receipt_name(0, "id"), {})], versions, "id")
            assert (caught.value.stream, caught.value.expected, caught.value.actual) == (wrong, 7, 0)
            assert [(await log.read_streams([StreamQuery(name)]))[0].version for name in names] == [0] * 6
        await log.close()

    asyncio.run(case())


def test_a_cancelled_call_leaves_nothing_open(store_broker: InProcessBroker, monkeypatch: pytest.MonkeyPatch) -> None:
    commit = TransactionalProducer.commit

    async def case() -> None:
        async def cancel_caller(producer: TransactionalProducer) -> None:
            caller.cancel()
            await asyncio.wait([caller])
            await commit(producer)

        monkeypatch.setattr(TransactionalProducer, "commit", cancel_caller)
        async with store_on(store_broker, "cancelled") as store:
            await open_accounts(store, 4)
            caller = asyncio.create_task(store.atomically(Transfer(0, 2, 5), id="one"))
            await asyncio.wait([caller])
        async with store:  # closing has waited for the commit
            assert caller.cancelled()
            assert (await store.atomically(Transfer(0, 2, 5), id="one")).repeated
            assert await balances(store) == [5, 10, 15, 10]

    asyncio.run(case())


@pytest.mark.parametrize("is_stored", [True, False])
def test_the_receipt_decides_a_commit_with_an_unknown_outcome(
    store_broker: InProcessBroker, monkeypatch: pytest.MonkeyPatch, is_stored: bool
) -> None:
    commit = TransactionalProducer.commit
    receipt = receipt_write(receipt_name(0, "id"), {})
    writes = [*(StreamWrite(account(number), 0, [EVENT]) for number in range(6)), receipt]

    async def case() -> None:
        log = TopicLog(connection_to(store_broker.port), f"in-doubt-{is_stored}", 2)

        async def lose_response(producer: TransactionalProducer) -> None:
            if is_stored:
                await commit(producer)
            else:
                await producer.abort()
                await log.commit([receipt], {}, "id")  # another caller with the same id
            raise Unreachable("the response was lost")

        monkeypatch.setattr(TransactionalProducer, "commit", lose_response)
        await log.open()
        (outcome,) = await asyncio.gather(log.commit(writes, {}, "id"), return_exceptions=True)
        await log.close()
        if is_stored:
            assert not isinstance(outcome, BaseException)
            assert sum(outcome.values()) == len(writes)
        else:
            assert isinstance(outcome, Conflict)
            assert outcome.stream == receipt.stream

    asyncio.run(case())


def test_transactional_ids_are_few(store_broker: InProcessBroker, monkeypatch: pytest.MonkeyPatch) -> None:
    used = set[str]()
    commit = TransactionalProducer.commit
    monkeypatch.setattr(TransactionalProducer, "commit", lambda self: used.add(self.transactional_id) or commit(self))

    async def spread(number: int, tx: Transaction) -> None:
        for each in range(6):
            await tx.append(f"{number}-{each}", [Booked(1)])

    async def case() -> None:
        async with Store(
            "pooled", EVENTS, bootstrap_servers=f"127.0.0.1:{store_broker.port}", partitions=3, concurrent_commits=2
        ) as store:
            await asyncio.gather(*(store.atomically(partial(spread, number)) for number in range(6)))

    asyncio.run(case())
    assert 1 <= len(used) <= 2
    assert used <= {f"pooled-txn-{number}" for number in range(producer_pool.IDS)}


def test_a_stale_guess_changes_no_outcome(store_broker: InProcessBroker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transaction_runner, "BUSY", 1)
    seen: list[int] = []

    async def withdraw(amount: int, tx: Transaction) -> int:
        seen.append((await tx.load(BALANCE, "a"))[0])
        if seen[-1] < amount:
            raise Overdrawn
        if amount:
            await tx.handle(BALANCE, "a", Booked(-amount))
        return seen[-1]

    async def case() -> None:
        async with store_on(store_broker, "guessed", 1) as store:

            async def runs(amount: int, id: str | None = None) -> list[int]:
                seen.clear()
                await store.atomically(partial(withdraw, amount), id=id)
                return seen

            await store.append("a", [Booked(10)])
            assert await runs(1) == [10]
            await store.append("a", [Booked(10)])
            assert await runs(1) == [9, 19]  # the commit fails
            await store.append("a", [Booked(10)])
            assert await runs(20) == [18, 28]  # the function fails
            await store.append("a", [Booked(10)])
            assert await runs(0) == [8, 18]  # it only reads
            first = await store.atomically(partial(withdraw, 1), id="id")
            assert await store.atomically(partial(withdraw, 1), id="id") == (first.versions, first.position, None, True)
            # The stream is trimmed. It keeps its version, but has no state.
            await store.atomically(partial(withdraw, 1))
            request = DeleteRecordsRequest([DeleteRecordsTopic("guessed", [DeleteRecordsPartition(0, -1)])], 30_000)
            await store.parts.log._topic.ask_any(request, DeleteRecordsResponse)  # type: ignore[attr-defined]
            with pytest.raises(StoreError, match="were deleted"):
                await runs(1)

    asyncio.run(case())


def test_a_missing_right_is_named(tmp_path: Path) -> None:
    with team_in(tmp_path) as team:
        team.allow("all on topic bank")

        async def case() -> None:
            async with Store("bank", EVENTS, log=TopicLog(team.bob, "bank", 3)) as store:
                await open_accounts(store, 4)
                with pytest.raises(KafkaError) as caught:
                    await store.atomically(Transfer(0, 2, 5))
                assert caught.value.code is ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
                assert advised(caught.value) == ["write on transactional-id prefixed bank"]
                team.allow(*advised(caught.value))
                await store.atomically(Transfer(0, 2, 5))
                assert await balances(store) == [5, 10, 15, 10]

        asyncio.run(case())


@pytest.mark.external
@pytest.mark.old_defaults
def test_an_earlier_broker_takes_commands_but_no_transactions(tmp_path: Path) -> None:
    idle: Decider[None, int] = Decider(int, lambda *_: [], BALANCE.evolve)

    async def case(partitions: int) -> None:
        async with store_on(broker, f"earlier-{partitions}", partitions) as store:
            await open_accounts(store, 4)
            with pytest.raises(StoreError, match="Upgrade the brokers"):
                await store.atomically(Transfer(0, 2, 5), id="one")
            assert (await store.handle(idle, account(0), None, id="two")).version == 1
            assert (await store.handle(BALANCE, account(0), Booked(1), id="three")).version == 2
            assert sum((await store.end()).offsets) == 5  # nothing that a released reader could not decode

    broker = MoldauBroker(tmp_path / "broker")
    broker.source = source_of("e7dcdba1", tmp_path)
    with broker:
        for partitions in (1, 3):
            asyncio.run(case(partitions))
