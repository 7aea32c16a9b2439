"""What a store promises, on a topic and in memory."""

from __future__ import annotations

import asyncio
import sqlite3
import uuid
from collections.abc import Sequence
from contextlib import aclosing, closing
from pathlib import Path
from typing import Any

import msgspec
import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from moldau.eventstore import (
    Conflict,
    Decider,
    InvalidEvent,
    MemoryLog,
    Position,
    Recorded,
    Store,
    StoreError,
    UnknownEvent,
)
from moldau.eventstore.logs.local_streams import LocalStreams
from moldau.eventstore.logs.log import EncodedEvent, EventLog, StreamPage, StreamQuery
from moldau.worker.tracing import Tracer
from tests.support.apps.account_views import BALANCES
from tests.support.apps.accounts import ACCOUNTS, EVENTS, Account, Deposit, Deposited, Opened, Refused
from tests.support.apps.event_store_connections import Logs, Run


class IndexedLog(MemoryLog):
    """Reads streams through an index file, as on Apache Kafka."""

    def __init__(self, path: Path) -> None:
        super().__init__(now_ms=lambda: 1000)
        self._path = path

    async def open(self) -> None:
        self._local = LocalStreams(self, str(self._path))

    async def read_streams(self, queries: Sequence[StreamQuery]) -> Sequence[StreamPage]:
        return await self._local.read_streams(queries)

    async def close(self) -> None:
        self._local.close()


def store_on(log: EventLog, **more: Any) -> Store:
    return Store("accounts", EVENTS, log=log, **more)


async def events_of(store: Store, stream: str, after: int = 0) -> list[tuple[int, Any]]:
    return [(each.version, each.event) async for each in store.read(stream, after=after)]


def test_a_stream_is_read_as_it_was_written(run: Run) -> None:
    async def case(logs: Logs) -> None:
        async with store_on(logs()) as store:
            first = await store.append("acc-1", [Opened("Änn"), Deposited(5)], expected=0)
            second = await store.append("acc-1", [Deposited(7)])
            assert (first.version, second.version) == (2, 3)
            await store.append("acc-2", [Opened("Ben")], expected=0)
            assert await events_of(store, "acc-1") == [(1, Opened("Änn")), (2, Deposited(5)), (3, Deposited(7))]
            assert await events_of(store, "acc-1", after=2) == [(3, Deposited(7))]
            assert await events_of(store, "nobody") == []
            assert await store.load(ACCOUNTS, "acc-1") == (Account("Änn", 12), 3)
            assert await store.load(ACCOUNTS, "nobody") == (Account(), 0)

    run(case)


def test_one_of_two_writers_is_refused(run: Run) -> None:
    async def case(logs: Logs) -> None:
        async with store_on(logs()) as one, store_on(logs()) as other:
            await one.append("a", [Opened("Ann")], expected=0)
            with pytest.raises(Conflict) as caught:
                await other.append("a", [Opened("Ben")], expected=0)
            assert (caught.value.stream, caught.value.expected, caught.value.actual) == ("a", 0, 1)
            with pytest.raises(Conflict):
                await other.append("a", [Deposited(1)], expected=5)
            assert await other.load(ACCOUNTS, "a") == (Account("Ann"), 1)

    run(case)


def test_an_append_with_an_id_counts_once(run: Run) -> None:
    async def case(logs: Logs) -> None:
        async with store_on(logs()) as store, store_on(logs()) as other:
            first = await store.append("a", [Opened("Ann"), Deposited(1)], expected=0, id="open")
            assert await other.append("a", [Opened("Ann"), Deposited(1)], expected=0, id="open") == first
            await store.append("a", [Deposited(1)], id="more")
            assert await other.append("a", [Opened("Ann"), Deposited(1)], expected=0, id="open") == first
            assert (await other.append("a", [Deposited(1)], id="more")).version == 3
            assert (await store.load(ACCOUNTS, "a"))[1] == 3

    run(case)


def test_an_append_counts_once_with_the_version_that_it_led_to(run: Run) -> None:
    """A program that did not hear of its append begins anew, and loads the stream first."""

    async def case(logs: Logs) -> None:
        async with store_on(logs()) as store, store_on(logs()) as other:
            await store.append("a", [Opened("Ann")], expected=0)
            first = await store.append("a", [Deposited(1)], expected=1, id="deposit")
            for each in (store, other):
                assert await each.append("a", [Deposited(1)], expected=2, id="deposit") == first
            assert await store.load(ACCOUNTS, "a") == (Account("Ann", 1), 2)

    run(case)


