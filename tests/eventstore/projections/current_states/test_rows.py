"""Each row of a `StateProjection` equals the fold of its stream."""

from __future__ import annotations

import asyncio
import random
import sqlite3
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Any

import msgspec
import pytest
from sqlalchemy import Engine, event

from moldau.eventstore import Decider, KeysUnavailable, MemoryLog, Personal, StateProjection, Store, UnknownEvent
from moldau.eventstore.logs.log import EncodedEvent
from moldau.eventstore.projections import runner
from moldau.eventstore.projections.current_states import tables, updater
from tests.eventstore.projections.journal import Noted, Paid, Sent, in_loop, shop
from tests.support.apps.event_store_connections import Logs, Run
from tests.support.scale import seed_range
from tests.support.waiting import async_wait_until

pytestmark = pytest.mark.slow


class Signed(msgspec.Struct, tag="signed"):
    person: str
    name: Annotated[str, Personal(mask="?", subject="person")]


@dataclass
class Sheet:
    entries: list[int | str] = field(default_factory=list)
    last: str | None = None


@dataclass
class SheetWithTitle(Sheet):
    title: str = field(kw_only=True)


def evolve(sheet: Sheet, event: Any) -> Sheet:
    if isinstance(event, Signed):
        sheet.last = event.name
    sheet.entries.append(event.name if isinstance(event, Signed) else event.number)
    return sheet


