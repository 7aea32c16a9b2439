"""New event types, split events and renamed commands, also with two releases side by side."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from moldau.eventstore import Process, ProcessManager, Recorded, Store
from moldau.eventstore.errors import StoreError
from moldau.eventstore.subscriptions.groups import local_state
from moldau.eventstore.subscriptions.processes.commands import CommandKeys
from moldau.eventstore.subscriptions.processes.step_log import digest
from tests.support.apps.subscription_shop import (
    EVENTS,
    Deposit,
    Noted,
    Withdraw,
    accounts,
)
from tests.support.apps.subscription_trails import (
    amounts,
    collector,
    note,
    trail,
    trails,
    with_store,
)


class Listed(msgspec.Struct, frozen=True, tag="listed"):
    texts: str


SPLIT = {"listed": lambda fields: [Noted(text) for text in fields["texts"].split()]}


async def append_listed(store: Store, stream: str, texts: str) -> None:
    async with Store("shop", [Listed], log=store.parts.log) as writer:
        await writer.append(stream, [Listed(texts)])


def test_a_subscription_catches_up_each_time_that_an_older_release_has_skipped() -> None:
    async def case(new: Store) -> None:
        seen: list[str] = []
        async with Store("shop", EVENTS, log=new.parts.log) as old:
            for number, store in enumerate([old, new, old, new, new]):
                await append_listed(new, "x", f"new{number}")
                await note(new, "x", f"old{number}")
                await collector(seen).run(store, once=True)
        assert " ".join(seen) == "old0 new0 new1 old1 old2 new2 new3 old3 new4 old4"

    with_store(case, upcast=SPLIT)


def test_a_held_event_that_an_older_release_skips_in_a_replay_is_caught_up() -> None:
    async def case(new: Store) -> None:
        seen: list[str] = []
        await note(new, "a", "a1")
        await append_listed(new, "a", "a2")
        await append_listed(new, "b", "b1")
        await collector(seen, {"a1"}).run(new, once=True)
        await collector(seen).replay(new)
        async with Store("shop", EVENTS, log=new.parts.log) as old:
            await collector(seen).run(old, once=True)
        await collector(seen).run(new, once=True)
        assert seen == ["b1", "a1", "a2"]

    with_store(case, upcast=SPLIT)


def test_a_skipped_event_is_parked_if_its_process_has_continued() -> None:
    async def case(new: Store) -> None:
        await append_listed(new, "x", "a1 b1 c1")
        await note(new, "y", "b2 c!")
        async with Store("shop", EVENTS, log=new.parts.log) as old:
            await trails().run(old, once=True)
        await trails().run(new, once=True)
        assert [await trail(new, id) for id in "ab"] == ["a1", "b2"]
        errors = {entry.process: entry.error for entry in await trails().parked(new)}
        assert "has continued" in errors["b"]
        assert "has finished without it" in errors["c"]
        await trails().replay(new)
        await trails().run(new, once=True)
        assert await trail(new, "b") == "b2 b1"

    with_store(case, upcast=SPLIT)


@pytest.mark.parametrize("action", ["replay", "discard"])
def test_the_parts_of_a_split_event_are_parked_one_by_one(action: str) -> None:
    async def case(store: Store) -> None:
        seen: list[str] = []
        await append_listed(store, "x", "a1 a2 b1 a3")
        await append_listed(store, "x", "")
        for subscriber in collector(seen, {"a2"}), trails({"a2"}):
            await subscriber.run(store, once=True)
            assert [entry.part for entry in await subscriber.parked(store)] == [1]
        assert (seen, await trail(store, "b")) == (["a1"], "b1")
        local_state(store.parts.log, "trails").offsets[0] = 0
        for subscriber in collector(seen), trails():
            await getattr(subscriber, action)(store)
            await subscriber.run(store, once=True)
        expected = ("a1 a2 b1 a3", "a1 a2 a3") if action == "replay" else ("a1 b1 a3", "a1 a3")
        assert (" ".join(seen), await trail(store, "a")) == expected

    with_store(case, upcast=SPLIT)


def test_an_event_that_was_handled_whole_is_not_handled_again_in_parts() -> None:
    async def case(new: Store) -> None:
        await append_listed(new, "a", "a1 a2")
        manager = ProcessManager("trails", list[str])
        manager.on(Listed)(lambda process, recorded: process.state.extend(recorded.event.texts.split()))
        async with Store("shop", [Listed], log=new.parts.log) as old:
            await manager.run(old, once=True)
        local_state(new.parts.log, "trails").offsets[0] = 0
        await trails().run(new, once=True)
        assert await trail(new, "a") == "a1 a2"

    with_store(case, upcast=SPLIT)


def test_a_renamed_command_is_not_sent_again() -> None:
    class Credit(Deposit, frozen=True):
        pass

    def release(deposit: type[Deposit]) -> ProcessManager[Any]:
        manager = ProcessManager[Any]("p", retries=0)

        @manager.on(Noted)
        def noted(process: Process[Any], _recorded: Recorded) -> None:
            process.send(accounts, "a", deposit(1))
            process.send(accounts, "a", Withdraw(5))

        return manager

    async def case(store: Store) -> None:
        await note(store, "x", "pay")
        await release(Deposit).run(store, once=True)
        await store.handle(accounts, "a", Deposit(10))
        await release(Credit).replay(store)
        await release(Credit).run(store, once=True)
        assert await amounts(store, "a") == [1, 10, -5]

    with_store(case)


def test_command_keys_are_those_that_earlier_releases_derive() -> None:
    process = trails().start()
    process.send(accounts, "a", Deposit(1))
    assert [key for key, _ in CommandKeys(process, "step", ())] == [digest("step", (None, "a", "Deposit"), 1)]


def command_keys(classes: str, names: tuple[tuple[str, str], ...] = ()) -> tuple[list[str], Any]:
    """Each letter is a class. Those after a "+" are sent by a rejection handler."""
    process = trails().start()
    first, _, later = classes.partition("+")
    for name in first:
        process.send(accounts, "a", type(name, (), {})())
    keys = CommandKeys(process, "step", names)
    for name in later:
        process.send(accounts, "a", type(name, (), {})())
    return [key for key, _ in keys], keys.names


@pytest.mark.parametrize(("before", "after"), [("AB", "XY"), ("AB", "BX"), ("A+B", "X+B"), ("A+A", "X+X")])
def test_renamed_commands_keep_their_keys(before: str, after: str) -> None:
    keys, names = command_keys(before)
    assert set(command_keys(after, names)[0]) == set(keys)


@pytest.mark.parametrize(("before", "after"), [("AB", "XYB"), ("AB", "X"), ("ABC", "XYB")])
def test_an_ambiguous_rename_is_rejected(before: str, after: str) -> None:
    with pytest.raises(StoreError, match="former names"):
        command_keys(after, command_keys(before)[1])


def test_an_event_that_was_parked_whole_reaches_the_processes_of_all_its_parts() -> None:
    async def case(new: Store) -> None:
        await append_listed(new, "x", "a1 b1")
        async with Store("shop", EVENTS, log=new.parts.log, upcast={"listed": lambda _: Noted("a")}) as old:
            await trails({"a"}).run(old, once=True)
        await trails().replay(new)
        await trails().run(new, once=True)
        assert [await trail(new, id) for id in "ab"] == ["a1", "b1"]

    with_store(case, upcast=SPLIT)


SHIFTED = {"listed": lambda fields: [Noted("z"), *SPLIT["listed"](fields)]}


@pytest.mark.parametrize(("upcast", "error"), [({}, "no handler"), (SHIFTED, "3 parts now returns 4")])
def test_an_event_stays_parked_if_a_release_cannot_replay_it(upcast: Any, error: str) -> None:
    async def case(store: Store) -> None:
        seen: list[str] = []
        await append_listed(store, "x", "a1 a2 a3")
        for broken, fixed in (collector(seen, {"a2"}), collector(seen)), (trails({"a2"}), trails()):
            await broken.run(store, once=True)
            await fixed.replay(store)
            async with Store("shop", EVENTS, log=store.parts.log, upcast=upcast) as other:
                await fixed.run(other, once=True)
            assert error in (await fixed.parked(store))[0].error
            await fixed.replay(store)
            await fixed.run(store, once=True)
        assert " ".join(seen) == await trail(store, "a") == "a1 a2 a3"

    with_store(case, upcast=SPLIT)


def test_parts_that_have_moved_are_neither_repeated_nor_used_in_a_rebuild() -> None:
    async def case(old: Store) -> None:
        await append_listed(old, "x", "a1 a2")
        await trails().run(old, once=True)
        local_state(old.parts.log, "trails").offsets[0] = 0
        async with Store("shop", EVENTS, log=old.parts.log, upcast=SHIFTED) as new:
            await trails().run(new, once=True)
            assert (await trail(new, "a"), len(await trails().parked(new))) == ("a1 a2", 1)
            with pytest.raises(StoreError, match="2 parts now returns 3"):
                await ProcessManager[Any]("trails").load(new, "a")

    with_store(case, upcast=SPLIT)


def test_a_new_state_field_survives_a_step_of_the_previous_release() -> None:
    class Old(msgspec.Struct):
        pass

    class New(msgspec.Struct):
        count: int = 0

    old = ProcessManager("p", Old)
    new = ProcessManager("p", New)
    old.on(Noted)(lambda *_: None)
    new.on(Noted)(lambda process, _: setattr(process.state, "count", process.state.count + 1))

    async def case(store: Store) -> None:
        for manager in new, old, old, new:
            await note(store, "a", "a")
            await manager.run(store, once=True)
        process = await new.load(store, "a")
        assert process is not None
        assert process.state == New(4)

    with_store(case)


def test_a_rebuild_warns_of_events_without_a_handler(caplog: pytest.LogCaptureFixture) -> None:
    async def case(store: Store) -> None:
        await note(store, "x", "a1")
        await trails().run(store, once=True)
        await ProcessManager[Any]("trails").load(store, "a")
        assert "continues without x@1" in caplog.text

    with_store(case)


def test_a_failed_rebuild_names_its_event(caplog: pytest.LogCaptureFixture) -> None:
    manager = ProcessManager[Any]("trails")
    manager.on(Noted)(lambda process, _: process.state["missing"])

    async def case(store: Store) -> None:
        await note(store, "x", "a1")
        await trails().run(store, once=True)
        with pytest.raises(KeyError):
            await manager.load(store, "a")
        assert "repeating the step for x@1" in caplog.text

    with_store(case)


@pytest.mark.parametrize(("action", "id", "result"), [("replay", "old", [1, 10, -5]), ("discard", "new", [1, 10])])
def test_a_step_that_has_begun_is_not_repeated_in_another_process(action: str, id: str, result: list[int]) -> None:
    def release(process_id: str) -> ProcessManager[Any]:
        manager = ProcessManager[Any]("p", retries=0)

        @manager.on(Noted, correlate=lambda _: process_id)
        def noted(process: Process[Any], recorded: Recorded) -> None:
            if recorded.event.text == "pay":
                process.send(accounts, "a", Deposit(1))
                process.send(accounts, "a", Withdraw(5))

        return manager

    async def case(store: Store) -> None:
        await note(store, "x", "pay")
        await release("old").run(store, once=True)
        await store.handle(accounts, "a", Deposit(10))
        await release("new").replay(store)
        await release("new").run(store, once=True)
        assert "'old' has begun" in (await release("new").parked(store))[0].error
        await getattr(release(id), action)(store)
        await release(id).run(store, once=True)
        await note(store, "x", "later")
        await release("old").run(store, once=True)
        assert await amounts(store, "a") == result

    with_store(case)
