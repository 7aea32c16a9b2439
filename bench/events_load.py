"""One side of the event store's benchmark, in a process of its own; prints a JSON object.

    python -m bench.events_load moldau append CLIENTS SECONDS HOST:PORT
    python -m bench.events_load peer append CLIENTS SECONDS FILE
    python -m bench.events_load moldau|peer rebuild COUNT SECONDS PLACE

The peer is the library `eventsourcing` on SQLite, as its documentation sets it up: WAL, and synced at each save. Its
clients are threads, ours are tasks. Both append one event at a time, each client to streams of its own.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
from threading import Thread
from typing import Any

import msgspec
import uvloop

EVENTS = 1_000  # in a stream that is rebuilt
PER_STREAM = 50  # events appended to one stream before the next is started
TEXT = "x" * 100


class Changed(msgspec.Struct, tag="changed"):
    number: int
    text: str


class State(msgspec.Struct):
    count: int = 0
    total: int = 0


def evolve(state: State, event: Changed) -> State:
    return State(state.count + 1, state.total + event.number)


def decide(_command: object, _state: State) -> list[Changed]:
    return []


async def append(clients: int, seconds: float, address: str) -> dict[str, float]:
    from moldau.eventstore import Store

    async with Store("events", [Changed], bootstrap_servers=address) as store:
        await store.append(f"warm-{time.time_ns()}", [Changed(0, TEXT)], expected=0)
        end = time.monotonic() + seconds

        async def client(number: int) -> int:
            done = 0
            while time.monotonic() < end:
                stream = f"{number}-{time.time_ns()}"
                for version in range(PER_STREAM):
                    await store.append(stream, [Changed(version, TEXT)], expected=version)
                done += PER_STREAM
            return done

        begun = time.monotonic()
        used = time.process_time()
        counts = await asyncio.gather(*map(client, range(clients)))
        return figures(sum(counts), begun, used)


async def rebuild(count: int, seconds: float, address: str) -> dict[str, float]:
    from moldau.eventstore import Decider, Store

    decider = Decider(State, decide, evolve)
    async with Store("rebuilt", [Changed], bootstrap_servers=address) as store:
        for stream in range(count):
            for version in range(0, EVENTS, 100):
                events = [Changed(version + number, TEXT) for number in range(100)]
                await store.append(f"s{stream}", events, id=f"s{stream}-{version}")
        await store.load(decider, "s0")  # connects
        begun = time.monotonic()
        used = time.process_time()
        done = 0
        while time.monotonic() < begun + seconds:
            state, _ = await store.load(decider, f"s{done % count}")
            assert state.count == EVENTS
            done += 1
        return figures(done, begun, used)


def figures(done: int, begun: float, used: float) -> dict[str, float]:
    elapsed = time.monotonic() - begun
    return {"rate": done / elapsed, "cpu_us": (time.process_time() - used) / done * 1e6}


def application(file: str) -> Any:
    """The peer's application, and its aggregate."""
    from eventsourcing.application import Application
    from eventsourcing.domain import Aggregate, event

    class Thing(Aggregate):
        def __init__(self) -> None:
            self.count = 0
            self.total = 0

        @event("Changed")
        def change(self, number: int, text: str) -> None:
            self.count += 1
            self.total += number

    settings = {"PERSISTENCE_MODULE": "eventsourcing.sqlite", "SQLITE_DBNAME": file, "SQLITE_LOCK_TIMEOUT": "60"}
    return Application(env=settings), Thing


def peer_append(clients: int, seconds: float, file: str) -> dict[str, float]:
    app, thing = application(file)
    app.save(thing())
    end = time.monotonic() + seconds
    counts = [0] * clients

    def client(number: int) -> None:
        while time.monotonic() < end:
            aggregate = thing()
            app.save(aggregate)
            for version in range(PER_STREAM - 1):
                aggregate.change(version, TEXT)
                app.save(aggregate)
            counts[number] += PER_STREAM

    begun = time.monotonic()
    used = time.process_time()
    threads = [Thread(target=client, args=(number,)) for number in range(clients)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return figures(sum(counts), begun, used)


def peer_rebuild(count: int, seconds: float, file: str) -> dict[str, float]:
    app, thing = application(file)
    ids = []
    for _ in range(count):
        aggregate = thing()
        for version in range(EVENTS - 1):
            aggregate.change(version, TEXT)
        app.save(aggregate)
        ids.append(aggregate.id)
    app.repository.get(ids[0])
    begun = time.monotonic()
    used = time.process_time()
    done = 0
    while time.monotonic() < begun + seconds:
        assert app.repository.get(ids[done % count]).count == EVENTS - 1
        done += 1
    return figures(done, begun, used)


def main(side: str, what: str, number: str, seconds: str, place: str) -> None:
    if side == "peer":
        os.makedirs(os.path.dirname(place), exist_ok=True)
        found = (peer_append if what == "append" else peer_rebuild)(int(number), float(seconds), place)
    else:
        found = uvloop.run((append if what == "append" else rebuild)(int(number), float(seconds), place))
    print(json.dumps(found))


if __name__ == "__main__":
    main(*sys.argv[1:6])
