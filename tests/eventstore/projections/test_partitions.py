"""Events that arrive together share a transaction, whatever their partitions."""

from __future__ import annotations

from itertools import pairwise, takewhile
from random import Random

import pytest
from sqlalchemy import Engine

from moldau.eventstore import MemoryLog
from moldau.eventstore.errors import StoreError
from moldau.eventstore.positions import Position
from moldau.eventstore.projections import runner
from moldau.eventstore.projections.chunks import transactions
from moldau.eventstore.records import Batch
from tests.eventstore.projections.journal import Paid, in_loop, journal, projected, shop


@in_loop
async def test_twelve_partitions_take_one_transaction(database: Engine) -> None:
    async with shop(MemoryLog(12)) as store:
        for number in range(60):
            await store.append(f"order-{number}", [Paid(number)])
        commits = []
        assert sorted(await projected(journal(Paid), store, database, progress=commits.append)) == list(range(60))
        assert len(commits) == 1


@pytest.mark.parametrize("size", [1, 7, 1000])
@in_loop
async def test_the_size_of_transactions_does_not_change_what_is_applied_or_parked(
    database: Engine, size: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runner, "EVENTS_PER_TRANSACTION", size)
    random = Random(size)
    failing = random.sample(range(30), 3)
    streams: dict[str, list[int]] = {}
    async with shop(MemoryLog(5)) as store:
        for number in range(30):
            stream = f"order-{random.randrange(10)}"
            streams.setdefault(stream, []).append(number)
            await store.append(stream, [Paid(number)])
        done = [0]
        view = journal(Paid, failing=failing, max_parked=30)
        applied = await projected(view, store, database, progress=lambda progress: done.append(progress.done))
    assert max(after - before for before, after in pairwise(done)) <= size
    for numbers in streams.values():
        expected = list(takewhile(lambda number: number not in failing, numbers))
        assert [number for number in applied if number in numbers] == expected


@in_loop
async def test_the_batches_before_a_failed_read_are_not_held_back() -> None:
    async def batches():
        batch = Batch([], Position((1, 0)), ())
        batch.has_more = True
        yield batch
        raise StoreError("unreadable")

    grouped = transactions(batches(), 10)
    assert [chunk.position.offsets for chunk in await anext(grouped)] == [(1, 0)]
    with pytest.raises(StoreError, match="unreadable"):
        await anext(grouped)
