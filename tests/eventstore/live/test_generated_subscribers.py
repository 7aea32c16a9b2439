"""Subscribers that come, stall, resume and leave at random get what a plain list of the events says."""

from __future__ import annotations

import asyncio
import random
from contextlib import AsyncExitStack, aclosing, suppress

import pytest

from moldau.client.errors import Unreachable
from moldau.eventstore import EventsLost, MemoryLog, Position, Store
from moldau.eventstore.live import shared_partition
from tests.support.apps.accounts import Deposited
from tests.support.scale import seed_range

STREAMS = "abcde"


class RoughLog(MemoryLog):
    """Its pages are short and late, and its connections break."""

    def __init__(self, rng):
        super().__init__(rng.choice([1, 3]))
        self.rng = rng

    async def fetch(self, partition, offset, wait_s=0):
        page = await super().fetch(partition, offset, wait_s)
        for _ in range(self.rng.randrange(4)):
            await asyncio.sleep(0)
        if self.rng.random() < 0.04:
            self.interruptions += 1
            if self.rng.random() < 0.5:
                raise Unreachable("the connection broke")
        events = page.events[: self.rng.randint(1, 12)]
        return page._replace(events=events, next_offset=offset + len(events))


class Follower:
    """A subscriber, and the numbers of the events that it has received. An event's number is its index in `written`."""

    def __init__(self, store, written, streams, received, position, buffer_bytes):
        self.written = written
        self.streams = streams
        self.received = set(received)
        self.position = position
        self.partition_of = store.parts.log.partition_of
        self.has_dense_offsets = isinstance(store.parts.log, MemoryLog)
        self.events = store.subscribe(after=position, streams=streams, buffer_bytes=buffer_bytes)

    def missing(self):
        wanted = [number for number, stream in enumerate(self.written) if stream in (self.streams or STREAMS)]
        return [number for number in wanted if number not in self.received]

    async def read(self, limit=None):
        missing = self.missing()
        for _ in missing[:limit]:
            recorded = await anext(self.events)
            partition = self.partition_of(recorded.stream)
            number = next(each for each in missing if self.partition_of(self.written[each]) == partition)
            assert (recorded.stream, recorded.event.amount) == (self.written[number], number)
            assert recorded.version == self.written[: number + 1].count(recorded.stream)
            missing.remove(number)
            self.received.add(number)
            self.position = Position.parse(str(recorded.position))
            if self.has_dense_offsets:
                assert all(self.is_ahead(each) for each in missing[:3]), "resuming here would skip an event"

    def is_ahead(self, number):
        partition = self.partition_of(self.written[number])
        earlier = self.written[:number]
        offset = sum(earlier.count(stream) for stream in STREAMS if self.partition_of(stream) == partition)
        return offset >= self.position.offsets[partition]


async def require_lost(store, position):
    """Require EventsLost for a position that has the same offsets, but comes from another history."""
    anchors = tuple(anchor and anchor._replace(digest=anchor.digest ^ 1) for anchor in position.anchors)
    with suppress(EventsLost):  # The loop has no other end.
        async for recorded in store.subscribe(after=Position(position.offsets, position.topic_id, anchors)):
            assert anchors[store.parts.log.partition_of(recorded.stream)] is None


async def play(log, rng, steps):
    written = []
    followers = []
    async with asyncio.timeout(60), Store("t", [Deposited], log=log) as store, AsyncExitStack() as stack:

        async def join(streams, received=(), position=None):
            followers.append(Follower(store, written, streams, received, position, rng.choice([1, 1500, 1 << 20])))
            await stack.enter_async_context(aclosing(followers[-1].events))

        for _ in range(steps):
            action = rng.choices(["append", "read", "join", "resume", "leave"], [5, 4, 1, 2, 1])[0]
            if action == "append":
                stream, count = rng.choice(STREAMS), rng.choice([1, 1, 2, 9])
                await store.append(stream, [Deposited(len(written) + index) for index in range(count)])
                written.extend(stream * count)
            elif action == "join" or not followers:
                await join(rng.choice([None, rng.sample(STREAMS, rng.randint(1, 3))]))
            elif action == "resume":
                other = rng.choice(followers)
                await join(other.streams, other.received, other.position)
            elif action == "leave":
                await followers.pop(rng.randrange(len(followers))).events.aclose()
            else:
                work = [each.read(rng.choice([1, 5, None])) for each in followers if rng.random() < 0.5]
                if position := rng.choice(followers).position:
                    work.append(require_lost(store, position))
                await asyncio.gather(*work)
        for stream in STREAMS:  # A repeated event would come before these.
            await store.append(stream, [Deposited(len(written))])
            written.append(stream)
        await asyncio.gather(*(each.read() for each in followers))


@pytest.mark.parametrize("seed", seed_range("subscribers", test=6, prove=20_000))
def test_with_short_pages_and_broken_connections(seed, monkeypatch):
    monkeypatch.setattr(shared_partition, "RETRY_PAUSE_S", 0)
    monkeypatch.setattr(shared_partition, "STALE_TAIL_PAUSE_S", 0)
    rng = random.Random(seed)
    asyncio.run(play(RoughLog(rng), rng, steps=80))


@pytest.mark.slow
def test_on_each_kind_of_broker(run):
    run(lambda logs: play(logs(), random.Random(1), steps=120))
