"""Subscribers share fetches, but neither events nor delays nor the errors of their own positions."""

from __future__ import annotations

import asyncio
import os
from contextlib import aclosing, closing
from typing import Annotated

import msgspec
import pytest

from moldau.client.errors import Unreachable
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.eventstore import (
    Decider,
    Deleted,
    EventsLost,
    ForeignPosition,
    MemoryLog,
    Personal,
    Position,
    Store,
    StreamDeleted,
    SyncStore,
    UnknownEvent,
)
from moldau.eventstore.live import shared_partition, shared_reader
from moldau.eventstore.live.live_feed import LiveFeed, new_subscriber
from tests.support.apps.accounts import Deposited
from tests.support.waiting import async_wait_until


class Tagged(msgspec.Struct, tag="tagged"):
    tags: list[str]


class Named(msgspec.Struct, tag="named"):
    name: Annotated[str, Personal(mask="?")]


class WatchedLog(MemoryLog):
    fetches = 0
    error = None

    async def fetch(self, partition, offset, wait_s=0):
        page = await super().fetch(partition, offset, wait_s)
        self.fetches += 1
        if self.error:
            raise self.error
        return page


def with_store(case, events=(Deposited, Tagged), **options):
    async def main():
        async with asyncio.timeout(30), Store("t", events, log=(log := WatchedLog()), **options) as store:
            await case(store, log)

    asyncio.run(main())


async def next_of(subscribers):
    return await asyncio.gather(*map(anext, subscribers), return_exceptions=True)


def test_one_fetch_gives_each_subscriber_its_own_event():
    async def case(store, log):
        subscribers = [store.subscribe() for _ in range(20)]
        for _ in range(3):
            log.fetches = 0
            await store.append("a", [Tagged([])])
            first, *others = await next_of(subscribers)
        first.event.tags.append("mine")
        assert [each.event.tags for each in others] == [[]] * 19
        assert log.fetches == 1
        for subscriber in subscribers:
            await subscriber.aclose()
        assert len(asyncio.all_tasks()) == 1

    with_store(case)


def test_subscribers_at_different_old_positions_share_fetches():
    async def case(store, log):
        await store.append("a", [Deposited(1)] * 200)
        positions = [each.position async for each in store.read_all()]
        await store.append("b", [Deposited(2)])
        received = await next_of([store.subscribe(after=each, streams=["b"]) for each in reversed(positions)])
        assert {each.event_id for each in received} == {"b@1"}
        assert log.fetches < 10

    with_store(case)


def test_a_stalled_subscriber_keeps_a_bounded_buffer_and_misses_nothing():
    async def case(store, _):
        feed = LiveFeed(store.parts)
        stalled = new_subscriber(None, 2000, retry=True)
        slow = feed.follow(stalled, None, 1)
        fast = feed.follow(new_subscriber(None, 2000, retry=True), None)
        await store.append("a", [Deposited(0)])
        await next_of([slow, fast])
        for amount in range(1, 50):
            await store.append("a", [Deposited(amount)])
            assert (await anext(fast))[0].event.amount == amount
        assert sum(len(chunk.events) for chunk in stalled.chunks) == 4
        assert stalled.cursors[0].unfinished() is None
        assert [(await anext(slow))[0].event.amount for _ in range(1, 50)] == list(range(1, 50))

    with_store(case)


def test_backlogs_let_a_single_event_pass(monkeypatch):
    monkeypatch.setattr(shared_reader, "BACKLOGS_PER_TURN", 1)

    async def case(store, _):
        await store.append("a", [Deposited(1)] * 40)
        await store.append("b", [Deposited(1)])
        backlogs = [asyncio.ensure_future(anext(store.subscribe())) for _ in range(20)]
        await next_of([store.subscribe(streams=["b"])])
        assert sum(each.done() for each in backlogs) < 5
        await asyncio.gather(*backlogs)

    with_store(case)


def test_a_new_subscriber_does_not_get_a_deleted_stream_from_the_pages_of_others():
    async def case(store, _):
        await store.append("a", [Deposited(1)] * 2)
        async with aclosing(store.subscribe(buffer_bytes=1)) as earlier:
            await anext(earlier)
            await store.delete("a")
            assert isinstance((await anext(store.subscribe(streams=["a"]))).event, Deleted)

    with_store(case)


def test_buffered_events_of_a_forgotten_person_are_masked():
    async def case(store, _):
        await store.append("a", [Named("Ann")] * 2)
        subscribers = [store.subscribe(), store.subscribe(), store.subscribe(buffer_bytes=1)]
        assert [each.event.name for each in await next_of(subscribers)] == ["Ann"] * 3
        await store.forget("a")
        assert [each.event.name for each in await next_of(subscribers)] == ["?"] * 3

    with_store(case, [Named], keys="sqlite://")


@pytest.mark.parametrize("error", [KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED, "denied"), ZeroDivisionError()])
def test_an_error_reaches_live_and_lagging_subscribers(error):
    async def case(store, log):
        await store.append("a", [Deposited(1)])
        live = [store.subscribe(), store.subscribe(streams=["a"])]
        await next_of(live)
        log.error = error
        await store.append("b", [Deposited(2)])
        assert await next_of([*live, store.subscribe()]) == [error] * 3
        log.error = None
        assert (await anext(store.subscribe())).version == 1

    with_store(case)


