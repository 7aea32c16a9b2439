"""Projections are told when a subject is forgotten."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Annotated

import msgspec
import pytest

from moldau.eventstore import Forgotten, MemoryLog, Personal, Projection, Store


class Registered(msgspec.Struct, frozen=True, tag="registered"):
    name: Annotated[str, Personal(mask="(forgotten)")]


def test_a_view_learns_of_forgetting_or_is_warned(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    url, view, seen = f"sqlite:///{tmp_path}/view.db", Projection("names", []), list[object]()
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
