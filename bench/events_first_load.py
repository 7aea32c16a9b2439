"""Fills a large event store, and times the first load of a new process. Prints a JSON object.

    python -m bench.events_first_load fill EVENTS HOST:PORT
    python -m bench.events_first_load load EVENTS HOST:PORT STREAM

The loaded streams have one event per batch, spread evenly over the whole log. All other events are appended in large
batches, so that ten million take about a minute.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections import deque

import msgspec
import uvloop

from bench.events_load import TEXT, Changed, State, decide, evolve
from moldau.client.config import Connection
from moldau.client.events.async_topic import AsyncTopic
from moldau.client.events.event_batches import encode_events
from moldau.core.protocol.batch import CRC_FROM, checksum
from moldau.eventstore import Decider, Store

LOADED_STREAMS = 16
LOADED_EVENTS = 20  # in each of them
FILLER_STREAMS, FILLER_EVENTS = 10, 50  # streams in a batch, and events in each
IN_FLIGHT = 4
_NUMBER = b"########"


def topic_of(events: int) -> str:
    return f"first-load-{events}"


def filler_template() -> bytes:
    events = [("changed", msgspec.json.encode(Changed(number, "")), b"") for number in range(FILLER_EVENTS)]
    writes = [(f"{_NUMBER.decode()}-{stream}", 0, events) for stream in range(FILLER_STREAMS)]
    return encode_events(writes, "filler", time.time_ns() // 1_000_000)


def filler_batch(template: bytes, number: int) -> bytes:
    covered = template[CRC_FROM:].replace(_NUMBER, b"%08d" % number)
    return template[: CRC_FROM - 4] + checksum(covered).to_bytes(4, "big") + covered


async def fill(events: int, address: str) -> dict[str, float]:
    begun = time.monotonic()
    template = filler_template()
    batches = -(-events // (FILLER_STREAMS * FILLER_EVENTS * LOADED_EVENTS))  # between two events of a loaded stream
    async with Store(topic_of(events), [Changed], bootstrap_servers=address) as store:
        topic = AsyncTopic(Connection.build(address, "", timeout_s=60), store.topic)
        await topic.open()
        for version in range(LOADED_EVENTS):
            sent: deque[asyncio.Task[int]] = deque()
            for number in range(version * batches, (version + 1) * batches):
                sent.append(asyncio.create_task(topic.append(0, filler_batch(template, number))))
                if len(sent) == IN_FLIGHT:
                    await sent.popleft()
            await asyncio.gather(*sent)
            event = Changed(version, TEXT)
            await asyncio.gather(
                *(store.append(f"s{each}", [event], expected=version) for each in range(LOADED_STREAMS))
            )
        topic.close()
    return {"seconds": time.monotonic() - begun}


async def load(events: int, address: str, stream: int) -> dict[str, float]:
    decider = Decider(State, decide, evolve)
    async with Store(topic_of(events), [Changed], bootstrap_servers=address) as store:
        begun = time.perf_counter()
        used = time.process_time()
        state, version = await store.load(decider, f"s{stream % LOADED_STREAMS}")
        found = {"ms": (time.perf_counter() - begun) * 1000, "cpu_ms": (time.process_time() - used) * 1000}
    assert state.count == version == LOADED_EVENTS
    return found


def main(what: str, events: str, address: str, stream: str = "0") -> None:
    work = fill(int(events), address) if what == "fill" else load(int(events), address, int(stream))
    print(json.dumps(uvloop.run(work)))


if __name__ == "__main__":
    main(*sys.argv[1:5])
