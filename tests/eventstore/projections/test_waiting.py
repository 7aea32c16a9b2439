"""A caller waits until a view contains its write."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from moldau.eventstore import (
    ForeignPosition,
    MemoryLog,
    Position,
    Progress,
    Store,
    Transaction,
    ViewTimeout,
)
from moldau.eventstore.logs.log import EventLog, EventPage
from moldau.eventstore.projections.projection_status import ProjectionStatus
from tests.eventstore.projections import test_projection
from tests.eventstore.projections.test_projection import rows
from tests.support.apps.account_views import BALANCES
from tests.support.apps.accounts import EVENTS, Deposited, Opened
from tests.support.apps.event_store_connections import Run


@pytest.mark.slow
def test_transactions_are_waited_for_and_leave_no_lag(run: Run, tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/view.db"

    async def deposit(transaction: Transaction) -> None:
        for account in "abcd":
            await transaction.append(account, [Deposited(1)])

    async def case(logs: Callable[[], EventLog]) -> None:
        async with Store("accounts", EVENTS, log=logs()) as store:
            for account in "abcd":
                await store.append(account, [Opened(account)])
            await store.atomically(deposit, id="first")
            status = ProjectionStatus("balances", "accounts", [])
            told = list[Progress]()
            await BALANCES.run(store, url, once=True, status=status, progress=told.append)
            assert rows(url) == dict.fromkeys("abcd", 1)
            assert status.report().events == 8
            assert told[-1].done == told[-1].total
            running = asyncio.create_task(BALANCES.run(store, url))
            try:
                for id in ("second", "second"):
                    await BALANCES.wait_for(await store.atomically(deposit, id=id), url, timeout=60)
                    assert rows(url) == dict.fromkeys("abcd", 2)
                await asyncio.to_thread(BALANCES.wait_for_sync, str(await store.end()), url, timeout=60)
            finally:
                running.cancel()
                await asyncio.gather(running, return_exceptions=True)

    run(case)


def test_the_lag_counts_events_and_not_receipts_or_markers(run: Run, tmp_path: Path) -> None:
    async def deposit(transaction: Transaction) -> None:
        for account in "abcd":
            await transaction.append(account, [Deposited(1)])

    async def case(logs: Callable[[], EventLog]) -> None:
        async with Store("accounts", EVENTS, log=logs()) as store:
            for account in "abcd":
                await store.append(account, [Opened(account)])
            status = ProjectionStatus("balances", "accounts", [])
            await BALANCES.run(store, f"sqlite:///{tmp_path}/view.db", once=True, status=status)
            await store.atomically(deposit, id="first")
            assert len([event async for event in store.read_all()]) == 8  # it waits for the commit markers
            await status.measure_lag(store)
            assert (status.report().lag, status.report().is_lag_exact) == (4, True)

    run(case)


def test_the_end_includes_commits_whose_markers_are_late(tmp_path: Path) -> None:
    class LateMarkers(MemoryLog):
        blocked_fetches = 3

        async def end(self, partition: int) -> int:
            return 0 if self.blocked_fetches else await super().end(partition)

        async def fetch(self, partition: int, offset: int, wait_s: float = 0) -> EventPage:
            if not self.blocked_fetches:
                return await super().fetch(partition, offset, wait_s)
            self.blocked_fetches -= 1
            return EventPage([], offset, await super().end(partition))

    async def case() -> None:
        log = LateMarkers()
        url = f"sqlite:///{tmp_path}/view.db"
        async with Store("accounts", EVENTS, log=log) as store:
            await store.append("a", [Opened("Ann")])
            assert len([each async for each in store.read_all()]) == 1
            log.blocked_fetches = 3
            await BALANCES.run(store, url, once=True)
            assert rows(url) == {"a": 0}

    asyncio.run(case())


def test_a_wait_that_cannot_succeed_says_why(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/view.db"

    async def case(store: Store) -> None:
        with pytest.raises(ViewTimeout, match="cannot be reached"):
            await BALANCES.wait_for(await store.end(), f"sqlite:///{tmp_path}/missing/view.db", timeout=0)
        with pytest.raises(ViewTimeout, match="has no checkpoint"):
            await BALANCES.wait_for(await store.end(), url, timeout=0.01)
        await BALANCES.run(store, url, once=True)
        appended = await store.append("a", [Deposited(1)])
        with pytest.raises(TimeoutError, match="did not reach position 19 within 0 s: it is at 18"):
            BALANCES.wait_for_sync(appended, url, timeout=0)
        for foreign in (Position((1,), "other"), Position((1, 1))):
            with pytest.raises(ForeignPosition, match="not from the topic"):
                await BALANCES.wait_for(foreign, url)
        wrong: Any
        for wrong, error in ((19, TypeError), ("soon", ValueError)):
            with pytest.raises(error, match="osition"):
                await BALANCES.wait_for(wrong, url)

    test_projection.run(case)
