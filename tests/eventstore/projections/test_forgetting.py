"""Projections are told when a subject is forgotten."""

from __future__ import annotations

import asyncio
import sqlite3
import sys
from contextlib import closing
from pathlib import Path
from types import ModuleType
from typing import Annotated

import msgspec
import pytest

from moldau.cli.main import run
from moldau.eventstore import Forgotten, KeysUnavailable, MemoryLog, Personal, Projection, Store
from tests.support.brokers.in_process import InProcessBroker
from tests.support.waiting import async_wait_until


class Registered(msgspec.Struct, frozen=True, tag="registered"):
    name: Annotated[str, Personal(mask="(forgotten)")]


def test_a_view_learns_of_forgetting_or_is_warned(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    url = f"sqlite:///{tmp_path}/view.db"
    view = Projection("names", [])
    seen = list[object]()
    view.on(Registered)(lambda _, recorded: seen.append(recorded.event))

    async def case() -> None:
        async with Store("users", [Registered], keys=f"sqlite:///{tmp_path}/keys.db", log=MemoryLog()) as store:
            await store.append("user-1", [Registered("Ann")])
            await view.run(store, url, once=True)
            view.on(Forgotten)(lambda _, recorded: seen.append(recorded.event))
            await store.forget("user-1")
            await view.run(store, url, once=True)
            await view.run(store, url, once=True, rebuild=True)

    asyncio.run(case())
    assert seen == [Registered("Ann"), Forgotten("user-1"), Registered("(forgotten)"), Forgotten("user-1")]
    assert caplog.text.count("projection names handles events with personal fields (Registered) but not Forgotten") == 1


def test_a_view_waits_for_the_key_database(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    keys = tmp_path / "keys.db"
    view = Projection("names", [])
    seen = list[object]()
    view.on(Registered, Forgotten)(lambda _, recorded: seen.append(recorded.event))

    async def case() -> None:
        log = MemoryLog()
        async with Store("users", [Registered], keys=f"sqlite:///{keys}", log=log) as store:
            await store.append("user-1", [Registered("Ann")])
        async with Store("users", [Registered], keys=f"sqlite:///{keys}", log=log) as store:
            content = keys.read_bytes()
            keys.write_bytes(b"not a database" * 100)
            run = asyncio.create_task(view.run(store, f"sqlite:///{tmp_path}/view.db", once=True))
            await async_wait_until(lambda: "trying again" in caplog.text or run.done())
            assert seen == []
            keys.write_bytes(content)
            await run

    asyncio.run(case())
    assert seen == [Registered("Ann")]


def test_the_key_timeout_is_an_argument(tmp_path: Path) -> None:
    keys = tmp_path / "keys.db"

    async def case() -> None:
        store = Store("users", [Registered], keys=f"sqlite:///{keys}", keys_timeout=0.05, log=MemoryLog())
        with pytest.raises(KeysUnavailable):
            await asyncio.wait_for(store.__aenter__(), 9)  # the default waits longer

    with closing(sqlite3.connect(keys, isolation_level=None)) as other:
        other.execute("BEGIN EXCLUSIVE")
        asyncio.run(case())


@pytest.mark.slow
def test_the_command_hides_a_handlers_message(
    store_broker: InProcessBroker, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    server = f"127.0.0.1:{store_broker.port}"
    view = Projection("names", [])
    view.on(Registered)(lambda _, recorded: int(recorded.event.name))
    store = Store("hidden-errors", [Registered], keys=f"sqlite:///{tmp_path}/keys.db", bootstrap_servers=server)
    module = ModuleType("hidden_errors")
    vars(module).update(view=view, store=store)
    monkeypatch.setitem(sys.modules, module.__name__, module)

    async def write() -> None:
        async with store:
            await store.append("user-1", [Registered("PLANTED")])

    asyncio.run(write())
    command = ["eventstore", "project", "hidden_errors:view", "hidden_errors:store", "--once", "-b", server]
    assert run([*command, "--database", f"sqlite:///{tmp_path}/view.db"]) == 1
    shown = capsys.readouterr().err
    assert "ValueError" in shown
    assert "PLANTED" not in shown