def inverting(sheet: Sheet, event: Any) -> Sheet:
    sheet.entries.append(100 // event.number)
    return sheet


def sheets(step: Any = evolve, initial: Any = Sheet, **options: Any) -> StateProjection:
    return StateProjection("sheets", Decider(initial, lambda *_: [], step), columns=["last"], **options)


async def projected(view: StateProjection, store: Store, engine: Engine, **options: Any) -> dict[str, Any]:
    await view.run(store, engine, once=True, **options)
    with engine.connect() as database:
        rows = database.execute(view.table.select()).all()
    assert [row.last for row in rows] == [row.state["last"] for row in rows]
    return {row.stream: (row.version, row.state["entries"]) for row in rows}


def plain_fold(events: list[Any], forgotten: set[str]) -> tuple[int, list[Any]]:
    entries = []
    for item in events:
        match item:
            case Signed(person, name):
                entries.append("?" if person in forgotten else name)
            case Paid(number):
                entries.append(number)
            case Sent(number):
                entries += [number, -number]
    return len(events), entries


@pytest.mark.parametrize("seed", seed_range("state_tables", test=1, prove=2000))
@in_loop
async def test_rows_equal_a_plain_fold(
    database: Engine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    chance = random.Random(seed)
    monkeypatch.setattr(runner, "EVENTS_PER_TRANSACTION", chance.choice([3, 1000]))
    monkeypatch.setattr(tables, "_STREAMS_PER_STATEMENT", 2)
    shared = {"log": MemoryLog(3), "keys": f"sqlite:///{tmp_path}/keys.db"}
    upcast = {"noted": lambda _: [], "sent": lambda old: [Paid(old["number"]), Paid(-old["number"])]}
    streams: dict[str, list[Any]] = {f"first-{number}": [] for number in range(6)}
    people = ["ann", "bob"]
    forgotten = set()
    version = 1
    async with (
        Store("shop", [Paid, Sent, Noted, Signed], **shared) as writer,
        Store("shop", [Paid, Signed], upcast=upcast, **shared) as reader,
    ):
        for step in range(1, 121):
            stream = chance.choice(list(streams))
            person = chance.choice(people)
            (action,) = chance.choices(["append", "delete", "forget", "upgrade"], [90, 4, 4, 2])
            if action == "append":
                events = chance.choices([Paid(step), Sent(step), Noted(step), Signed(person, f"Name {step}")], k=2)
                await writer.append(stream, events)
                streams[stream] += events
            elif action == "delete":
                await writer.delete(stream)
                del streams[stream]
                streams[f"stream-{step}"] = []
            elif action == "forget":
                await writer.forget(person)
                forgotten.add(person)
                people[people.index(person)] = f"person-{step}"
            else:
                version += 1
            if step % 12 == 0:
                rows = await projected(sheets(version=version), reader, database, rebuild=chance.random() < 0.1)
                assert rows == {name: plain_fold(events, forgotten) for name, events in streams.items() if events}


@in_loop
async def test_a_value_that_was_read_before_forget_is_not_stored_after_it(
    database: Engine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    commit = runner.ProjectionRunner._commit
    async with Store("shop", [Signed], keys=f"sqlite:///{tmp_path}/keys.db", log=MemoryLog()) as store:

        async def forget_first(*arguments: Any) -> None:
            await store.forget("ann")
            await commit(*arguments)

        await store.append("a", [Signed("ann", "Ann")])
        monkeypatch.setattr(runner.ProjectionRunner, "_commit", forget_first)
        assert await projected(sheets(), store, database) == {"a": (1, ["?"])}


@in_loop
async def test_a_batch_takes_three_statements_and_reads_no_stream(
    database: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = MemoryLog()
    statements = []
    async with shop(log) as store:
        for count in (20, 40):
            await projected(sheets(), store, database)
            for number in range(count):
                await store.append(str(number), [Paid(1), Sent(2)])
        monkeypatch.setattr(log, "read_streams", None)
        event.listen(database, "before_cursor_execute", lambda *call: statements.append(call[2].split()))
        await sheets().run(store, database, once=True)
    assert [words[0] for words in statements if "sheets" in words] == ["SELECT", "UPDATE", "INSERT"]


@pytest.mark.parametrize("database", ["sqlite"], indirect=True)
@pytest.mark.parametrize(
    ("edit", "named", "rows"),
    [
        ({"step": inverting}, "evolve", {"a": (1, [20])}),
        ({"initial": lambda: Sheet([0])}, "initial", {"a": (1, [0, 5])}),
        ({"initial": lambda: SheetWithTitle(title=""), "state": SheetWithTitle}, "state type", {"a": (1, [5])}),
        ({"prefix": "b"}, "choice of streams", {}),
    ],
)
@in_loop
async def test_an_edit_is_reported_and_rebuilt_under_watch(
    database: Engine, caplog: pytest.LogCaptureFixture, edit: dict[str, Any], named: str, rows: object
) -> None:
    async with shop(MemoryLog()) as store:
        await store.append("a", [Paid(5)])
        await projected(sheets(), store, database)
        await projected(sheets(), store, database)
        assert not caplog.text
        assert await projected(sheets(**edit), store, database) == {"a": (1, [5])}
        assert f"{named}): it keeps the old code's results" in caplog.text
        assert await projected(sheets(**edit), store, database, watched=True) == rows
        assert "rebuilding it" in caplog.text


@in_loop
async def test_a_row_that_no_longer_decodes_is_built_from_its_events(database: Engine) -> None:
    async with shop(MemoryLog()) as store:
        await store.append("a", [Paid(5)])
        await projected(sheets(), store, database)
        await store.append("a", [Paid(6)])
        edited = sheets(initial=lambda: SheetWithTitle(title=""), state=SheetWithTitle)
        assert await projected(edited, store, database) == {"a": (2, [5, 6])}


@in_loop
async def test_only_the_chosen_streams_get_rows(database: Engine) -> None:
    view = sheets(prefix="order-", created_by=Paid | Noted)
    async with shop(MemoryLog()) as store:
        await store.append("stock-1", [Paid(1)])
        await store.append("order-1", [Paid(2)])
        await store.append("order-2", [Sent(3)])
        assert await projected(view, store, database) == {"order-1": (1, [2])}
        await store.append("order-1", [Sent(4)])
        await store.append("order-2", [Noted(5)])
        assert await projected(view, store, database) == {"order-1": (2, [2, 4]), "order-2": (2, [3, 5])}


@pytest.mark.parametrize("max_parked", [0, 5])
@in_loop
async def test_an_unknown_event_stops_the_view_until_it_is_known(database: Engine, max_parked: int) -> None:
    log = MemoryLog()
    view = sheets(max_parked=max_parked)
    async with shop(log) as new, shop(log, Paid) as old:
        await new.append("a", [Sent(1)])
        await new.append("b", [Paid(2)])
        with pytest.raises(UnknownEvent, match="state of stream 'a'"):
            await projected(view, old, database)
        assert await projected(view, new, database) == {"a": (1, [1]), "b": (1, [2])}


@in_loop
async def test_a_failing_stream_is_parked_and_replayed(database: Engine) -> None:
    async with shop(MemoryLog()) as store:
        await store.append("a", [Paid(10), Paid(0), Paid(1)])
        await store.append("b", [Paid(10)])
        assert await projected(sheets(inverting, max_parked=5), store, database) == {"a": (1, [10]), "b": (1, [10])}
        fixed = sheets(max_parked=5)
        await fixed.replay(database)
        assert await projected(fixed, store, database) == {"a": (3, [10, 0, 1]), "b": (1, [10])}


@in_loop
async def test_an_outage_of_the_keys_parks_nothing(database: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    outages = [KeysUnavailable("the database is down")]

    async def refresh(_: object) -> None:
        if outages:
            raise outages.pop()

    monkeypatch.setattr(runner, "_FIRST_PAUSE_S", 0.001)
    monkeypatch.setattr(updater.StateUpdater, "_refresh_keys", refresh)
    async with shop(MemoryLog()) as store:
        await store.append("a", [Paid(1)])
        assert await projected(sheets(max_parked=5), store, database) == {"a": (1, [1])}


@in_loop
async def test_an_asyncio_driver_works(database: Engine) -> None:
    driver = {"sqlite": "sqlite+aiosqlite", "postgresql": "postgresql+psycopg_async"}[database.dialect.name]
    url = database.url.set(drivername=driver).render_as_string(hide_password=False)
    async with shop(MemoryLog()) as store:
        for number in (1, 2):
            appended = await store.append("a", [Paid(number)])
            await sheets().run(store, url, once=True)
        await sheets().wait_for(appended, database)
        assert await projected(sheets(), store, database) == {"a": (2, [1, 2])}


@pytest.mark.parametrize("backend", ["native", pytest.param("kafka", marks=pytest.mark.external)])
@pytest.mark.parametrize("database", ["sqlite"], indirect=True)
def test_a_running_view_follows_the_erasures_of_another_client(run: Run, database: Engine, tmp_path: Path) -> None:
    keys = f"sqlite:///{tmp_path}/keys.db"
    view = sheets()

    def rows() -> dict[str, Any]:
        with database.connect() as connection:
            return {row.stream: row.state["entries"] for row in connection.execute(view.table.select())}

    async def case(logs: Logs) -> None:
        async with (
            Store("shop", [Signed], keys=keys, log=logs()) as writer,
            Store("shop", [Signed], keys=keys, log=logs()) as reader,
            asyncio.TaskGroup() as tasks,
        ):
            running = tasks.create_task(view.run(reader, database))
            for stream in "abc":
                appended = await writer.append(stream, [Signed("ann", "Ann"), Signed("bob", "Bob")])
                await view.wait_for(appended, database, timeout=60)
            await writer.forget("ann")
            await writer.delete("b")
            await async_wait_until(lambda: rows() == {"a": ["?", "Bob"], "c": ["?", "Bob"]}, state=rows)
            running.cancel()

    run(case)


@pytest.mark.parametrize("database", ["sqlite"], indirect=True)
@in_loop
async def test_the_stored_format_continues_without_a_reported_edit(
    database: Engine, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    log = MemoryLog(now_ms=lambda: 1000)
    log.identity = "0" * 32
    await log.append("a", [EncodedEvent("signed", b'{"type":"signed","person":"ann","name":"Ann"}')], 0, "first")
    with closing(sqlite3.connect(database.url.database)) as connection:
        connection.executescript(Path(__file__).with_name("states_v1.sql").read_text())
    async with Store("shop", [Signed, Paid], keys=f"sqlite:///{tmp_path}/keys.db", log=log) as store:
        await store.append("a", [Paid(1)])
        assert await projected(sheets(), store, database) == {"a": (2, ["Ann", 1])}
        await store.forget("ann")
        assert await projected(sheets(), store, database) == {"a": (2, ["?", 1])}
    assert "edited" not in caplog.text