def test_a_command_needs_only_the_events_since_the_last_one(run: Run) -> None:
    evolved = 0

    def evolve(account: Account, event: Any) -> Account:
        nonlocal evolved
        evolved += 1
        return ACCOUNTS.evolve(account, event)

    async def case(logs: Logs) -> None:
        nonlocal evolved
        decider = Decider(ACCOUNTS.initial, ACCOUNTS.decide, evolve)
        async with store_on(logs()) as store, store_on(logs()) as other:
            await store.append("a", [Opened("Ann"), *(Deposited(1) for _ in range(50))])
            await store.handle(decider, "a", Deposit(1))
            evolved = 0
            await other.handle(ACCOUNTS, "a", Deposit(1))
            await store.handle(decider, "a", Deposit(1))
            assert evolved == 2
            assert await store.load(decider, "a") == await other.load(ACCOUNTS, "a") == (Account("Ann", 53), 54)

    run(case)


def test_mutating_a_loaded_state_does_not_affect_the_next_load(run: Run) -> None:
    def evolve(names: list[str], event: Any) -> list[str]:
        names.append(type(event).__name__)
        return names

    async def case(logs: Logs) -> None:
        decider = Decider[Any, list[str]](list, lambda _command, _names: [], evolve)
        async with store_on(logs()) as store:
            await store.append("a", [Opened("Ann")])
            for _ in range(3):
                names, _ = await store.load(decider, "a")
                assert names == ["Opened"]
                names.append("mine")

    run(case)


def test_commands_are_decided_on_the_newest_state(run: Run) -> None:
    async def case(logs: Logs) -> None:
        async with store_on(logs()) as one, store_on(logs()) as other:
            with pytest.raises(Refused):
                await one.handle(ACCOUNTS, "a", Deposit(1))
            await one.append("a", [Opened("Ann")], expected=0)
            await asyncio.gather(*(store.handle(ACCOUNTS, "a", Deposit(2)) for store in [one, other] * 10))
            assert await one.load(ACCOUNTS, "a") == (Account("Ann", 40), 21)
            first = await one.handle(ACCOUNTS, "a", Deposit(9), id="command-1")
            await one.handle(ACCOUNTS, "a", Deposit(1))
            assert await other.handle(ACCOUNTS, "a", Deposit(9), id="command-1") == first
            assert (await other.handle(ACCOUNTS, "a", Deposit(0))).version == 23  # nothing to append
            assert await one.load(ACCOUNTS, "a") == (Account("Ann", 50), 23)

    run(case)


@pytest.mark.slow
def test_all_events_are_read_from_any_position_on(run: Run) -> None:
    async def case(logs: Logs) -> None:
        async with store_on(logs()) as store:
            for number in range(30):
                await store.append(f"s{number % 7}", [Deposited(number)])
            every = [each async for each in store.read_all()]
            assert sorted(each.event.amount for each in every) == list(range(30))
            for stream in range(7):
                versions = [each.version for each in every if each.stream == f"s{stream}"]
                assert versions == list(range(1, len(versions) + 1))
            for seen, each in enumerate(every, 1):
                position = Position.parse(str(each.position))
                assert [rest async for rest in store.read_all(after=position)] == every[seen:]
            with pytest.raises(ValueError, match="3 partitions"):
                await anext(aiter(store.read_all(after=Position((1,)))))

    run(case)


def test_a_subscriber_gets_earlier_and_new_events(run: Run) -> None:
    async def case(logs: Logs) -> None:
        async with store_on(logs()) as store:
            found: list[Recorded] = []
            enough = asyncio.Event()

            async def follow() -> None:
                async for each in store.subscribe():
                    found.append(each)
                    if len(found) == 20:
                        enough.set()

            await store.append("before", [Deposited(0)])
            task = asyncio.create_task(follow())
            for number in range(1, 20):
                await store.append(f"s{number}", [Deposited(number)])
            await enough.wait()
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
            assert sorted(each.event.amount for each in found) == list(range(20))

    run(case)


