"""A process gets its events in the order of the log, and waits only for its own parked events."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any

import pytest

from moldau.eventstore import ProcessManager, Store
from moldau.eventstore.errors import StreamDeleted
from moldau.eventstore.events.deleted import Deleted
from moldau.eventstore.logs.log import EncodedEvent
from moldau.eventstore.subscriptions.groups import local_state
from moldau.eventstore.subscriptions.parking import OWNER_KEY, Owner, Parked, ledger_of
from tests.support.apps.event_store_connections import Run
from tests.support.apps.subscription_shop import (
    EVENTS,
    Deposit,
    Noted,
    accounts,
)
from tests.support.apps.subscription_trails import (
    at,
    collector,
    note,
    trail,
    trails,
    with_store,
)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.prove) for seed in range(2, 30))])
def test_processes_keep_the_order_of_the_log_through_parking_and_redelivery(seed: int) -> None:
    async def case(store: Store) -> None:
        random = Random(seed)
        texts = [f"{random.choice('abc')}{number}" for number in range(90)]
        broken = set(random.sample(texts, 6))
        manager = trails(broken, buffer=random.choice([3, 100]))
        for text in texts:
            await note(store, random.choice("wxyz"), text)
            if random.random() < 0.05:
                await manager.replay(store, random.choice("wxyz"))
                await manager.run(store, once=True)
                local_state(store.parts.log, "trails").offsets[0] //= random.choice([1, 2])
        await manager.run(store, once=True)
        while parked := await manager.parked(store):
            broken -= {texts[entry.offset] for entry in parked}
            await manager.replay(store)
            await manager.run(store, once=True)
        for id in "abc":
            assert (await trail(store, id)).split() == [text for text in texts if text[0] == id]

    with_store(case)


@pytest.mark.parametrize("backend", ["memory", pytest.param("kafka", marks=pytest.mark.external)])
@pytest.mark.parametrize(("action", "result"), [("replay", "a? a!"), ("discard", "a? timeout")])
def test_a_parked_event_holds_only_its_process_and_its_timeouts(run: Run, action: str, result: str) -> None:
    async def case(logs: Callable[[], Any]) -> None:
        log = logs()
        async with Store(log._topic.name if hasattr(log, "_topic") else "shop", EVENTS, log=log) as store:
            await note(store, "orders", "a? b? c?")
            await trails().run(store, once=True, clock=at(0))
            elsewhere = next(name for name in "uvwxyz" if log.partition_of(name) != log.partition_of("orders"))
            await note(store, elsewhere, "a! b!")
            await trails({"a!"}).run(store, once=True, clock=at(2))
            assert [await trail(store, id) for id in "abc"] == ["a?", "b? b!", "c? timeout"]
            assert [entry.process for entry in await trails().parked(store)] == ["a"]
            await getattr(trails(), action)(store)
            for _ in range(2):
                await trails().run(store, once=True, clock=at(2))
            assert await trail(store, "a") == result

    run(case, 2)


@pytest.mark.parametrize("faulty", [lambda _: "wrong", lambda text: text[9]])
def test_events_reach_their_processes_after_correlate_is_fixed(faulty: Callable[[str], str]) -> None:
    async def case(store: Store) -> None:
        await note(store, "x", "a1 b1 a2")
        await trails({"a1"}, faulty).run(store, once=True)
        await trails().replay(store)
        await trails().run(store, once=True)
        assert [await trail(store, "a"), await trail(store, "b"), await trails().parked(store)] == ["a1 a2", "b1", []]

    with_store(case)


def test_a_stream_that_an_earlier_release_holds_is_released_for_other_processes() -> None:
    async def case(store: Store) -> None:
        log = store.parts.log
        await note(store, "x", "a1 b1 a2")
        entry = Parked("x", version=1, partition=0, offset=0, type="noted", holds_stream=True)
        ledger = ledger_of(log.sibling("parked"), "trails", log.identity, 0)
        await ledger.update(lambda: {OWNER_KEY: Owner("earlier", 3), entry.key: entry})
        await trails().run(store, once=True)
        assert [await trail(store, id) for id in "ab"] == ["", "b1"]
        await note(store, "y", "a3")
        await trails().run(store, once=True)
        await ledger.update(lambda: {OWNER_KEY: Owner("earlier", 4), entry.key: None})  # it discards the event
        await trails().run(store, once=True)
        assert await trail(store, "a") == "a2 a3"

    with_store(case)


def test_a_discarded_event_is_not_handled_when_it_is_read_again() -> None:
    async def case(store: Store) -> None:
        await note(store, "x", "a1 a2")
        await trails({"a1"}).run(store, once=True)
        await trails().discard(store)
        await trails().run(store, once=True)
        local_state(store.parts.log, "trails").offsets[0] = 0
        await trails().run(store, once=True)
        assert await trail(store, "a") == "a2"

    with_store(case)


def test_a_deleted_stream_releases_what_its_parked_event_held(caplog: pytest.LogCaptureFixture) -> None:
    async def case(store: Store) -> None:
        seen: list[str] = []
        subscription = collector(seen, {"a1"})
        manager = trails({"a1"})
        subscription.on(Deleted)(lambda recorded: seen.append(f"-{recorded.stream}"))
        manager.on(Deleted, correlate=lambda _: "a")(lambda process, _: process.state.append("deleted"))
        await note(store, "x", "a1 a2")
        await note(store, "y", "a3")
        for _ in range(2):
            await subscription.run(store, once=True)
            await manager.run(store, once=True)
            await store.delete("x")
        assert (seen, await trail(store, "a")) == (["a3", "-x"], "a3 deleted")
        assert await subscription.parked(store) == await manager.parked(store) == []
        assert caplog.text.count("version 1 of stream 'x' is dropped") == 2

    with_store(case)


@pytest.mark.parametrize("is_handled", [False, True])
def test_a_command_to_a_deleted_stream_is_rejected_or_parked(is_handled: bool) -> None:
    manager = ProcessManager("trails", list[str])
    manager.on(Noted)(lambda process, _: process.send(accounts, "gone", Deposit(1)))
    if is_handled:
        manager.on_rejected(Deposit, errors=StreamDeleted)(lambda process, why: process.state.append(why.error))

    async def case(store: Store) -> None:
        await store.delete("gone")
        await note(store, "a", "a1")
        await manager.run(store, once=True)
        errors = [entry.error for entry in await manager.parked(store)]
        assert "StreamDeleted" in (await trail(store, "a") if is_handled else errors[0])
        await store.delete("a")
        await manager.run(store, once=True)
        assert await manager.parked(store) == []

    with_store(case)


def test_no_timeout_fires_while_the_process_of_a_parked_event_is_unknown() -> None:
    async def case(store: Store) -> None:
        await note(store, "orders", "a? b?")
        await trails().run(store, once=True, clock=at(0))
        await note(store, "payments", "a!")
        for manager in trails(process_of=lambda text: text[9]), trails({"a!"}), trails():
            assert await trail(store, "a") == "a?"
            await manager.replay(store)
            await manager.run(store, once=True, clock=at(2))
        assert [await trail(store, id) for id in "ab"] == ["a? a!", "b? timeout"]

    with_store(case)


@pytest.mark.parametrize(("correlate", "result"), [(None, "timeout"), (lambda _: "a", "")])
def test_an_undecodable_event_holds_other_timeouts_only_if_it_is_correlated(correlate: Any, result: str) -> None:
    manager = ProcessManager("trails", list[str])
    manager.on(Noted, correlate=correlate)(lambda process, _: process.set_timeout("due", at(0)()))
    manager.on_timeout("due")(lambda process: process.state.append("timeout"))

    async def case(store: Store) -> None:
        await note(store, "a", "a1")
        await store.parts.log.append("b", [EncodedEvent("noted", b'{"type":"noted","text":1}')], 0, "")
        await manager.run(store, once=True, clock=at(1))
        assert await trail(store, "a") == result
        await manager.discard(store)
        await manager.run(store, once=True, clock=at(1))
        assert await trail(store, "a") == "timeout"

    with_store(case)


def test_overdue_timeouts_fire_in_order_whichever_partitions_have_set_them() -> None:
    manager = ProcessManager("trails", list[str])
    manager.on(Noted, correlate=lambda _: "a")(
        lambda process, recorded: process.set_timeout(recorded.stream, at(int(recorded.stream))())
    )

    async def case(store: Store) -> None:
        for name in "123456":
            manager.on_timeout(name)(lambda process, name=name: process.state.append(name))
            await note(store, name, "set")
        for hours in 0, 7:
            await manager.run(store, once=True, clock=at(hours))
        assert await trail(store, "a") == "1 2 3 4 5 6"

    with_store(case, 4)
