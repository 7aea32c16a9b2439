"""Loads from cached events give what loads without a cache give."""

from __future__ import annotations

import asyncio
from random import Random

import msgspec
import pytest

from moldau.eventstore import Decider, Store
from moldau.eventstore.logs.log import StoredEvent
from moldau.eventstore.logs.memory_log import MemoryLog
from moldau.eventstore.states.event_cache import EventCache, size_of


class Added(msgspec.Struct, tag="added"):
    numbers: list[int]


def decide(number: int, state: list[int]) -> list[Added]:
    count = len(state)
    state.append(-1)  # must reach no other state
    return [Added([number, count])]


def evolve(state: list[int], event: Added) -> list[int]:
    state += event.numbers
    event.numbers.clear()  # must reach no later load
    return state


@pytest.mark.parametrize("name", ["added", "renamed"])
def test_cached_events_give_the_same_states(name: str) -> None:
    decider = Decider(list[int], decide, evolve)
    random = Random(1)
    log = MemoryLog()
    model: dict[str, list[int]] = {"a": [], "b": []}

    async def run() -> None:
        async with (
            Store("t", {name: Added}, log=log) as cached,
            Store("t", {name: Added}, log=log, cache_bytes=0) as uncached,
        ):
            for number in range(100):
                stream = random.choice("ab")
                if random.random() < 0.3:
                    await random.choice([cached, uncached]).handle(decider, stream, number)
                    model[stream] += [number, len(model[stream])]
                expected = model[stream], len(model[stream]) // 2
                assert await cached.load(decider, stream) == await uncached.load(decider, stream) == expected

    asyncio.run(run())


def test_joined_events_count_against_the_limit() -> None:
    events = [StoredEvent(stream="a", version=1, partition=0, offset=0, time_ms=0, type="t", id="", data=b"{}")]
    cache = EventCache(2 * size_of(events) + 4)
    for stream, joined in (("a", b"[{}]"), ("a", b"[{}]"), ("b", b"")):
        cache.put(stream, events, 0, joined)
    assert cache.get("a") is not None
    cache.put("b", events, 0, b"[{}]")
    assert cache.get("a") is None
    cache.put("c", events, 0, bytes(10_000))
    assert cache.get("c") == (events, 0, size_of(events), b"")