def test_old_events_are_upcast_and_unknown_ones_raise(run: Run) -> None:
    class Paid(msgspec.Struct, tag="paid"):
        cents: int

    async def case(logs: Logs) -> None:
        async with Store("accounts", [*EVENTS, Paid], log=logs()) as old:
            await old.append("a", [Opened("Ann"), Paid(250), Deposited(1)], expected=0)
        async with store_on(logs(), upcast={"paid": lambda old: Deposited(old["cents"] // 100)}) as store:
            assert await store.load(ACCOUNTS, "a") == (Account("Ann", 3), 3)
        async with store_on(logs()) as store:
            with pytest.raises(UnknownEvent, match=r"'a', version 2 \(partition \d, offset 1\) is of type 'paid'"):
                await store.load(ACCOUNTS, "a")
            with pytest.raises(UnknownEvent):
                await events_of(store, "a")

    run(case)


def test_an_index_with_a_path_is_taken_up_again(run: Run, tmp_path: Path) -> None:
    async def case(logs: Logs) -> None:
        path = tmp_path / "index"
        async with store_on(logs(), index=path) as store:
            await store.append("a", [Opened("Ann")], expected=0)
            assert await store.load(ACCOUNTS, "a") == (Account("Ann"), 1)
        async with store_on(logs(), index=path) as store, store_on(logs(), index=path) as other:
            await store.append("a", [Deposited(1)], expected=1)
            assert await other.load(ACCOUNTS, "a") == (Account("Ann", 1), 2)
            assert await store.load(ACCOUNTS, "a") == (Account("Ann", 1), 2)

    run(case)


def test_a_log_takes_no_version_twice(run: Run) -> None:
    """The seam itself, with what a store never asks."""

    async def case(logs: Logs) -> None:
        log = logs()
        await log.open()
        event = [EncodedEvent("x", b"{}")]
        assert await log.append("a", event * 2, 0, "one") == 0
        assert await log.append("a", event * 2, 0, "one") == 0
        with pytest.raises(Conflict):
            await log.append("a", event, 0, "one")
        with pytest.raises(Conflict):
            await log.append("a", event * 2, 0, "")
        page = await log.fetch(log.partition_of("a"), 1)
        assert ([each.version for each in page.events], page.next_offset) == ([2], page.end_offset)
        assert page.end_offset >= 2  # on Apache Kafka, a commit marker takes an offset
        await log.close()

    run(case)


def test_long_ids_are_idempotent_and_distinct(run: Run) -> None:
    async def case(logs: Logs) -> None:
        async with store_on(logs()) as store:
            versions = [(await store.append("a", [Deposited(1)], id="x" * 40 + end)).version for end in "121"]
            assert versions == [1, 2, 1]

    run(case)


def test_invalid_calls_are_rejected_at_once() -> None:
    async def case() -> None:
        store = store_on(MemoryLog())
        with pytest.raises(RuntimeError, match="async with"):
            await store.load(ACCOUNTS, "a")
        async with store:
            for wrong in ({"expected": -1}, {"id": ""}):
                with pytest.raises(ValueError, match="append: "):
                    await store.append("a", [Deposited(1)], **wrong)  # type: ignore[arg-type]
            with pytest.raises(ValueError, match="at least one event"):
                await store.append("a", [])
            with pytest.raises(ValueError, match="stream name is empty"):
                await store.append("", [Deposited(1)])
            with pytest.raises(TypeError, match="Account is not an event type"):
                await store.append("a", [Account()])

    asyncio.run(case())


def test_appends_and_views_are_one_trace(run: Run, tmp_path: Path) -> None:
    provider = TracerProvider()
    exporter = InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))

    async def case(logs: Logs) -> None:
        store = store_on(logs())
        store.tracer = Tracer(provider)
        async with store:
            await store.append("a", [Opened("Ann")], expected=0)
            with pytest.raises(Conflict):
                await store.append("a", [Opened("Ann")], expected=0)
            await BALANCES.run(store, f"sqlite:///{tmp_path}/view.db", once=True)

    run(case)
    appended, refused, projected = exporter.get_finished_spans()
    assert (appended.name, appended.status.is_ok, refused.status.is_ok) == ("append accounts", True, False)
    assert projected.name == "project balances"
    ids = {projected.parent.span_id} if projected.parent else {link.context.span_id for link in projected.links}
    assert appended.context.span_id in ids


def test_events_that_could_not_be_loaded_are_not_stored() -> None:
    class Measured(msgspec.Struct, tag="measured"):
        value: float | None

    def take(name: str, names: set[str]) -> list[Opened]:
        names.discard(name)  # the check must not see this change
        return [Opened(name)]

    def remove(names: set[str], event: Opened) -> set[str]:
        names.remove(event.owner)
        return names

    async def case() -> None:
        async with Store("t", [*EVENTS, Measured], log=MemoryLog()) as store:
            for event in (Deposited(1.5), Opened(None), Measured(float("nan"))):  # type: ignore[arg-type]
                with pytest.raises(InvalidEvent):
                    await store.append("a", [Measured(None), event])
            decider = Decider(lambda: {"Ann"}, take, remove)
            await store.handle(decider, "a", "Ann")
            with pytest.raises(KeyError):
                await store.handle(decider, "a", "Ann")
            assert await store.load(decider, "a") == (set(), 1)

    asyncio.run(case())


def test_a_uuid_names_a_stream_or_an_append() -> None:
    async def case() -> None:
        name = uuid.uuid4()
        async with store_on(MemoryLog()) as store:
            await store.append(name, [Opened("Ann")], id=name)
            await store.handle(ACCOUNTS, name, Deposit(2))
            assert await store.load(ACCOUNTS, str(name)) == (Account("Ann", 2), 2)
            with pytest.raises(TypeError, match="a str or a UUID, not int"):
                await store.load(ACCOUNTS, 7)  # type: ignore[arg-type]

    asyncio.run(case())


def test_an_index_that_another_topic_took_over_raises(tmp_path: Path) -> None:
    async def case() -> None:
        async with (
            store_on(IndexedLog(tmp_path / "i")) as one,
            store_on(IndexedLog(tmp_path / "i")) as two,
        ):
            await two.append("a", [Opened("Ben")])
            await two.load(ACCOUNTS, "a")
            with pytest.raises(StoreError, match="belongs to another topic"):
                await one.load(ACCOUNTS, "a")

    asyncio.run(case())


def test_an_index_and_a_view_of_0_2_are_continued(tmp_path: Path) -> None:
    for name in ("index", "view"):
        with closing(sqlite3.connect(tmp_path / name)) as database:
            database.executescript(Path(__file__).with_name(f"e7dcdba1_{name}.sql").read_text())

    async def case() -> None:
        log = IndexedLog(tmp_path / "index")
        log.identity = "ab" * 16
        await log.append("a", [EncodedEvent("deposited", b"read before")] * 2, 0, "one")
        async with store_on(log) as store:
            await store.handle(ACCOUNTS, "a", Deposit(1))
            assert await store.load(ACCOUNTS, "a") == (Account("Ann", 6), 3)
            await BALANCES.run(store, f"sqlite:///{tmp_path}/view", once=True)

    asyncio.run(case())
    with closing(sqlite3.connect(tmp_path / "view")) as database:
        assert database.execute("SELECT * FROM balances").fetchall() == [("a", 6)]


def test_a_stored_position_is_rejected_on_another_topic() -> None:
    async def case() -> None:
        async with store_on(MemoryLog()) as one, store_on(MemoryLog()) as two:
            await two.append("a", [Opened("Ben"), Deposited(1), Deposited(2)])
            positions = [
                (await one.append("a", [Opened("Ann")])).position,
                (await one.handle(ACCOUNTS, "a", Deposit(1))).position,
                await one.end(),
                *[each.position async for each in one.read("a")],
                *[each.position async for each in one.read_all(after=Position.parse("1"))],  # stored without an id
            ]
            async with aclosing(one.batches()) as batches:
                positions.append((await anext(batches)).position)
            for position in positions:
                after = Position.parse(str(position))
                assert len([each async for each in one.read_all(after=after)]) == 2 - after.offsets[0]
                for reader in two.read_all, two.subscribe, two.batches:
                    with pytest.raises(StoreError, match="is from another topic"):
                        await anext(reader(after=after))

    asyncio.run(case())


@pytest.mark.parametrize("data", [b"", b'{"type":"deposited","amount":1},{"type":"deposited","amount":1}'])
def test_a_value_that_is_not_one_event_is_not_folded(data: bytes) -> None:
    async def case() -> None:
        async with store_on(log := MemoryLog()) as store:
            await store.append("a", [Opened("Ann")])
            await store.load(ACCOUNTS, "a")
            await log.append("a", [EncodedEvent("deposited", data)], 1, "")
            with pytest.raises(UnknownEvent, match="version 2"):
                await store.load(ACCOUNTS, "a")

    asyncio.run(case())
