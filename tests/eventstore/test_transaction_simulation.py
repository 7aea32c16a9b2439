"""Transactions of real stores on a simulated cluster, and planted bugs that show what the simulation can find."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import itertools
import secrets
from collections.abc import Callable
from functools import partial
from typing import Any
from unittest.mock import patch

import pytest

from moldau.client.events.transactional import TransactionalProducer
from moldau.core.base.errors import MoldauError
from moldau.core.protocol.event_records import receipt_name
from moldau.eventstore import Conflict, Transaction
from moldau.eventstore.logs import checked_writer
from moldau.eventstore.logs.checked_batches import CommitPlan, check_only_batch, plan_commit
from moldau.eventstore.logs.checked_writer import CheckedWriter
from moldau.eventstore.logs.outages import PendingConflict
from moldau.eventstore.writing import transaction_runner
from moldau.eventstore.writing.transaction_runner import TransactionRun
from tests.conftest import Result
from tests.support.apps import bank
from tests.support.scale import only_in_prove, proving
from tests.support.simulation.seeds import Seeds
from tests.support.virtual_cluster.clients import Broken
from tests.support.virtual_cluster.store_simulation import ACCOUNTS, ClientLoop, StoreWorld, opened, run

SEEDS = Seeds("store_transactions", test=1, prove=300, piece=20)


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("first", SEEDS.pieces())
def test_transfers_are_serializable_and_happen_once(first: int, result: Result) -> None:
    SEEDS.run(first, run, result)


@pytest.mark.slow
@pytest.mark.parametrize("fate", ["frozen", *only_in_prove("killed")])
def test_a_client_that_stops_in_a_transaction_delays_others_by_5_s_at_most(fate: str) -> None:
    world = StoreWorld(0)
    times = dict[str, float]()
    commit = TransactionalProducer.commit
    world.partitions = 4

    async def stop(producer: TransactionalProducer) -> None:
        if not times:
            times["stopped"] = world.timeline.now_ms
            victim.ended = fate == "killed"
            victim.resumes_ms = world.timeline.now_ms + 8000
            world.spawn(partial(transfer, "other"))
            await asyncio.sleep(0)
        await commit(producer)

    async def transfer(id: str, _: ClientLoop) -> None:
        await (await world.store(30)).atomically(bank.Transfer(0, 2, 1), id=id)
        times[id] = world.timeline.now_ms

    with opened(world), patch.object(TransactionalProducer, "commit", stop):
        victim = world.spawn(partial(transfer, "victim"))
        world.run_until("the other client has committed", lambda: "other" in times)
        world.run_until("the victim has committed", lambda: fate == "killed" or "victim" in times)
        world.spawn(world.read)
        world.run_until("the history is read", lambda: world.history)
    assert 3000 < times["other"] - times["stopped"] < 5000  # in simulated time
    assert bank.problems(world.history or (), ACCOUNTS, times.keys() - {"stopped"}, {"victim"} - times.keys()) == []


@pytest.mark.slow
def test_transactions_that_hold_each_others_streams_all_commit() -> None:
    world = StoreWorld(0)
    done = list[int]()
    world.partitions = 4

    async def crosswise(number: int, tx: Transaction) -> None:
        await tx.load(bank.BALANCE, bank.account((number + 2) % ACCOUNTS))
        for step in (1, 0):
            await tx.append(bank.account((number + step) % ACCOUNTS), [bank.Booked(0)])

    async def client(number: int, _: ClientLoop) -> None:
        store = await world.store(3)  # below the transaction timeout, which would end a deadlock
        for _ in range(4 if proving() else 1):
            await store.atomically(partial(crosswise, number))
        done.append(number)

    with opened(world):
        for number in range(ACCOUNTS):
            world.spawn(partial(client, number))
        world.run_until("all have committed", lambda: len(done) == ACCOUNTS)


def no_checks() -> Any:
    return patch.object(checked_writer, "plan_commit", lambda writes, _, *rest: plan_commit(writes, {}, *rest))


def check_before_append() -> Any:
    def plan(writes: Any, checks: Any, id: str, trace: str, partition_of: Any) -> CommitPlan:
        partition_of = partition_of or (lambda _: 0)
        unchecked = plan_commit(writes, {}, id, trace, partition_of)
        first = [check_only_batch(partition_of(stream), {stream: version}) for stream, version in checks.items()]
        return unchecked._replace(writes=[*first, *unchecked.writes])

    return patch.object(checked_writer, "plan_commit", plan)


def pending_ignored() -> Any:
    send = CheckedWriter._send

    async def lenient(self: CheckedWriter, batch: Any, append: Any) -> int:
        try:
            return await send(self, batch, append)
        except PendingConflict:
            if ":check:" not in batch.writes[0].stream:
                raise
            return 0

    # The rejected batch would otherwise keep the producer from committing.
    stack = contextlib.ExitStack()
    stack.enter_context(patch.object(TransactionalProducer, "_require_usable", lambda _: None))
    stack.enter_context(patch.object(CheckedWriter, "_send", lenient))
    return stack


def no_receipt() -> Any:
    numbers = itertools.count()
    return patch.object(
        transaction_runner, "receipt_name", lambda partition, id: receipt_name(partition, f"{id}-{next(numbers)}")
    )


def no_transaction() -> Any:
    return patch.object(TransactionalProducer, "append", lambda self, *batch: self._topic.append(*batch))


def acknowledged_before_end_txn() -> Any:
    commit = TransactionalProducer.commit

    async def finish(producer: TransactionalProducer) -> None:
        with contextlib.suppress(MoldauError):
            await commit(producer)

    async def early(self: Any) -> None:
        self.finishing = asyncio.create_task(finish(copy.copy(self)))
        self.__init__(self._connection, self._topic, secrets.token_hex(8), self._timeout_ms)

    return patch.object(TransactionalProducer, "commit", early)


def doubt_taken_for_commit() -> Any:
    commit = TransactionalProducer.commit

    async def hopeful(self: TransactionalProducer) -> None:
        with contextlib.suppress(MoldauError):
            await commit(self)

    return patch.object(TransactionalProducer, "commit", hopeful)


def lost_response_taken_for_conflict() -> Any:
    async def once(_: CheckedWriter, call: Any) -> Any:
        try:
            return await call()
        except checked_writer.Unreachable:
            raise Conflict("", 0, 0) from None

    async def nothing(_: TransactionRun) -> None:
        return None

    stack = contextlib.ExitStack()
    commit_batch = CheckedWriter._commit_batch

    async def hasty(self: CheckedWriter, plan: CommitPlan) -> Any:
        impatient: Any = copy.copy(self)
        impatient._with_retries = lambda call: once(self, call)
        return await commit_batch(impatient, plan)

    stack.enter_context(patch.object(CheckedWriter, "_commit_batch", hasty))
    stack.enter_context(patch.object(TransactionRun, "_earlier", nothing))
    return stack


BUGS = [
    (no_checks, "write skew"),
    (check_before_append, "write skew"),
    (pending_ignored, "write skew"),
    (no_receipt, "twice"),
    (no_transaction, "half|twice|lost|reported as failed"),
    (acknowledged_before_end_txn, "lost|twice"),
    (doubt_taken_for_commit, "lost|twice"),
    (lost_response_taken_for_conflict, "reported as failed"),
]


@pytest.mark.prove
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(("plant", "symptom"), BUGS, ids=[plant.__name__ for plant, _ in BUGS])
def test_a_planted_bug_is_caught(plant: Callable[[], Any], symptom: str, result: Result) -> None:
    seeds = iter(range(200))
    with plant(), pytest.raises(Broken, match=symptom):
        [run(seed, steps=2) for seed in seeds]
    result(schedules=next(seeds, 200))
