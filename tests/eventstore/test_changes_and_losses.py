"""A changed program, a deleted topic or a position after the end gives the right result or an error."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import msgspec
import pytest

from moldau.client.admin.admin_client import Admin
from moldau.eventstore import (
    Decider,
    EventsLost,
    MemoryLog,
    Position,
    Process,
    ProcessManager,
    Projection,
    Recorded,
    Store,
    StoreError,
    Subscription,
)
from moldau.eventstore.logs.log import EventPage
from moldau.eventstore.logs.topic_log import TopicLog
from moldau.eventstore.subscriptions.groups import local_state
from tests.support.apps.event_store_connections import connection_to
from tests.support.brokers.in_process import InProcessBroker


class Billed(msgspec.Struct, frozen=True, tag="billed"):
    amount: int


class Reminded(msgspec.Struct, frozen=True, tag="reminded"):
    amount: int


@dataclass
class Before:
    amount: int = 0


@dataclass
class Renamed:
    total: int = 0


@dataclass
class NestedBefore:
    bills: list[Before] = field(default_factory=lambda: [Before()])


@dataclass
class NestedRenamed:
    bills: list[Renamed] = field(default_factory=lambda: [Renamed()])


EVENTS = [Billed, Reminded]
bills: Decider[Any, int] = Decider(int, lambda event, _: [event], lambda _, event: event.amount)


def reminders(state: type, name: str) -> ProcessManager[Any]:
    """It keeps a bill's amount in the field `name`, and sends it after a minute."""
    manager: ProcessManager[Any] = ProcessManager("reminders", state, retries=0)

    def holder(process: Process[Any]) -> Any:
        return getattr(process.state, "bills", [process.state])[0]

    @manager.on(Billed)
    def billed(process: Process[Any], recorded: Recorded) -> None:
        setattr(holder(process), name, recorded.event.amount)
        process.set_timeout("due", timedelta(minutes=1))

    @manager.on_timeout("due")
    def due(process: Process[Any]) -> None:
        process.send(bills, process.id, Reminded(getattr(holder(process), name)))

    return manager


def later() -> datetime:
    return datetime.now(UTC) + timedelta(hours=1)


def subscription(handler: Callable[[Recorded], object]) -> Subscription:
    it = Subscription("mail", retries=0)
    it.on(Billed)(handler)
    return it


@pytest.mark.parametrize(("old", "new"), [(Before, Renamed), (NestedBefore, NestedRenamed)])
def test_a_process_state_with_a_renamed_field_is_rebuilt(old: type, new: type) -> None:
    async def main() -> None:
        async with Store("bills", EVENTS, log=MemoryLog()) as store:
            await store.append("a", [Billed(70)])
            await reminders(old, "amount").run(store, once=True)
            await reminders(new, "total").run(store, once=True, clock=later)
            assert [each.event async for each in store.read("a")] == [Billed(70), Reminded(70)]

    asyncio.run(main())


def test_a_deleted_topic_of_processes_is_reported() -> None:
    async def main() -> None:
        log = MemoryLog()
        manager = reminders(Before, "amount")
        async with Store("bills", EVENTS, log=log) as store:
            await store.append("a", [Billed(1)])
            await manager.run(store, once=True)
            del log._siblings["processes"]
            for _ in range(2):  # although the first attempt has created the topic again
                with pytest.raises(StoreError, match="bills-processes was deleted"):
                    await manager.run(store, once=True)
            await store.append("b", [Billed(2)])
            await manager.run(store, once=True, skip_deleted=True)
            await manager.run(store, once=True, clock=later)
            assert [each.event async for each in store.read_all()] == [Billed(1), Billed(2), Reminded(2)]

    asyncio.run(main())


@pytest.mark.slow
def test_a_deleted_parking_topic_is_reported(store_broker: InProcessBroker) -> None:
    connection = connection_to(store_broker.port)
    topic = f"bills-{uuid.uuid4().hex[:8]}"
    seen = list[int]()
    mail = subscription(lambda recorded: seen.append(6 // recorded.event.amount))

    async def main() -> None:
        async with Store(topic, EVENTS, log=TopicLog(connection, topic, 1)) as store:
            await store.append("a", [Billed(0), Billed(1)])
            await mail.run(store, once=True)
            await asyncio.to_thread(Admin(connection).delete_topic, f"{topic}-parked")
            await store.append("a", [Billed(2)])
            for _ in range(2):
                with pytest.raises(StoreError, match="-parked was deleted"):
                    await mail.run(store, once=True)
            assert seen == []
            await mail.run(store, once=True, skip_deleted=True)
            await mail.run(store, once=True)
            assert seen == [3]

    asyncio.run(main())


def test_events_that_were_parked_in_an_earlier_topic_are_not_listed() -> None:
    async def main() -> None:
        mail = subscription(lambda _: 1 // 0)
        old = MemoryLog()
        new = MemoryLog()
        async with Store("bills", EVENTS, log=old) as store:
            await store.append("a", [Billed(1)])
            await mail.run(store, once=True)
            assert len(await mail.parked(store)) == 1
        new.sibling = old.sibling  # type: ignore[method-assign]
        async with Store("bills", EVENTS, log=new) as store:
            assert (await mail.parked(store), await mail.replay(store)) == ([], 0)

    asyncio.run(main())


class StrictLog(MemoryLog):
    """Like a broker, it rejects a fetch after its end."""

    async def fetch(self, partition: int, offset: int, wait_s: float = 0) -> EventPage:
        if offset > await self.end(partition):
            raise EventsLost(f"ends before offset {offset}")
        return await super().fetch(partition, offset, wait_s)


def test_readers_that_stop_at_the_end_notice_a_restored_log(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/view.db"
    view = Projection("bills", [])
    mail = subscription(lambda _: None)
    view.on(Billed)(lambda *_: None)

    async def main() -> None:
        log = StrictLog()
        async with Store("bills", EVENTS, log=log) as store:
            await store.append("a", [Billed(1), Billed(2)])
            await view.run(store, url, once=True)
            await mail.run(store, once=True)
            assert local_state(log, "mail").offsets == {0: 2}
            log._events[0].pop()
            with pytest.raises(StoreError, match="no longer has the events"):
                await view.run(store, url, once=True)
            with pytest.raises(StoreError, match="no longer has the events"):
                await mail.run(store, once=True)
            with pytest.raises(StoreError, match="no longer has the events"):
                await anext(store.read_all(after=Position((2,))))

    asyncio.run(main())


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda store: store.append("a", Billed(1)), "must be a list"),
        (lambda store: store.append("a", [Billed(1)], expected="0"), "`expected` must be a version"),
        (lambda store: store.append("a", [Billed(1)], expected=True), "`expected` must be a version"),
        (lambda store: store.append("a", [Billed(1)], expected=2**70), "`expected` must be a version"),
        (lambda store: store.handle(Decider(int, lambda event, _: event, bills.evolve), "a", Billed(1)), "not Billed"),
        (lambda store: store.handle(Decider(int, lambda event, _: event, bills.evolve), "a", None), "not NoneType"),
        (lambda store: anext(store.read("a", after=1.5)), "must be versions"),
        (lambda store: anext(store.read_all(after="0")), "Position.parse"),
    ],
)
def test_a_wrong_argument_is_named(call: Callable[[Store], Any], message: str) -> None:
    async def main() -> None:
        async with Store("bills", EVENTS, log=MemoryLog()) as store:
            with pytest.raises((TypeError, ValueError), match=message):
                await call(store)

    asyncio.run(main())
