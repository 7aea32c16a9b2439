"""A store is read on a mirror, continues after a promotion, and is recovered after a forced one."""

import asyncio
import json
from contextlib import suppress
from typing import Annotated

import msgspec
import pytest
from sqlalchemy import Column, Integer, MetaData, Table

from moldau.cli.main import run as moldau
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.core.base.errors import ErrorCode, KafkaError, Refusal
from moldau.core.protocol.event_records import partition_of_stream
from moldau.core.replication.fetcher.mirrored_partition import MirroredPartition
from moldau.eventstore import (
    Decider,
    EventsLost,
    Forgotten,
    Personal,
    ProcessManager,
    Projection,
    Snapshots,
    Store,
    StoreError,
    StreamDeleted,
    Subscription,
)
from tests.eventstore.conftest import SETTINGS
from tests.support.brokers.in_process import InProcessBroker
from tests.support.mirrors import promote_mirror, start_mirror, wait_until_caught_up
from tests.support.waiting import wait_until

pytestmark = pytest.mark.external

CLEANING = {"log.cleaner.backoff.ms": "100", "log.initial.task.delay.ms": "0", "log.segment.delete.delay.ms": "0"}


class Paid(msgspec.Struct, tag="paid"):
    amount: int


class Named(msgspec.Struct, tag="named"):
    name: Annotated[str, Personal(mask="?")]


TOTAL = Decider(
    lambda: 0,
    lambda amount, _: [Paid(amount)],
    lambda total, event: total + event.amount,
    snapshots=Snapshots("total", int, every=1),
)


class Shop:
    """A store with a projection, a subscription and a process manager."""

    def __init__(self, directory):
        self.directory = directory
        self.projected = []
        self.handled = []
        self.view = Projection("view", tables=[Table("unused", MetaData(), Column("amount", Integer))])
        self.view.on(Paid)(lambda _database, recorded: self.projected.append(recorded.event.amount))
        self.mails = Subscription("mails")
        self.mails.on(Paid)(lambda recorded: self.handled.append(recorded.event.amount))
        self.sums = ProcessManager("sums")

        @self.sums.on(Paid)
        def add(process, recorded):
            process.state["sum"] = process.state.get("sum", 0) + recorded.event.amount

    def store(self, address):
        keys = f"sqlite:///{self.directory}/keys.db"
        return Store("shop", [Paid, Named], bootstrap_servers=address, partitions=2, keys=keys)

    def project(self, store, **options):
        return self.view.run(store, f"sqlite:///{self.directory}/view.db", once=True, **options)

    async def catch_up(self, store, *, repair=False):
        await self.project(store, rebuild=repair)
        await self.mails.run(store, once=True, skip_deleted=repair)
        await self.sums.run(store, once=True, skip_deleted=repair)


@pytest.fixture
def source(request, tmp_path):
    if getattr(request, "param", "") == "kafka":
        yield request.getfixturevalue("store_kafka").bootstrap
    else:
        with InProcessBroker(tmp_path / "source", SETTINGS) as broker:
            yield f"127.0.0.1:{broker.port}"


@pytest.fixture
def target(tmp_path, source):
    with InProcessBroker(tmp_path / "target", SETTINGS | CLEANING) as broker:
        start_mirror(f"127.0.0.1:{broker.port}", source, {"topics": "shop.*"})
        yield f"127.0.0.1:{broker.port}"


def name_in(partition, prefix):
    names = (f"{prefix}-{number}" for number in range(100))
    return next(name for name in names if partition_of_stream(name.encode(), 2) == partition)


async def pay_both(store, amount, id):
    async def pay(transaction):
        for partition in (0, 1):
            await transaction.append(name_in(partition, "account"), [Paid(amount)])

    return await store.atomically(pay, id=id)


def is_erased(directory, text):
    with suppress(FileNotFoundError):
        return not any(text in path.read_bytes() for path in directory.glob("target/shop-[01]/*.log"))
    return False


@pytest.mark.parametrize("source", ["moldau", "kafka"], indirect=True)
def test_everything_continues_after_a_promotion(tmp_path, source, target):
    shop = Shop(tmp_path)

    async def main():
        async with shop.store(source) as store:
            await store.handle(TOTAL, "ann", 1)
            await pay_both(store, 2, "both")
            await store.append("bob", [Named("Bob")])
            await store.append("gone", [Paid(987654321)])
            wait_until_caught_up(target)
            await store.delete("gone", expected=1)
            await shop.catch_up(store)
        wait_until_caught_up(target)
        async with shop.store(target) as store:
            if store.parts.log.removes_deleted:
                wait_until(lambda: is_erased(tmp_path, b"987654321"), "the copy has erased the deleted stream")
            assert await store.load(TOTAL, "ann") == (1, 1)
            with pytest.raises(KafkaError, match="read-only until mirror old"):
                await pay_both(store, 8, "early")
            promote_mirror(target)
            await store.handle(TOTAL, "ann", 4)
            assert (await pay_both(store, 2, "both")).repeated
            assert [recorded.event async for recorded in store.read("bob")] == [Named("Bob")]
            with pytest.raises(StreamDeleted):
                await store.append("gone", [Paid(1)])
            await shop.catch_up(store)
            assert sorted(shop.projected) == sorted(shop.handled) == [1, 2, 2, 4]
            assert (await shop.sums.load(store, "ann")).state == {"sum": 5}

    asyncio.run(main())
    assert moldau(["eventstore", "recover", "shop", "-b", target]) == 0  # no transaction is torn


