"""An `async def` is rejected wherever the store expects a plain function."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from moldau.eventstore import Decider, MemoryLog, Projection, Store
from tests.support.apps.accounts import ACCOUNTS, EVENTS, Opened


async def later(*_: Any) -> Any:
    return None


@pytest.mark.parametrize("function", [later, partial(later, 1)])
def test_an_async_function_is_rejected_when_it_is_given(function: Any) -> None:
    with pytest.raises(TypeError, match="decide"):
        Decider(int, function, ACCOUNTS.evolve)
    with pytest.raises(TypeError, match="upcaster"):
        Store("t", EVENTS, upcast={"old": function}, log=MemoryLog())


def test_a_wrapped_async_function_is_rejected_when_it_is_called(tmp_path: Path) -> None:
    def wrapped(*_: Any) -> Any:
        return later()

    async def case() -> None:
        view = Projection("view", [])
        view.on(Opened)(wrapped)
        async with Store("t", EVENTS, log=MemoryLog()) as store:
            await store.append("a", [Opened("Ann")])
            with pytest.raises(TypeError, match="never awaited"):
                await view.run(store, f"sqlite:///{tmp_path}/view.db", once=True)
            with pytest.raises(TypeError, match="never awaited"):
                await store.load(Decider(int, wrapped, wrapped), "a")

    asyncio.run(case())
