"""Forgetting, as iterators, subscriptions and process managers meet it."""

import asyncio
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Annotated, Any

import msgspec

from moldau.eventstore import Forgotten, MemoryLog, Personal, Process, ProcessManager, Recorded, Store, Subscription
from tests.support.waiting import async_wait_until

MASK = "(forgotten)"


class Opened(msgspec.Struct, frozen=True, tag="opened"):
    owner: Annotated[str, Personal(mask=MASK)]


class UnmarkedOpened(msgspec.Struct, frozen=True, tag="opened"):
    owner: str


class Closed(msgspec.Struct, frozen=True, tag="closed"):
    pass


def test_an_iterator_passes_a_forgotten_event_that_comes_alone(tmp_path: Path) -> None:
    async def main() -> None:
        async with Store("t", [Opened], keys=f"sqlite:///{tmp_path}/keys.db", log=MemoryLog()) as store:
            after = (await store.append("a", [Opened("Ann")])).position
            await store.forget("a")
            generation = store.parts.generation
            async with asyncio.timeout(20):
                assert [each.event async for each in store.read_all(after=after)] == [Forgotten("a")]
                assert (await anext(store.subscribe(after=after))).event == Forgotten("a")
            assert store.parts.generation == generation  # old news keeps the caches

    asyncio.run(main())


def test_forgotten_is_handled_after_the_handlers_that_have_the_values(tmp_path: Path) -> None:
    copies = dict[str, str]()
    started = asyncio.Event()
    proceed = asyncio.Event()
    passed = asyncio.Event()
    handled = list[str]()
    crm = Subscription("crm")

    @crm.on(Opened)
    async def copy(recorded: Recorded) -> None:
        started.set()
        await proceed.wait()
        copies[recorded.stream] = recorded.event.owner
        handled.append("opened")

    @crm.on(Forgotten)
    async def erase(recorded: Recorded) -> None:
        copies.pop(recorded.event.subject, None)
        handled.append("forgotten")

    @crm.on(Closed)
    async def closed(_recorded: Recorded) -> None:
        passed.set()

    async def main() -> None:
        async with Store("t", [Opened, Closed], keys=f"sqlite:///{tmp_path}/keys.db", log=MemoryLog()) as store:
            await store.append("a", [Opened("Ann")])
            running = asyncio.create_task(crm.run(store))
            await started.wait()
            await store.forget("a")
            await store.append("b", [Closed()])
            await passed.wait()
            assert store.parts.privacy is not None
            await store.parts.privacy.keyring.forget(
                "a"
            )  # queues behind the subscription's own call of the key database
            proceed.set()
            await async_wait_until(lambda: len(handled) == 2)
            running.cancel()
            await asyncio.wait([running])
        assert (handled, copies) == (["opened", "forgotten"], {})

    asyncio.run(main())


def test_a_process_forgets_a_value_that_became_personal_later(tmp_path: Path) -> None:
    log = MemoryLog()
    url = f"sqlite:///{tmp_path}/keys.db"
    greeted = list[str]()

    def greetings(opened: type) -> ProcessManager[Any]:
        manager: ProcessManager[Any] = ProcessManager("greetings", retries=0)

        @manager.on(opened)
        def keep(process: Process[Any], recorded: Recorded) -> None:
            process.state["owner"] = recorded.event.owner
            process.set_timeout("greet", timedelta(minutes=1))

        manager.on_timeout("greet")(lambda process: greeted.append(process.state["owner"]))
        return manager

    async def main() -> None:
        async with Store("t", [UnmarkedOpened], log=log) as store:
            await store.append("a", [UnmarkedOpened("Ann")])
            await greetings(UnmarkedOpened).run(store, once=True)
        async with Store("t", [Opened], keys=url, log=log) as store:
            await store.forget("a")
            await greetings(Opened).run(store, once=True, clock=lambda: datetime.now(UTC) + timedelta(hours=1))
        assert greeted == [MASK]

    asyncio.run(main())
