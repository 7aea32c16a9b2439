"""Subscriptions and projections while a transaction is open, or the cluster is unavailable."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from moldau.core.base.backoff import Backoff
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.eventstore import MemoryLog, Projection, Store, Subscription
from moldau.eventstore.logs.log import EventPage
from moldau.eventstore.projections import runner
from moldau.eventstore.projections.database import DatabaseUnavailable
from tests.support.apps.accounts import EVENTS, Deposited


class BlockedLog(MemoryLog):
    """A transaction that is open at offset 0 hides all events, until a reader waits for them, or polls."""

    is_blocked = True
    polls = 0

    async def end(self, partition: int) -> int:
        return 0 if self.is_blocked else await super().end(partition)

    async def fetch(self, partition: int, offset: int, wait_s: float = 0) -> EventPage:
        self.polls += 1
        self.is_blocked &= not wait_s and self.polls < 6
        page = await super().fetch(partition, offset, wait_s)
        return page._replace(events=[], next_offset=offset) if self.is_blocked else page


@pytest.mark.parametrize(("start", "expected"), [("beginning", [1, 2]), ("end", [2])])
def test_the_end_includes_events_after_an_open_transaction(start: str, expected: list[int]) -> None:
    seen, mail = list[int](), Subscription("mail", start=start)  # type: ignore[arg-type]
    mail.on(Deposited)(lambda recorded: seen.append(recorded.event.amount))

    async def main() -> None:
        async with Store("t", EVENTS, log=(log := BlockedLog())) as store:
            for amount in (1, 2):
                await store.append("a", [Deposited(amount)])
                log.is_blocked = True
                log.polls = 0
                await mail.run(store, once=True)
        assert seen == expected

    asyncio.run(main())


class LeaderlessLog(MemoryLog):
    failures = 0

    async def end(self, partition: int) -> int:
        if self.failures:
            self.failures -= 1
            raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, "no leader")
        return await super().end(partition)


def test_a_projection_outlasts_outages_and_counts_each_anew(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    tries = list[int]()
    applied = list[int]()
    log = LeaderlessLog()
    view = Projection("view", [])

    class Instant(Backoff):
        def failed(self) -> float:
            super().failed()
            tries.append(self.tries)
            return 0

    @view.on(Deposited)
    def deposited(_database: object, _recorded: object) -> None:
        applied.append(1)
        if len(applied) in (1, 3):
            log.failures = 1
            raise DatabaseUnavailable("the connection broke")

    monkeypatch.setattr(runner, "Backoff", Instant)
    monkeypatch.setattr(runner, "EVENTS_PER_TRANSACTION", 1)

    async def main() -> None:
        async with Store("t", EVENTS, log=log) as store:
            await store.append("a", [Deposited(1), Deposited(2)])
            await view.run(store, f"sqlite:///{tmp_path}/view.db", once=True)
        assert tries == [1, 2, 1, 2]

    asyncio.run(main())