def test_an_outage_is_logged_or_raised(monkeypatch, caplog):
    monkeypatch.setattr(shared_partition, "RETRY_PAUSE_S", 0)

    async def case(store, log):
        await store.append("a", [Deposited(1)])
        log.error = Unreachable("Too many open files")
        patient = asyncio.ensure_future(anext(store.subscribe()))
        with pytest.raises(Unreachable):
            await anext(store.subscribe(retry=False))
        await async_wait_until(lambda: "are waiting: Too many open files" in caplog.text)
        log.error = None
        assert (await patient).version == 1

    with_store(case)


def test_an_unknown_event_stops_only_the_subscribers_of_its_stream():
    log = MemoryLog()
    with SyncStore("t", [Deposited, Tagged], log=log) as store, SyncStore("t", [Deposited], log=log) as older:
        store.append("a", [Deposited(1), Tagged([])])
        store.append("b", [Deposited(2)])
        with closing(older.subscribe()) as everything, closing(older.subscribe(streams=["b"])) as selected:
            assert next(everything).event_id == "a@1"
            assert next(selected).event_id == "b@1"
            with pytest.raises(UnknownEvent):
                next(everything)


@pytest.mark.parametrize("options", [{"streams": "a"}, {"streams": []}, {"streams": [1]}, {"buffer_bytes": 0}])
def test_invalid_arguments_are_rejected(options):
    with pytest.raises((TypeError, ValueError), match=r"stream|buffer_bytes"):
        Store("t", [Deposited], log=MemoryLog()).subscribe(**options)


@pytest.mark.slow
def test_an_impossible_position_stops_only_its_own_subscriber(run):
    async def case(logs):
        async with Store("t", [Deposited], log=logs()) as store, aclosing(store.subscribe()) as good:
            await store.append("a", [Deposited(1)])
            texts = ["7", "9" * 30, f"1~0.{'0' * 16}", f"1~{'9' * 30}.{'0' * 16}"]
            *errors, recorded = await next_of([*(store.subscribe(after=Position.parse(text)) for text in texts), good])
            assert [type(error) for error in errors] == [EventsLost, ForeignPosition] * 2
            assert recorded.version == 1

    run(case, partitions=1)


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["native", pytest.param("kafka", marks=pytest.mark.external)])
def test_5000_subscribers_resume_at_once_with_a_few_descriptors(run):
    async def case(logs):
        async with Store("t", [Deposited], log=logs()) as store:
            for stream in range(10):
                await store.append(f"old-{stream}", [Deposited(0)] * 500)
            positions = [each.position async for each in store.read_all()]
            streams = [f"new-{number}" for number in range(10)]
            subscribers = [
                store.subscribe(after=position, streams=[stream])
                for position, stream in zip(positions, streams * 500, strict=True)
            ]
            before = peak = len(os.listdir("/proc/self/fd"))
            for version in 1, 2:  # The first events come from the log, and the others live.
                for stream in streams:
                    await store.append(stream, [Deposited(1)])
                reading = asyncio.create_task(next_of(subscribers))
                while not reading.done():
                    await asyncio.wait([reading], timeout=0.01)
                    peak = max(peak, len(os.listdir("/proc/self/fd")))
                assert [each.event_id for each in reading.result()] == [f"{name}@{version}" for name in streams * 500]
            for subscriber in subscribers:
                await subscriber.aclose()
            assert peak - before < 40

    run(case)


BALANCE = Decider(lambda: 0, lambda *_: [], lambda balance, event: balance + event.amount)


def test_a_follower_gets_each_newest_state_once_until_the_stream_is_deleted():
    async def case(store, _):
        states = store.follow(BALANCE, "a")
        assert await anext(states) == (0, 0)
        await store.append("a", [Deposited(1), Deposited(2)])
        assert await anext(states) == (3, 2)
        waiting = asyncio.ensure_future(anext(states))
        await store.append("b", [Deposited(9)])
        for _ in range(100):
            await asyncio.sleep(0)
        await store.append("a", [Deposited(4)])
        assert await waiting == (7, 3)
        await store.delete("a")
        with pytest.raises(StreamDeleted):
            await anext(states)

    with_store(case)


class SlowReads(MemoryLog):
    """Counts the reads of streams, and lets other tasks run during each."""

    reads = 0

    async def read_streams(self, queries):
        self.reads += 1
        for _ in range(20):
            await asyncio.sleep(0)
        return await super().read_streams(queries)


AMOUNTS = Decider(list, lambda *_: [], lambda amounts, event: [*amounts, event.amount])


@pytest.mark.parametrize(("decider", "state", "loads"), [(BALANCE, 4, 1), (AMOUNTS, [4], 10)])
def test_followers_share_the_load_of_an_immutable_state(decider, state, loads):
    async def main():
        async with Store("t", [Deposited], log=(log := SlowReads())) as store:
            followers = [store.follow(decider, "a") for _ in range(10)]
            await next_of(followers)
            await store.append("a", [Deposited(4)], expected=0)
            log.reads = 0
            results = await next_of(followers)
            assert results == [(state, 1)] * 10
            assert log.reads == len({id(each) for each, _ in results}) == loads
            await store.delete("a")
            assert {type(error) for error in await next_of(followers)} == {StreamDeleted}

    asyncio.run(main())


def test_a_sync_store_follows_a_state():
    with SyncStore("t", [Deposited], log=MemoryLog()) as store, closing(store.follow(BALANCE, "a")) as states:
        assert next(states) == (0, 0)
        store.append("a", [Deposited(5)])
        assert next(states) == (5, 1)
