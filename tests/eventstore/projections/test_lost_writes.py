"""A wait does not take another write at the same offset for its own."""

from __future__ import annotations

import pickle

import msgspec
import pytest
from sqlalchemy import Engine

from moldau.eventstore import MemoryLog, Position, Store
from moldau.eventstore.errors import EventsLost
from moldau.eventstore.logs.log import StoredEvent
from moldau.eventstore.projections.lineage import RECENT_OFFSETS, Source
from tests.eventstore.projections.journal import Paid, in_loop, journal, projected, shop
from tests.eventstore.projections.test_lineage import lose_everything
from tests.support.apps.event_store_connections import Run

in_sqlite = pytest.mark.parametrize("database", ["sqlite"], indirect=True)


async def append(store: Store, id: str) -> Position:
    return (await store.append("a", [Paid(1), Paid(2)], id=id)).position


async def commit(store: Store, id: str) -> Position:
    async def pay(transaction) -> None:
        await transaction.append("a", [Paid(3)])

    return (await store.atomically(pay, id=id)).position


@in_sqlite
@pytest.mark.parametrize("write", [append, commit])
@in_loop
async def test_a_write_whose_offset_was_used_again_is_not_confirmed(database: Engine, write) -> None:
    async with shop(log := MemoryLog()) as store:
        lost = await write(store, "lost")
        repeated = await write(store, "lost")
        lose_everything(log)
        kept = [await commit(store, "first"), await append(store, "second"), await commit(store, "first")]
        await projected(journal(Paid), store, database)
    for position in lost, repeated, str(lost), pickle.loads(pickle.dumps(lost)):
        with pytest.raises(EventsLost, match="another write"):
            await journal().wait_for(position, database, timeout=0)
    for position in kept:
        await journal().wait_for(str(position), database, timeout=0)


@in_sqlite
@in_loop
async def test_a_view_that_has_not_noticed_a_loss_does_not_confirm_a_new_write(database: Engine) -> None:
    async with shop(log := MemoryLog()) as store:
        await append(store, "lost")
        await projected(journal(Paid), store, database)
        lose_everything(log)
        with pytest.raises(EventsLost, match="another write"):
            await journal().wait_for(await append(store, "new"), database, timeout=0)


@in_sqlite
@pytest.mark.slow
def test_writes_that_end_in_a_receipt_are_confirmed(run: Run, database: Engine) -> None:
    async def nothing(_transaction) -> None: ...

    async def case(logs) -> None:
        async with shop(logs()) as store:
            positions = [await write(store, write.__name__) for write in (append, commit) * 2]
            positions += [(await store.atomically(nothing, id="a:b")).position for _ in range(2)]
            await projected(journal(Paid), store, database)
        for position in positions:
            await journal().wait_for(position, database, timeout=0)
            with pytest.raises(EventsLost):
                await journal().wait_for(position.of_write("other"), database, timeout=0)

    run(case)


def test_only_the_latest_offsets_that_were_read_are_compared() -> None:
    source = Source("t", "0")
    end = 10**12
    for offsets in [0, 1], [end - 5, end - 3], [end - 1, end]:
        records = [
            StoredEvent(stream="a", version=1, partition=0, offset=offset, time_ms=0, type="paid", id="kept", data=b"")
            for offset in offsets
        ]
        source.note_writes(records, Position((end,)))
    ends = [1, *range(end - 5, end + 2)]
    assert [end - at for at in ends if source.has_other_write(Position((at,)).of_write("lost"))] == [4, 2, 0]
    assert len(source.recent[0][1]) == 4 * RECENT_OFFSETS


def test_the_stored_checksums_are_read() -> None:
    source = msgspec.json.decode('{"topic":"t","place":"7","recent":{"0":[7,"be43----"]}}', type=Source)
    assert str(Position((6,), "ab").of_write("a")) == "6@ab!be43"
    assert not source.has_other_write(Position.parse("6@ab!be43"))
    assert source.has_other_write(Position.parse("6@ab!0000"))
    with pytest.raises(ValueError, match="cut off"):
        Position.parse("6@ab!be")
