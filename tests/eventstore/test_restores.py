"""After a restore, new events take the offsets, versions and even ids of the lost ones."""

from __future__ import annotations

import asyncio
import pickle
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing

import pytest
from confluent_kafka import OFFSET_END, TopicPartition
from confluent_kafka.admin import AdminClient

from moldau.eventstore import Conflict, Decider, EventsLost, Position, Store, Subscription
from moldau.eventstore.writing.transaction_cache import BUSY
from tests.support import peer, requirements
from tests.support.apps.accounts import Deposited
from tests.support.brokers.restorable import RestorableBroker

pytestmark = pytest.mark.slow

DOUBLING = Decider(int, lambda _, total: [Deposited(total)], lambda total, event: total + event.amount)
AMOUNTS = Decider(list, lambda *_: [], lambda amounts, event: [*amounts, event.amount])


@pytest.fixture(scope="module", params=["moldau", pytest.param("kafka", marks=pytest.mark.prove)])
def broker(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("broker")
    process = None
    if request.param == "kafka":
        requirements.need_peer()
        process = peer.ApacheKafka(directory, {"transaction.state.log.num.partitions": "1"})
    with RestorableBroker(directory, process) as running:
        yield running


@pytest.fixture
def new_store(broker, tmp_path):
    return lambda **options: Store(tmp_path.name, [Deposited], bootstrap_servers=broker.bootstrap, **options)


async def with_doomed_event(broker, store):
    await store.append("a", [Deposited(10)])
    await asyncio.to_thread(broker.back_up)
    await store.append("a", [Deposited(1000)], id="again")


def replace_doomed_event(broker, new_store):
    """It blocks the loop, so the open store never sees a shorter log."""

    async def append():
        async with new_store() as other:
            await other.append("a", [Deposited(1)], id="again")

    broker.restore()
    with ThreadPoolExecutor(1) as thread:
        thread.submit(asyncio.run, append()).result()


def test_caches_and_positions_notice_it(broker, new_store, tmp_path):
    async def case():
        async with new_store() as store, new_store() as appender, aclosing(store.subscribe()) as live:
            await with_doomed_event(broker, store)
            async with new_store(index=tmp_path / "index") as indexed:
                assert await indexed.load(DOUBLING, "a") == await appender.load(DOUBLING, "a") == (1010, 2)
            assert await store.load(DOUBLING, "a") == (1010, 2)
            assert await store.load(AMOUNTS, "a") == ([10, 1000], 2)
            kept = await anext(live)
            lost = await anext(live)
            positions = [lost.position, await store.end(), *[each.position async for each in store.read("a", after=1)]]
            replace_doomed_event(broker, new_store)

            assert await store.load(DOUBLING, "a") == (11, 2)
            assert await store.load(AMOUNTS, "a") == ([10, 1], 2)
            async with new_store(index=tmp_path / "index") as indexed:
                assert await indexed.load(DOUBLING, "a") == (11, 2)
            with pytest.raises(Conflict, match="has lost events"):
                await appender.append("a", [Deposited(-900)], expected=2)
            with pytest.raises(EventsLost):
                await anext(live)
            for position in positions:
                for stored in Position.parse(str(position)), pickle.loads(pickle.dumps(position)):
                    with pytest.raises(EventsLost, match="restored"):
                        await anext(store.read_all(after=stored))
            for position in kept.position, Position(kept.position.offsets):
                assert [each.event.amount async for each in store.read_all(after=position)] == [1]

    asyncio.run(case())


def test_only_the_subscribers_that_depend_on_lost_events_stop(broker, new_store):
    async def case():
        async with new_store() as store, aclosing(store.subscribe()) as live:
            await with_doomed_event(broker, store)
            kept = await anext(live)
            lost = await anext(live)
            replace_doomed_event(broker, new_store)
            async with aclosing(store.subscribe(after=kept.position)) as valid:
                subscribers = [valid, live, store.subscribe(after=lost.position)]
                recorded, *errors = await asyncio.gather(*map(anext, subscribers), return_exceptions=True)
                assert recorded.event == Deposited(1)
                assert [type(error) for error in errors] == [EventsLost] * 2
                await store.append("b", [Deposited(2)])
                assert (await anext(valid)).event == Deposited(2)

    asyncio.run(case())


@pytest.mark.parametrize("way", ["command", "transaction"])
def test_a_decision_from_before_it_is_made_again(broker, new_store, way):
    def decide(_, total):
        if total == 1010:
            replace_doomed_event(broker, new_store)
        return [Deposited(total)]

    async def case():
        decider = Decider(int, decide, DOUBLING.evolve)
        async with new_store() as store:
            await with_doomed_event(broker, store)
            if way == "command":
                await store.handle(decider, "a", None)
            else:
                await store.atomically(lambda transaction: transaction.handle(decider, "a", None))
            assert await store.load(AMOUNTS, "a") == ([10, 1, 11], 3)

    asyncio.run(case())


def test_a_busy_store_does_not_guess_a_lost_state(broker, new_store):
    async def case():
        async with new_store() as store, new_store() as other:
            await store.append("a", [Deposited(10)])
            await asyncio.to_thread(broker.back_up)
            await store.atomically(lambda transaction: transaction.handle(DOUBLING, "a", None), id="again")
            await asyncio.to_thread(broker.restore)
            await other.atomically(lambda transaction: transaction.append("a", [Deposited(1)]), id="again")
            store._writer.transactions.running += BUSY
            await store.atomically(lambda transaction: transaction.handle(DOUBLING, "a", None))
            assert await other.load(AMOUNTS, "a") == ([10, 1, 11], 3)

    asyncio.run(case())


def test_a_restart_keeps_caches_and_readers(broker, new_store):
    folded = []
    counting = Decider(int, DOUBLING.decide, lambda total, event: folded.append(event) or total + event.amount)

    async def case():
        async with new_store() as store, aclosing(store.subscribe()) as live:
            await store.append("a", [Deposited(10)])
            await store.load(counting, "a")
            await anext(live)
            await asyncio.to_thread(broker.restart)
            await store.append("a", [Deposited(1)], expected=1)
            assert await store.load(counting, "a") == (11, 2)
            assert (await anext(live)).version == len(folded) == 2

    asyncio.run(case())


def test_a_reader_stops_if_events_that_it_has_hidden_return(broker, new_store):
    async def case():
        async with new_store() as store:
            for stream in "ab":
                await store.append(stream, [Deposited(1)])
            await asyncio.to_thread(broker.back_up)
            await store.delete("a")
            first, _ = [each async for each in store.read_all()]
            await asyncio.to_thread(broker.restore)
            with pytest.raises(EventsLost):
                await anext(store.read_all(after=first.position))

    asyncio.run(case())


def test_a_trimmed_parking_topic_is_no_restore(broker, new_store):
    seen = []
    mail = Subscription("mail")
    mail.on(Deposited)(lambda recorded: seen.append(recorded.event.amount))

    async def case(amount):
        async with new_store() as store:
            await store.append("a", [Deposited(amount)])
            await mail.run(store, once=True)
            return TopicPartition(f"{store.topic}-parked", 0, OFFSET_END)

    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    (trimmed,) = admin.delete_records([asyncio.run(case(1))]).values()
    assert trimmed.result().low_watermark > 0
    asyncio.run(case(2))
    assert seen == [1, 2]