def hold_back(monkeypatch, *partitions):
    """Keep the mirror from copying these partitions."""
    take = MirroredPartition.take

    def take_others(self, response):
        is_held = (self.topic, self.index) in partitions
        return Refusal(ErrorCode.NOT_LEADER_OR_FOLLOWER) if is_held else take(self, response)

    monkeypatch.setattr(MirroredPartition, "take", take_others)


def force_promotion(source, target, *held):
    """Promote by force as soon as all other partitions are copied."""

    def ends(address):
        cluster = Admin(Connection.build(address, ""))
        keys = {key for topic in cluster.topics() for key in topic.keys if topic.name.startswith("shop")}
        return cluster.offsets(keys - set(held), latest=True)

    wait_until(lambda: ends(source) == ends(target), "the other partitions are copied")
    promote_mirror(target, force=True)


def test_each_part_names_its_repair_after_a_forced_promotion(tmp_path, source, target, monkeypatch, capsys):
    shop = Shop(tmp_path)

    kept, lost = (name_in(partition, "account") for partition in (0, 1))
    with_receipt, without_receipt = (name_in(partition, "payment") for partition in (0, 1))
    person = name_in(1, "person")

    def recover(*options):
        return moldau(["eventstore", "recover", "shop", "-b", target, *options])

    async def before():
        async with shop.store(source) as store:
            await pay_both(store, 1, "whole")
            await store.append(person, [Named("Ann")])
            await shop.catch_up(store)
            wait_until_caught_up(target)
            hold_back(monkeypatch, ("shop", 1))
            await pay_both(store, 2, with_receipt)
            await pay_both(store, 4, without_receipt)
            await store.handle(TOTAL, lost, 8)
            await store.forget(person)
            await shop.catch_up(store)

    asyncio.run(before())
    force_promotion(source, target, ("shop", 1))
    assert recover("--output", "json") != 0
    assert {tuple(row.values()) for row in json.loads(capsys.readouterr().out)} == {
        (with_receipt, kept, 2, "kept"),
        (with_receipt, lost, 2, "lost"),
        (without_receipt, kept, 3, "kept"),
    }
    with pytest.raises(StoreError, match="moldau eventstore recover shop"):
        asyncio.run(shop.store(target).__aenter__())
    assert recover("--yes") == recover("--yes") == 0

    async def after():
        async with shop.store(target) as store:
            assert Forgotten(person) in [recorded.event async for recorded in store.read_all()]
            await store.append(lost, [Paid(10)] * 20)
            assert await store.load(TOTAL, lost) == (201, 21)
            with pytest.raises(EventsLost, match="--rebuild"):
                await shop.project(store)
            for subscriber in (shop.mails, shop.sums):
                with pytest.raises(EventsLost, match="--skip-deleted"):
                    await subscriber.run(store, once=True)
            await shop.catch_up(store, repair=True)
            assert shop.handled.count(10) == shop.projected.count(10) == 20
            assert (await shop.sums.load(store, lost)).state == {"sum": 201}
            Admin(Connection.build(target, "")).delete_records({("shop", 0): await store.parts.log.end(0)})
        async with shop.store(target):
            pass  # trimming has deleted the record of the recovery, and the store still opens

    asyncio.run(after())


def test_events_whose_key_record_is_lost_can_be_read_and_forgotten(tmp_path, source, target, monkeypatch):
    shop = Shop(tmp_path)
    held = [("shop-keys", 0), ("shop-keys", 1)]
    hold_back(monkeypatch, *held)

    async def add_name(address, name):
        async with shop.store(address) as store:
            await (store.append("ann", [Named(name)]) if name else store.forget("ann"))
            return [recorded.event.name async for recorded in store.read("ann")]

    asyncio.run(add_name(source, "Ann"))
    force_promotion(source, target, *held)
    assert moldau(["eventstore", "recover", "shop", "-b", target]) == 0
    assert asyncio.run(add_name(target, "Anna")) == ["Ann", "Anna"]
    assert asyncio.run(add_name(target, None)) == ["?", "?"]
