"""Who reads a stream gets what was acknowledged before, and many share a fetch."""

from __future__ import annotations

import asyncio

import pytest

from moldau.eventstore import StoreError
from moldau.eventstore.logs.index import StreamIndex
from moldau.eventstore.logs.index_updater import IndexUpdater
from moldau.eventstore.logs.log import EncodedEvent, EventPage
from moldau.eventstore.logs.memory_log import MemoryLog


class SlowLog(MemoryLog):
    """Answers when it is told to."""

    def __init__(self) -> None:
        super().__init__()
        self.fetches = 0
        self.may_answer = asyncio.Event()

    async def fetch(self, partition: int, offset: int, wait_s: float = 0) -> EventPage:
        self.fetches += 1
        page = await super().fetch(partition, offset)
        await self.may_answer.wait()
        return page


def test_catch_up_does_not_rely_on_a_fetch_that_began_earlier() -> None:
    async def case() -> None:
        log = SlowLog()
        index = StreamIndex("", "x")
        follower = IndexUpdater(log, index)
        first = asyncio.create_task(follower.catch_up(0))
        await asyncio.sleep(0)
        await log.append("a", [EncodedEvent("t", b"")], 0, "")
        later = [asyncio.create_task(follower.catch_up(0)) for _ in range(10)]
        await asyncio.sleep(0)
        log.may_answer.set()
        await asyncio.gather(first, *later)
        assert index.version("a") == 1
        assert log.fetches == 2
        index.close()

    asyncio.run(case())


@pytest.mark.parametrize("cancelled", [True, False])
def test_a_failed_or_cancelled_catch_up_does_not_complete_its_waiters(cancelled: bool) -> None:
    class FailingLog(SlowLog):
        async def fetch(self, partition: int, offset: int, wait_s: float = 0) -> EventPage:
            page = await super().fetch(partition, offset)
            if not cancelled:
                raise OSError("down")
            return page

    async def case() -> None:
        log = FailingLog()
        index = StreamIndex("", "x")
        follower = IndexUpdater(log, index)
        await log.append("a", [EncodedEvent("t", b"")], 0, "")
        *others, last = [asyncio.create_task(follower.catch_up(0)) for _ in range(3)]
        for number, task in enumerate(others if cancelled else [], 1):
            while log.fetches < number:
                await asyncio.sleep(0)
            task.cancel()
        log.may_answer.set()
        await asyncio.gather(*others, last, return_exceptions=True)
        assert index.version("a") == 1 if cancelled else isinstance(last.exception(), OSError)
        index.close()

    asyncio.run(case())


def test_an_open_transaction_is_waited_for_but_not_for_ever(monkeypatch: pytest.MonkeyPatch) -> None:
    class BlockedLog(MemoryLog):
        blocked_fetches = 2

        async def fetch(self, partition: int, offset: int, wait_s: float = 0) -> EventPage:
            self.blocked_fetches -= 1
            page = await super().fetch(partition, offset)
            return page if self.blocked_fetches < 0 else EventPage([], offset, page.end_offset)

    async def case() -> None:
        log = BlockedLog()
        index = StreamIndex("", "x")
        updater = IndexUpdater(log, index)
        await log.append("a", [EncodedEvent("t", b"")], 0, "")
        await updater.catch_up(0)
        assert index.version("a") == 1
        await log.append("a", [EncodedEvent("t", b"")], 1, "")
        log.blocked_fetches = 3
        with pytest.raises(StoreError, match="another client's transaction is open in partition 0 at offset 1"):
            await updater.catch_up(0)
        index.close()

    monkeypatch.setattr("moldau.eventstore.logs.index_updater.BLOCKED_TRIES", 2)
    asyncio.run(case())
