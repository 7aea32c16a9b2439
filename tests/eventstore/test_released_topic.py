"""An event topic that an earlier release wrote is read and continued by today's store."""

import asyncio
from pathlib import Path

import msgspec
import pytest

from moldau.eventstore import Conflict, Decider, Store
from tests.support.brokers.in_process import InProcessBroker
from tests.support.samples import unpack_sample

pytestmark = [pytest.mark.essential, pytest.mark.old_defaults]


class Opened(msgspec.Struct, frozen=True, tag="account-opened"):
    owner: str


class Deposited(msgspec.Struct, frozen=True, tag="deposited"):
    amount: int


def evolve(account, event):
    owner, balance = account
    return (event.owner, balance) if isinstance(event, Opened) else (owner, balance + event.amount)


accounts = Decider(lambda: ("", 0), lambda amount, _: [Deposited(amount)], evolve)


def test_the_streams_of_0_2_are_loaded_and_continued(tmp_path):
    """The store and the broker of release 0.2 (e7dcdba1) wrote the sample: four accounts in two partitions.

    Ann has deposits of 10 and 5 from one append with the id `pay-1`. Bob has a deposit of 7 without an id.
    """

    async def check(bootstrap):
        async with Store("accounts", [Opened, Deposited], bootstrap_servers=bootstrap) as store:
            assert [await store.load(accounts, stream) for stream in ("ann", "bob", "eva", "dan")] == [
                (("Ann", 15), 3),
                (("Bob", 7), 2),
                (("Eva", 0), 1),
                (("Dan", 0), 1),
            ]
            repeated = await store.append("ann", [Deposited(10), Deposited(5)], expected=1, id="pay-1")
            assert repeated.version == 3
            with pytest.raises(Conflict):
                await store.append("dan", [Opened("Daniel")], expected=0)
            await store.handle(accounts, "ann", 100)
            assert await store.load(accounts, "ann") == (("Ann", 115), 4)

    unpack_sample(Path(__file__).with_name("topic_e7dcdba1.tar.xz"), tmp_path)
    with InProcessBroker(tmp_path / "data") as broker:
        asyncio.run(check(f"{broker.host}:{broker.port}"))
