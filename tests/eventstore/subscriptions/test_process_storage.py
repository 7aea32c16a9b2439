"""A process stores about as much as it changes, and shrinks to a marker when it has finished."""

from __future__ import annotations

import asyncio
import uuid
from pathlib import Path
from random import Random
from typing import Annotated, Any

import msgspec
import pytest

from moldau.core.protocol.event_records import DELETED_VERSION
from moldau.eventstore import MemoryLog, Personal, Process, ProcessManager, Recorded, Store
from moldau.eventstore.logs.log import EncodedEvent, StreamQuery
from moldau.eventstore.subscriptions.backlog import Hold
from moldau.eventstore.subscriptions.groups import local_state
from moldau.eventstore.subscriptions.parking import Parked, opened_sibling
from moldau.eventstore.subscriptions.processes.patches import apply_patch, make_patch
from moldau.eventstore.subscriptions.processes.step_log import Step, digest
from tests.support.apps.subscription_shop import (
    EVENTS,
    Deposit,
    Noted,
    accounts,
)
from tests.support.apps.subscription_trails import (
    at,
    note,
    trail,
    trails,
    with_store,
)


def test_a_patch_gives_the_new_text() -> None:
    random = Random(0)
    pieces = [",", "ä", '"', "\n", "x" * 70, '{"amount":1},', "0,"]
    for _ in range(300):
        old, new = ("".join(random.choices(pieces, k=random.randrange(30))) for _ in range(2))
        assert apply_patch(old, make_patch(old, new)) == new


class Collected(msgspec.Struct):
    count: int = 0
    items: list[str] = []
    newest_first: list[str] = []
    by_name: dict[str, int] = {}
    distinct: set[str] = set()
    text: str = ""


@pytest.mark.slow
def test_steps_grow_in_proportion_to_the_events() -> None:
    manager = ProcessManager("p", Collected)
    count = 30
    sizes = []

    @manager.on(Noted)
    def noted(process: Process[Collected], recorded: Recorded) -> None:
        state = process.state
        text = recorded.event.text
        state.by_name[text] = state.count = state.count + 1
        state.items.append(text)
        state.newest_first.insert(0, text)
        state.distinct.add(text)
        state.text += text
        process.send(accounts, text, Deposit(1))

    async def case(store: Store) -> None:
        steps = store.parts.log.sibling("processes")
        texts = [digest(number) for number in range(4 * count)]
        assert isinstance(steps, MemoryLog)
        for batch in texts[:count], texts[count:]:
            await note(store, "x", " ".join(batch))
            await manager.run(store, once=True)
            sizes.append(sum(len(record.data) for record in steps._events[0]))
        process = await manager.load(store, "x")
        assert process is not None
        assert (process.state.items, process.state.distinct, process.state.text) == (texts, set(texts), "".join(texts))

    with_store(case)
    assert sizes[1] < 6 * sizes[0]


class Joined(msgspec.Struct, frozen=True, tag="joined"):
    email: Annotated[str, Personal(mask="?")]


def test_patches_of_personal_values_are_sealed(tmp_path: Path) -> None:
    manager = ProcessManager("trails", list[str])
    log = MemoryLog()
    long = "x" * 5000
    manager.on(Joined, correlate=lambda _: "club")(lambda process, seen: process.state.append(seen.event.email))

    async def main() -> None:
        async with Store("shop", [Joined], log=log, keys=f"sqlite:///{tmp_path}/keys.db") as store:
            for name, email in ("ann", long), ("ben", "ben@example"), ("cy", "cy@example"):
                await store.append(name, [Joined(email)])
            await manager.run(store, once=True)
            stored = b"".join(record.data for record in log.sibling("processes")._events[0])
            assert (stored.count(b"sealed_patch"), b"@example" in stored) == (2, False)
            for ben in "ben@example", "?":
                process = await manager.load(store, "club")
                assert process is not None
                assert process.state == [long, ben, "cy@example"]
                await store.forget("ben")

    asyncio.run(main())


