"""Commands on one stream wait for each other instead of conflicting."""

from __future__ import annotations

import asyncio
from typing import Any

from moldau.client.errors import Unreachable
from moldau.eventstore import Decider, MemoryLog, Store
from moldau.eventstore.writing.write_queues import WriteQueues
from tests.support.apps.accounts import EVENTS, Deposited


class YieldingLog(MemoryLog):
    async def append(self, *arguments: Any, **named: Any) -> int:
        await asyncio.sleep(0)
        return await super().append(*arguments, **named)


def test_each_command_is_decided_once() -> None:
    seen: list[int] = []

    def decide(_: None, state: int) -> list[Deposited]:
        seen.append(state)
        return [Deposited(1)]

    async def case() -> None:
        decider = Decider(int, decide, lambda state, event: state + event.amount)
        async with Store("t", EVENTS, log=YieldingLog()) as store:
            await asyncio.gather(*(store.handle(decider, "a", None) for _ in range(128)))

    asyncio.run(case())
    assert seen == list(range(128))


def test_an_outage_fails_the_whole_queue_and_no_later_writer() -> None:
    turns = WriteQueues()
    attempts = []

    async def write() -> None:
        async with turns.take("a"):
            attempts.append(1)
            await asyncio.sleep(0)
            raise Unreachable("down")

    async def case() -> None:
        for number in (1, 2):
            errors = await asyncio.gather(write(), write(), write(), return_exceptions=True)
            assert [str(error) for error in errors] == ["down"] * 3
            assert len(attempts) == number

    asyncio.run(case())
