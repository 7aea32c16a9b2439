"""A parked event holds up its own stream and no other."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest
from click.testing import CliRunner
from sqlalchemy import Engine, create_engine

from moldau.cli.main import run
from moldau.cli.services.eventstore_project import view_commands
from moldau.eventstore import Committed, MemoryLog, StoreError, SyncStore
from moldau.eventstore.errors import ViewTimeout
from moldau.eventstore.projections.checkpoints import PARKED
from moldau.eventstore.projections.projection_status import ProjectionStatus
from tests.eventstore.projections.journal import (
    Noted,
    Paid,
    in_loop,
    journal,
    numbers,
    projected,
    shop,
)
from tests.eventstore.projections.test_versions import sql
from tests.support.brokers.in_process import InProcessBroker


@in_loop
async def test_a_stream_waits_until_its_event_is_replayed_or_discarded(database: Engine) -> None:
    failing = {2, 4}
    status = ProjectionStatus("journal", "shop", [])
    view = journal(Paid, failing=failing, max_parked=10, max_pipelined=0, max_pipelined_bytes=1)  # as in 0.4
    assert (await view.parked(database), await view.replay(database)) == ([], 0)
    async with shop(MemoryLog()) as store:
        held = await store.append("a", [*map(Paid, range(1, 6)), Noted(0)])
        other = await store.append("b", [Paid(9)])
        assert await projected(view, store, database, status=status) == [1, 9]
        assert status.report().parked == 5
        with database.connect() as connection:
            assert "private" not in str(connection.execute(PARKED.select()).all())
        await view.wait_for(other, database, timeout=0)
        for write in (held, Committed({"a": 6, "b": 1}, other.position)):
            with pytest.raises(ViewTimeout, match="'a' is parked"):
                await view.wait_for(write, database, timeout=0)

        assert await view.replay(database, "a") == 1
        assert await projected(view, store, database) == [1, 9]
        (parked,) = await view.parked(database)
        assert parked._replace(time_ms=0) == ("shop", "a", 2, 0, 1, "paid", "ValueError", 2, 0, "", 4)
        failing.remove(2)
        await view.replay(database)
        assert await projected(view, store, database) == [1, 9, 2, 3]

        running = asyncio.create_task(view.run(store, database))
        await view.wait_for(await store.append("b", [Paid(10)]), database, timeout=60)
        assert await view.discard(database, "a") == 1
        await view.wait_for(held, database, timeout=60)
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
        assert (numbers(database), await view.parked(database)) == ([1, 9, 2, 3, 10, 5], [])
        assert sql(database, "SELECT topic FROM moldau_projections") == store.identity


@in_loop
async def test_the_limit_stops_the_view_and_nothing_overtakes(database: Engine) -> None:
    async with shop(MemoryLog()) as store:
        await store.append("a", [Paid(1), Paid(2)])
        for limit in (1, 0):
            with pytest.raises(StoreError, match=f"max_parked={limit}"):
                await projected(journal(Paid, failing=[1], max_parked=limit), store, database)
        await journal().replay(database)
        assert await projected(journal(Paid), store, database) == [1, 2]


@in_loop
async def test_deletions_rebuilds_and_new_versions_remove_parked_events(database: Engine) -> None:
    view = journal(Paid, failing=[1, 2], max_parked=2)
    async with shop(MemoryLog()) as store:
        await store.append("a", [Paid(1)])
        await store.append("b", [Paid(2)])
        await projected(view, store, database)
        await store.delete("a")
        for rebuild in (False, True):
            await projected(view, store, database, rebuild=rebuild)
            assert [parked.stream for parked in await view.parked(database)] == ["b"]
        assert await projected(journal(Paid, version=2), store, database) == [2]
        assert await view.parked(database) == []


@pytest.mark.slow
def test_the_commands_read_two_stores_and_deal_with_parked_events(
    store_broker: InProcessBroker, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = f"127.0.0.1:{store_broker.port}"
    url = f"sqlite:///{tmp_path}/view.db"
    failing = {1, 2}
    module = ModuleType("parks")
    monkeypatch.setitem(sys.modules, "parks", module)
    vars(module)["view"] = journal(Paid, failing=failing, max_parked=5)
    for number, name in enumerate(["north", "south"], 1):
        with SyncStore(name, [Paid], bootstrap_servers=server) as store:
            store.append("a", [Paid(number)])
        vars(module)[name] = SyncStore(name, [Paid])

    def command(name: str, *arguments: str) -> Any:
        return CliRunner().invoke(view_commands, [name, "parks:view", *arguments, "--database", url])

    project = ["eventstore", "project", "parks:view", "parks:north", "parks:south", "--once", "-b", server]
    assert run([*project, "--database", url]) == 1
    assert command("parked").output.count("ValueError") == 2
    assert command("discard").exit_code != 0
    assert command("replay", "b").exit_code != 0
    assert command("replay").exit_code == command("discard", "a", "--topic", "north").exit_code == 0
    failing.clear()
    assert run([*project, "--database", url]) == 0
    engine = create_engine(url)
    assert numbers(engine) == [2]
    engine.dispose()


@pytest.mark.external
@in_loop
async def test_a_lost_connection_is_retried_and_parks_nothing(postgresql) -> None:
    engine = create_engine(postgresql.emptied().replace("postgresql:", "postgresql+psycopg:"))
    view = journal(Paid, max_parked=5)
    attempts = []

    @view.on(Noted)
    def disconnect_once(database, recorded):
        attempts.append(recorded)
        if len(attempts) == 1:
            database.exec_driver_sql("SELECT pg_terminate_backend(pg_backend_pid())")

    async with shop(MemoryLog()) as store:
        await store.append("a", [Paid(1), Noted(0), Paid(2)])
        assert await projected(view, store, engine) == [1, 2]
    assert (len(attempts), await view.parked(engine)) == (2, [])
    engine.dispose()
