"""A view stays right, or stops, through restores, new releases and deletions."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import Engine, create_engine

from moldau.eventstore import MemoryLog, Store, StoreError, SyncStore
from moldau.eventstore.errors import EventsLost
from moldau.eventstore.events.deleted import Deleted
from moldau.eventstore.testing import given, stream
from tests.eventstore.projections.journal import (
    ENTRIES,
    Noted,
    Numbered,
    Paid,
    Sent,
    in_loop,
    journal,
    numbers,
    projected,
    shop,
)
from tests.eventstore.projections.test_projection import interrupt_at
from tests.eventstore.projections.test_versions import sql


def lose_everything(log: MemoryLog) -> None:
    log._events[0].clear()
    log._streams.clear()
    log.history += 1
    log.interruptions += 1


@pytest.mark.slow
@pytest.mark.parametrize("later", [[7], [7, 8], [7, 8, 9]])
@in_loop
async def test_lost_events_stop_a_view_until_it_is_rebuilt(database: Engine, later: list[int]) -> None:
    async with shop(log := MemoryLog()) as store:
        await store.append("a", [Paid(1), Paid(2)])
        await projected(journal(Paid), store, database)
        lose_everything(log)
        write = await store.append("b", [Paid(number) for number in later])
        for _ in range(2):
            with pytest.raises(EventsLost, match="--rebuild"):
                await projected(journal(Paid), store, database)
        with pytest.raises(EventsLost):
            await journal().wait_for(write, database)
        assert sql(database, "SELECT topic || ' ' || position FROM moldau_projections") == "events-lost 2/1"
        assert await projected(journal(Paid), store, database, rebuild=True) == later
        await journal().wait_for(write, database, timeout=0)


@in_loop
async def test_a_running_view_notices_lost_events(database: Engine) -> None:
    async with shop(log := MemoryLog()) as store:
        running = asyncio.create_task(journal(Paid).run(store, database))
        await journal().wait_for(await store.append("a", [Paid(1)]), database, timeout=60)
        lose_everything(log)
        await store.append("b", [Paid(7), Paid(8)])
        with pytest.raises(EventsLost, match="--rebuild"):
            await running
        assert numbers(database) == [1]


@in_loop
async def test_a_build_stops_after_a_loss_and_its_switch_ignores_the_lost_position(database: Engine) -> None:
    async with shop(log := MemoryLog()) as store:
        await store.append("a", [Paid(1), Paid(2)])
        await projected(journal(Paid), store, database)
        with pytest.raises(RuntimeError, match="enough"):
            await projected(journal(Paid, version=2), store, database, progress=interrupt_at(1))
        lose_everything(log)
        await store.append("b", [Paid(7)])
        with pytest.raises(EventsLost):
            await projected(journal(Paid, version=2), store, database)
        assert await projected(journal(Paid, version=2), store, database, rebuild=True) == [7]


@in_loop
async def test_an_earlier_release_may_advance_the_checkpoint_even_past_a_deletion(database: Engine) -> None:
    async with shop(MemoryLog()) as store:
        await store.append("a", [Paid(1)])
        await projected(journal(Paid), store, database)
        await store.append("b", [Paid(2)])
        sql(
            database,
            "INSERT INTO entries (stream, number) VALUES ('b', 2)",
            "UPDATE moldau_projections SET position = '2' WHERE position = '1'",
        )
        assert await projected(journal(Paid), store, database) == [1, 2]
        await store.delete("b")
        sql(database, f"UPDATE moldau_projections SET position = '{(await store.end()).offsets[0]}'")
        with pytest.raises(StoreError, match=r"on\(Deleted\)"):
            await projected(journal(Paid), store, database)
        assert await projected(journal(Paid, Deleted), store, database) == [1]


@pytest.mark.slow
@pytest.mark.parametrize(("knows", "upcasts"), [((Paid,), True), ((Paid, Sent), False)])
@in_loop
async def test_skipped_events_are_caught_up_only_in_order(database: Engine, knows: Any, upcasts: bool) -> None:
    log = MemoryLog()
    newer = shop(log, Paid, Noted, sent=lambda fields: Noted(**fields)) if upcasts else shop(log)
    async with shop(log) as writer, shop(log, *knows) as old, newer as new:
        await writer.append("a", [Paid(1), Sent(2), Sent(3)])
        assert await projected(journal(Paid), old, database) == [1]
        for _ in range(2):
            assert await projected(journal(Numbered), new, database) == [1, 2, 3]
        await writer.append("a", [Sent(4), Paid(5)])
        assert await projected(journal(Paid), old, database) == [1, 2, 3, 5]
        for _ in range(2):
            with pytest.raises(StoreError, match=r"type 'sent', the first at offset 3.*--rebuild"):
                await projected(journal(Numbered), new, database)
        assert await projected(journal(Numbered, version=2), new, database) == [1, 2, 3, 4, 5]


@in_loop
async def test_a_running_release_notices_what_another_skips(database: Engine) -> None:
    async with shop(log := MemoryLog()) as new, shop(log, Paid) as old:
        await new.append("a", [Paid(1)])

        def overtake(progress: Any) -> None:
            if progress.done == 1:  # blocks the new release meanwhile
                with SyncStore("shop", [Paid, Sent], log=log) as other:
                    other.append("a", [Sent(2), Paid(3)])
                    other.run(journal(Paid).run, database, once=True)

        with pytest.raises(StoreError, match="lacks events of type 'sent'"):
            await journal(Numbered).run(new, database, progress=lambda progress: in_thread(overtake, progress))
        assert await projected(journal(Paid), old, database) == [1, 3]


def in_thread(function: Callable[[Any], None], argument: Any) -> None:
    with ThreadPoolExecutor(1) as thread:
        thread.submit(function, argument).result()


@in_loop
async def test_upcast_types_without_a_handler_do_not_stop_a_view(database: Engine) -> None:
    def upcast(fields: dict[str, int]) -> list[Numbered]:
        number = fields["number"]
        return [[], [Noted(number)], [Noted(-number), Paid(number)]][number % 3]

    async with shop(log := MemoryLog()) as old, shop(log, Paid, Noted, sent=upcast) as new:
        await old.append("a", [Sent(0), Sent(1), Paid(10)])
        await projected(journal(Paid), old, database)
        await old.append("a", [Sent(2), Sent(3), Sent(4), Paid(11)])
        for _ in range(2):
            assert await projected(journal(Paid), new, database) == [10, 2, 11]
        with pytest.raises(StoreError, match="the first at offset 1 "):
            await projected(journal(Paid, Noted), new, database)


@pytest.mark.slow
@pytest.mark.parametrize("rebuild", [False, True])
@in_loop
async def test_a_deletion_needs_a_handler_only_if_the_stream_was_applied(database: Engine, rebuild: bool) -> None:
    async with shop(MemoryLog()) as store:
        for name, event in {"other type": Sent(1), "applied": Paid(2), "kept": Paid(3)}.items():
            await store.append(name, [event])
        await projected(journal(Paid), store, database)
        await store.append("never seen", [Paid(4)])
        await store.delete("never seen")
        await store.delete("other type")
        await store.append("kept", [Paid(5)])
        assert await projected(journal(Paid), store, database) == [2, 3, 5]
        await store.delete("applied")
        for _ in range(2):
            with pytest.raises(StoreError, match=r"'applied' of shop was deleted.*on\(Deleted\).*--rebuild"):
                await projected(journal(Paid), store, database)
        assert await projected(journal(Paid if rebuild else Paid | Deleted), store, database, rebuild=rebuild) == [3, 5]


def test_a_scenario_takes_base_classes_and_deletions() -> None:
    view = journal(Numbered, Deleted)
    view.on(Noted)(lambda *_: None)
    given(view).then_rows(ENTRIES)
    given(view, stream("a", Paid(1), Deleted()), stream("b", Sent(2), Noted(3))).then_rows(ENTRIES, {"number": 2})


@pytest.mark.slow
@pytest.mark.parametrize("database", ["postgresql"], indirect=True)
@in_loop
async def test_the_rights_of_an_earlier_release_are_enough(database: Engine, caplog: pytest.LogCaptureFixture) -> None:
    limited = create_engine(database.url, connect_args={"options": "-crole=pg_monitor"})
    async with shop(MemoryLog()) as store:
        await projected(journal(Paid), store, database)
        sql(
            database,
            "GRANT USAGE ON SCHEMA public TO pg_monitor",
            "GRANT SELECT, UPDATE ON moldau_projections TO pg_monitor",
            "GRANT ALL ON entries, entries_id_seq TO pg_monitor",
        )
        for number, engine in enumerate([limited, limited, database]):
            write = await store.append("a", [Paid(number)])
            assert await projected(journal(Paid), store, engine) == list(range(number + 1))
            await journal().wait_for(write, limited, timeout=0)
        assert "cannot use the table moldau_projection_lineage" in caplog.text
        with pytest.raises(StoreError, match="grant SELECT"):
            await projected(journal(Paid, max_parked=1), store, limited)
    limited.dispose()


async def sample_store() -> Store:
    log = MemoryLog(now_ms=lambda: 1000)
    log.identity = "ab" * 16
    async with shop(log) as store:
        await store.append("a", [Sent(1), Paid(2), Paid(3), Paid(4)], id="first")
    return shop(log)


@pytest.mark.parametrize("database", ["sqlite"], indirect=True)
@in_loop
async def test_a_stored_lineage_and_its_parked_events_are_read(database: Engine) -> None:
    with database.begin() as connection:
        for statement in Path(__file__).with_name("lineage_v1.sql").read_text().split(";"):
            connection.exec_driver_sql(statement)
    async with await sample_store() as store:
        assert await journal().replay(database) == 1
        assert await projected(journal(Paid), store, database) == [2, 3, 4]
        with pytest.raises(StoreError, match="type 'sent'"):
            await projected(journal(Numbered), store, database)
