"""The log in memory: what `test_store.py` does not ask of both."""

from __future__ import annotations

import asyncio

from moldau.eventstore.logs.log import EncodedEvent
from moldau.eventstore.logs.memory_log import MemoryLog


def test_the_clock_can_be_injected_and_an_empty_fetch_times_out() -> None:
    async def case() -> None:
        log = MemoryLog(now_ms=lambda: 42)
        assert (await log.fetch(0, 0, wait_s=0.001)).events == []
        await log.append("a", [EncodedEvent("t", b"{}")], 0, "")
        assert (await log.fetch(0, 0)).events[0].time_ms == 42

    asyncio.run(case())