@pytest.mark.slow
def test_a_finished_process_shrinks_and_stays_finished(store_broker: Any) -> None:
    async def main() -> None:
        topic = f"shop-{uuid.uuid4().hex[:8]}"
        server = f"127.0.0.1:{store_broker.port}"
        async with Store(topic, EVENTS, bootstrap_servers=server) as store:
            query = StreamQuery(f"trails/{store.parts.log.identity}/process/a", limit=0)
            for texts, hours, version in ("a1 a!", 0, 2), ("b1", 25, DELETED_VERSION), ("a2", 26, DELETED_VERSION):
                await note(store, "x", texts)
                await trails().run(store, once=True, clock=at(hours))
                async with opened_sibling(store.parts.log, "processes") as steps:
                    assert (await steps.read_streams([query]))[0].version == version
            assert (await trail(store, "a"), await trails().parked(store)) == ("a1 a!", [])

    asyncio.run(main())


def test_the_stored_formats_stay_readable() -> None:
    """A patched state, a shrunk process, a checkpoint and a backlog, as this release stores them."""
    step = b'{"number":%d,"trigger":{"version":9,"stream":"t"},"now":"2030-01-01T00:00:00Z","done":true,%s}'
    entry = b'{"key":"%s","value":{%s},"floor":0}'

    async def case(store: Store) -> None:
        log = store.parts.log
        prefix = f"trails/{log.identity}"
        await note(store, "x", "c1 d1 e1 b2")
        for suffix, stream, *records in (
            (
                "processes",
                f"{prefix}/process/a",
                step % (1, rb'"state":"[\"a1\"]"'),
                step % (2, rb'"base":1,"patch":"[[0,5],\",\\\"a2\\\"]\"]","patched_chars":530'),
            ),
            (
                "processes",
                f"moldau.receipt.0:8:finished:{prefix}/process/b",
                step % (1, rb'"state":"[\"b!\"]","finished":true'),
            ),
            (
                "parked",
                f"{prefix}/0/checkpoints",
                b'{"owner":"o","offset":3,"read":[3,null],"written":[["0f",0,1,"s",1,"i"]]}',
            ),
            (
                "parked",
                f"{prefix}/0/backlog",
                entry % (b"1:0::x", b'"type":"hold","process":"d","offset":0,"part":0'),
                entry % (b"1.0000000000000000/0", b'"type":"held","process":"d","offset":1'),
                entry % (rb"[\"noted\",\"\",\"\"]", b'"type":"skipped","offset":2,"event_type":"noted"'),
            ),
        ):
            await log.sibling(suffix).append(stream, [EncodedEvent("", data) for data in records], 0, "")
        await log.sibling("processes").append(f"{prefix}/process/b", [EncodedEvent("moldau.deleted", b"{}")], 0, "")
        local_state(log, "trails").offsets[0] = 3
        await trails().run(store, once=True)
        assert [await trail(store, id) for id in "abcde"] == ["a1 a2", "b!", "", "d1", "e1"]

    with_store(case)


def test_the_stored_details_of_split_and_unrouted_events_stay_readable() -> None:
    step = b'{"number":1,"trigger":{"version":1,"part":1,"parts":2},"now":"2030-01-01T00:00:00Z","was_rebuilt":true}'
    parked = b'{"type":"parked","stream":"u","version":1,"partition":0,"offset":0,"event_type":"n","part":1,"parts":2}'
    hold = b'{"type":"hold","process":"u","offset":0,"unrouted_type":"n"}'
    assert msgspec.json.decode(step, type=Step).was_rebuilt
    for event in msgspec.json.decode(step, type=Step).trigger, msgspec.json.decode(parked, type=Parked):
        assert (event.part, event.parts) == (1, 2)
    assert msgspec.json.decode(step[:-1] + b',"command_order":[7]}', type=Step).command_order == (7,)
    assert msgspec.json.decode(hold, type=Hold).unrouted_type == "n"
