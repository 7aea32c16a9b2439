"""An event store's readers continue from the positions and checkpoints that an earlier release stored."""

import asyncio
import json
import sqlite3
from contextlib import closing
from pathlib import Path

import msgspec
import pytest
from sqlalchemy import Column, Integer, MetaData, Table

from moldau.eventstore import Position, ProcessManager, Projection, Store, Subscription
from tests.streams.brokers import small_broker
from tests.support.samples import KEEP_OFFSETS, unpack_sample

pytestmark = [pytest.mark.essential, pytest.mark.old_defaults]


# The sample has fingerprints of this table and its handler, so they must not be edited.
class Paid(msgspec.Struct, tag="paid"):
    amount: int


payments = Table("payments", MetaData(), Column("amount", Integer))
view = Projection("payments", tables=[payments])
sums = ProcessManager("sums")


@view.on(Paid)
def insert(database, recorded):
    database.execute(payments.insert(), {"amount": recorded.event.amount})


@sums.on(Paid)
def add(process, recorded):
    process.state["sum"] = process.state.get("sum", 0) + recorded.event.amount


async def catch_up(store, database):
    """Run the projection, the process manager and a subscription. Return the amounts that the subscription got."""
    amounts = []
    mails = Subscription("mails")
    mails.on(Paid)(lambda recorded: amounts.append(recorded.event.amount))
    await view.run(store, database, once=True)
    await sums.run(store, once=True)
    await mails.run(store, once=True)
    return sorted(amounts)


def test_the_readers_of_0_5_continue(tmp_path, caplog):
    """Release 0.5 (8e0d02014) wrote the sample. Ann and Bob are in different partitions.

    Ann paid 1 at another site. Then this mirror was promoted by force, and `moldau eventstore recover` ran. Bob paid 2,
    and all readers caught up. `positions.json` has the positions of Bob's write and of a reader at that time.
    """
    unpack_sample(Path(__file__).with_name("positions_8e0d02014.tar.xz"), tmp_path)
    texts = json.loads((tmp_path / "positions.json").read_text())
    positions = {name: Position.parse(text) for name, text in texts.items()}
    assert {name: str(position) for name, position in positions.items()} == texts
    database = f"sqlite:///{tmp_path}/view.db"

    async def check(bootstrap):
        async with Store("shop", [Paid], bootstrap_servers=bootstrap) as store:
            await view.wait_for(positions["write"], database, timeout=60)
            await store.append("ann", [Paid(10)], expected=1)
            await store.append("bob", [Paid(20)], expected=1)
            unread = [recorded.event.amount async for recorded in store.read_all(after=positions["reader"])]
            assert sorted(unread) == [10, 20]
            assert await catch_up(store, database) == [10, 20]
            assert [(await sums.load(store, name)).state for name in ("ann", "bob")] == [{"sum": 11}, {"sum": 22}]

    with small_broker(tmp_path / "data", KEEP_OFFSETS) as broker:
        asyncio.run(check(f"{broker.host}:{broker.port}"))
    with closing(sqlite3.connect(tmp_path / "view.db")) as connection:
        assert sorted(amount for (amount,) in connection.execute("SELECT amount FROM payments")) == [1, 2, 10, 20]
    assert "edited" not in caplog.text
